"""Certificates for tests, written to files as an operator would keep them."""

import datetime
import ssl
from pathlib import Path

import trustme
from cryptography.hazmat.primitives import serialization

from kvraft.server.transport.tls import TlsFiles

HOSTS = ("localhost", "127.0.0.1", "::1")
LONG_AGO = datetime.datetime(2019, 1, 1, tzinfo=datetime.UTC)
EXPIRED = datetime.datetime(2020, 1, 2, 3, 4, 5, tzinfo=datetime.UTC)
FAR = datetime.datetime(2900, 1, 1, tzinfo=datetime.UTC)
OUTDATED = {"not_before": LONG_AGO, "not_after": EXPIRED}


class Authority:
    """Signs certificates, and keeps everything in one directory."""

    def __init__(self, directory: Path, name: str = "ca") -> None:
        self.directory = directory
        self.name = name
        self.ca = trustme.CA(organization_name=name)
        self.file = directory / f"{name}.pem"
        self.ca.cert_pem.write_to_path(str(self.file))

    def issue(
        self,
        name: str,
        *hosts: str,
        not_after: datetime.datetime | None = None,
        not_before: datetime.datetime | None = None,
        auth: bool = True,
        key_type: trustme.KeyType = trustme.KeyType.ECDSA,
        common_name: str | None = None,
    ) -> TlsFiles:
        """A certificate and key as two files; `auth` requires client certificates."""
        issued = self.ca.issue_cert(
            *(hosts or HOSTS),
            common_name=common_name,
            not_after=not_after,
            not_before=not_before,
            key_type=key_type,
        )
        certificate = self.directory / f"{name}.cert.pem"
        key = self.directory / f"{name}.key.pem"
        key.touch(0o600)
        key.write_bytes(issued.private_key_pem.bytes())
        certificate.write_bytes(b"".join(pem.bytes() for pem in issued.cert_chain_pems))
        return TlsFiles(str(certificate), str(key), auth, str(self.file))

    def context(self, files: TlsFiles | None = None) -> ssl.SSLContext:
        """For a client that trusts this CA, with a certificate if files are given."""
        context = ssl.create_default_context(cafile=str(self.file))
        if files is not None:
            context.load_cert_chain(files.cert_file, files.key_file)
        return context

    def server_context(self, auth: bool = False) -> ssl.SSLContext:
        """For a server on this machine; `auth` requires client certificates."""
        files = self.issue("server")
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(self.file))
        context.load_cert_chain(files.cert_file, files.key_file)
        context.verify_mode = ssl.CERT_REQUIRED if auth else ssl.CERT_NONE
        return context


def encrypt(key: bytes) -> bytes:
    """The same private key, encrypted with a password."""
    return serialization.load_pem_private_key(key, None).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"word"),
    )


def mutual_tls(authority, name="member"):
    """The arguments for mutual TLS on both ports, with `Path` objects."""
    files = authority.issue(name)
    side = {
        "cert_file": authority.directory / files.cert_file,
        "key_file": authority.directory / files.key_file,
        "trusted_ca_file": authority.file,
        "client_cert_auth": True,
    }
    return side | {f"peer_{keyword}": value for keyword, value in side.items()}

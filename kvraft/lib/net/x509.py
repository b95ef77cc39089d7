"""Creates keys and X.509 certificates, for `kvraft init` and for test clusters.

Keys use ECDSA on the curve P-256, which all TLS libraries accept. Certificates have the extensions
that strict verification requires. They have no common name, because a server with v3 auth would
take it for a user name.

Importing `cryptography` is slow, so servers and clients do not import this module.
"""

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from ipaddress import ip_address
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID


class Period(NamedTuple):
    """The validity period of a certificate."""

    begin: datetime
    end: datetime


class Summary(NamedTuple):
    """What a certificate states."""

    subject: str
    issuer: str
    hosts: frozenset[str]
    end: datetime


class Authority:
    """A CA that can issue certificates."""

    def __init__(self, certificate: bytes, key: bytes) -> None:
        """Load a CA from PEM. Raises ValueError."""
        self._certificate = x509.load_pem_x509_certificate(certificate)
        self._key = _load_key(key)
        if self._certificate.public_key() != self._key.public_key():
            raise ValueError("the CA's key does not match its certificate")
        self.expiry = self._certificate.not_valid_after_utc

    def issue(self, name: str, key: bytes, hosts: Sequence[str], period: Period) -> bytes:
        """Return a certificate for `key` as PEM. Raises ValueError if the key is unusable.

        It identifies a client, and also a server if there are `hosts`.
        """
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        builder = _builder(name, _load_key(key), period, is_ca=False)
        if hosts:
            usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
            names = x509.SubjectAlternativeName(map(_general_name, hosts))
            builder = builder.add_extension(names, critical=False)
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        builder = builder.add_extension(key_id, critical=False)
        return _sign(builder, self._certificate.subject, self._key)


def new_key() -> bytes:
    """Return a new private key as PEM, in PKCS#8, the only format that Java reads."""
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def ca_certificate(name: str, key: bytes, period: Period) -> bytes:
    """Return the self-signed certificate of a new CA as PEM."""
    loaded = _load_key(key)
    return _sign(_builder(name, loaded, period, is_ca=True), _subject(name), loaded)


def summarize(pem: bytes) -> Summary | None:
    """Decode the first certificate; None if there is no valid one."""
    with suppress(ValueError):
        found = x509.load_pem_x509_certificate(pem)
        hosts: frozenset[str] = frozenset()
        with suppress(x509.ExtensionNotFound):
            names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            hosts = frozenset(str(name.value) for name in names)
        subject, issuer = found.subject.rfc4514_string(), found.issuer.rfc4514_string()
        return Summary(subject, issuer, hosts, found.not_valid_after_utc)
    return None


_Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


def _load_key(pem: bytes) -> _Key:
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except TypeError, ValueError, UnsupportedAlgorithm:
        key = None
    if not isinstance(key, _Key):
        raise ValueError("the key is not an unencrypted ECDSA or RSA key in PEM format")
    return key


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, name)])


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _builder(name: str, key: _Key, period: Period, *, is_ca: bool) -> x509.CertificateBuilder:
    usage = x509.KeyUsage(
        digital_signature=not is_ca,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(_subject(name))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(period.begin)
        .not_valid_after(period.end)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _sign(builder: x509.CertificateBuilder, issuer: x509.Name, key: _Key) -> bytes:
    certificate = builder.issuer_name(issuer).sign(key, hashes.SHA256())
    return certificate.public_bytes(serialization.Encoding.PEM)

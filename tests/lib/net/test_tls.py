"""Clients verify servers, and explain unusable files and TLS alerts."""

import datetime
import os
import ssl
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kvraft.client.client import Client
from kvraft.lib.cli.tls import TlsFiles, make_context
from kvraft.lib.net.tls import (
    ReloadingContext,
    TlsError,
    client_context,
    command_context,
    default_context,
    is_certificate_rejected,
    remote_alert,
)
from kvraft.server.transport.tls import Tls
from kvraft.tools.admin.commands import backup
from tests.server.transport.authority import FAR, LONG_AGO, Authority, encrypt

PEM = serialization.Encoding.PEM


class Signed:
    """A certificate as many tutorials create it: a CA has no keyUsage."""

    def __init__(self, directory: Path, name: str, issuer: Signed | None, *, ca: bool) -> None:
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        builder = (
            x509.CertificateBuilder()
            .subject_name(self.name)
            .issuer_name((issuer or self).name)
            .public_key(self.key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(LONG_AGO)
            .not_valid_after(FAR - datetime.timedelta(days=1))
            .add_extension(x509.BasicConstraints(ca=ca, path_length=None), critical=True)
        )
        if not ca:
            names = x509.SubjectAlternativeName([x509.DNSName("localhost")])
            builder = builder.add_extension(names, critical=False)
        made = builder.sign((issuer or self).key, hashes.SHA256())
        self.file = directory / f"{name}.pem"
        self.file.write_bytes(made.public_bytes(PEM))
        self.key_file = directory / f"{name}.key"
        self.key_file.write_bytes(
            self.key.private_bytes(
                PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
        )


def accepts(client: ssl.SSLContext, server: Signed) -> bool:
    """Return whether the client accepts this server's certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(server.file, server.key_file)
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ours = client.wrap_bio(back, there, server_hostname="localhost")
    theirs = context.wrap_bio(there, back, server_side=True)
    for side in (ours, theirs, ours):
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLCertVerificationError:
            return False
    return True


CONTEXT_FACTORIES: dict[str, Callable[[str], ssl.SSLContext]] = {
    "shared": client_context,
    "kvraftctl": lambda path: make_context(TlsFiles(path, "", "")),
    "library": lambda path: Client(ca_file=path)._current_tls(),
}


@pytest.mark.parametrize("maker", CONTEXT_FACTORIES)
def test_root_intermediate_or_server_certificate_can_be_trusted(tmp_path: Path, maker: str) -> None:
    """A CA without keyUsage, an intermediate CA, and the server's own certificate."""
    root = Signed(tmp_path, "root", None, ca=True)
    middle = Signed(tmp_path, "middle", root, ca=True)
    server = Signed(tmp_path, "server", middle, ca=False)
    direct = Signed(tmp_path, "direct", root, ca=False)
    stranger = Signed(tmp_path, "stranger", None, ca=True)
    make = CONTEXT_FACTORIES[maker]
    assert accepts(make(str(root.file)), direct)
    assert accepts(make(str(middle.file)), server)
    assert accepts(make(str(server.file)), server)
    assert not accepts(make(str(stranger.file)), server)
    assert not accepts(make(str(direct.file)), server)


@pytest.mark.parametrize("maker", CONTEXT_FACTORIES)
def test_verify_flags_are_the_same_on_every_python(tmp_path: Path, maker: str) -> None:
    """Python's default client contexts reject certificates that Go accepts."""
    context = CONTEXT_FACTORIES[maker](str(Signed(tmp_path, "root", None, ca=True).file))
    for made in (context, default_context()):
        assert not made.verify_flags & ssl.VERIFY_X509_STRICT
        assert made.verify_flags & ssl.VERIFY_X509_PARTIAL_CHAIN
        assert made.minimum_version == ssl.TLSVersion.TLSv1_2
        assert (made.verify_mode, made.check_hostname) == (ssl.CERT_REQUIRED, True)


def test_caller_supplied_context_is_not_modified() -> None:
    own = ssl.create_default_context()
    flags = own.verify_flags
    assert Client(tls=own)._current_tls() is own
    assert own.verify_flags == flags


def test_key_and_certificate_may_share_a_file(tmp_path: Path) -> None:
    files = Authority(tmp_path).issue("client")
    both = tmp_path / "both.pem"
    both.write_bytes(Path(files.key_file).read_bytes() + Path(files.cert_file).read_bytes())
    client_context("", str(both))


@pytest.mark.ci
def test_unusable_key_is_explained_by_clients_server_and_backup(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    files = Authority(tmp_path).issue("client")
    encrypted = tmp_path / "encrypted.pem"
    encrypted.write_bytes(encrypt(Path(files.key_file).read_bytes()))
    for cert, key, text in (
        (files.cert_file, str(encrypted), f"the key in {encrypted} is encrypted"),
        (files.key_file, files.cert_file, "PEM inputs may have been switched"),
    ):
        with pytest.raises(TlsError, match=text):
            client_context(files.trusted_ca_file, cert, key)
        with pytest.raises(TlsError, match=text):
            Tls.load(files._replace(cert_file=cert, key_file=key), peer=True)
        with pytest.raises(ValueError, match=text):
            Client(cert_file=cert, key_file=key)
        words = ["--cert", cert, "--key", key, "--out", str(tmp_path / "out")]
        assert backup(["--endpoint", "https://127.0.0.1:1", *words]) == 1
        assert text in capsys.readouterr().err


@pytest.mark.parametrize(
    ("code", "text", "of_certificates"),
    [
        ("TLSV13_ALERT_CERTIFICATE_REQUIRED", "certificate required", True),
        ("TLSV1_ALERT_UNKNOWN_CA", "unknown certificate authority", True),
        ("SSLV3_ALERT_BAD_CERTIFICATE", "bad certificate", True),
        ("SSLV3_ALERT_CERTIFICATE_EXPIRED", "expired certificate", True),
        ("SSLV3_ALERT_CERTIFICATE_REVOKED", "revoked certificate", True),
        ("SSLV3_ALERT_CERTIFICATE_UNKNOWN", "unknown certificate", True),
        ("SSLV3_ALERT_UNSUPPORTED_CERTIFICATE", "unsupported certificate", True),
        ("SSLV3_ALERT_HANDSHAKE_FAILURE", "handshake failure", True),
        ("TLSV1_ALERT_PROTOCOL_VERSION", "protocol version not supported", False),
        ("TLSV1_ALERT_INTERNAL_ERROR", "internal error", False),
        ("TLSV1_UNRECOGNIZED_NAME", "unrecognized name", False),
    ],
)
def test_tls_alerts_use_go_error_messages(code: str, text: str, of_certificates: bool) -> None:
    words = code.lower().replace("_", " ")
    for error in (
        ssl.SSLError(1, f"[SSL: {code}] {words} (_ssl.c:2570)"),
        ssl.SSLError(1, f"[SSL] {words} (_ssl.c:2570)"),
        OSError(f"Cannot write to closing transport: [SSL: {code}] {words} (_ssl.c:2570)"),
    ):
        assert remote_alert(error) == f"remote error: tls: {text}"
        assert is_certificate_rejected(error) == of_certificates


def test_local_errors_are_not_reported_as_tls_alerts() -> None:
    for error in (
        ConnectionResetError(104, "Connection reset by peer"),
        ssl.SSLError(1, "[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed (_ssl.c:1)"),
        ssl.SSLError(1, "[SSL: WRONG_VERSION_NUMBER] wrong version number (_ssl.c:1)"),
    ):
        assert remote_alert(error) == ""
        assert not is_certificate_rejected(error)


@pytest.mark.parametrize("load", [client_context, command_context])
def test_replaced_files_are_reloaded_once_usable(tmp_path, monkeypatch, caplog, load) -> None:
    old, new = (Signed(tmp_path, name, None, ca=True) for name in ("old", "new"))
    server = Signed(tmp_path, "server", new, ca=False)
    trusted = tmp_path / "trusted.pem"
    trusted.write_bytes(old.file.read_bytes())
    monkeypatch.chdir(tmp_path)
    current = ReloadingContext(load, trusted.name, "", "")
    monkeypatch.chdir("/")
    first = current()
    assert current() is first
    assert not accepts(first, server)
    trusted.unlink()
    assert (current(), caplog.messages) == (first, [])
    trusted.write_text("half written")
    assert current() is current() is first
    assert len(caplog.messages) == 1
    trusted.write_bytes(new.file.read_bytes())
    assert accepts(current(), server)


def test_unreadable_renewed_file_is_reported_once(tmp_path, monkeypatch, caplog) -> None:
    trusted = Signed(tmp_path, "ca", None, ca=True).file
    current = ReloadingContext(client_context, str(trusted), "", "")
    first = current()

    def denied(*_):  # permissions would not stop root
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr("kvraft.lib.net.tls.open", denied, raising=False)
    assert current() is current() is first
    (message,) = caplog.messages
    assert f"{trusted}: permission denied" in message


@pytest.mark.linux
@pytest.mark.parametrize(
    ("moved", "variable", "trusted"),
    [(True, "", True), (False, "", False), (True, "empty.pem", False)],
)
def test_host_cas_are_trusted_if_openssl_was_built_elsewhere(
    tmp_path, monkeypatch, moved, variable, trusted
) -> None:
    host = Authority(tmp_path, "host")
    (tmp_path / "empty.pem").touch()
    bundles = (str(tmp_path / "missing.pem"), str(tmp_path / "empty.pem"), host.file)
    monkeypatch.setattr("kvraft.lib.net.tls._HOST_CA_BUNDLES", bundles)
    own = str(tmp_path / "missing" if moved else tmp_path)
    paths = ssl.get_default_verify_paths()._replace(openssl_cafile=own, openssl_capath=own)
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.setenv("SSL_CERT_FILE", variable and str(tmp_path / variable))
    certificate = ssl.PEM_cert_to_DER_cert(Path(host.file).read_text())
    assert (certificate in client_context().get_ca_certs(binary_form=True)) == trusted


@pytest.mark.ci
@pytest.mark.linux
def test_unusable_openssl_configuration_is_named(tmp_path: Path) -> None:
    (path := tmp_path / "openssl.cnf").write_text(
        "openssl_conf=a\nconfig_diagnostics=1\n[a]\nproviders=b\n[b]\nmissing=c\n[c]\nactivate=1"
    )
    words = [sys.executable, "-m", "kvraft_cli.main", "--ca-file", str(path), "ls"]
    environ = {**os.environ, "OPENSSL_CONF": str(path)}
    done = subprocess.run(words, env=environ, capture_output=True, text=True, check=False)
    assert done.stderr.startswith("cannot initialize OpenSSL: ")
    assert done.stderr.endswith(f"; check OPENSSL_CONF={path}\n")

"""Loading certificate files into TLS contexts: errors, warnings, handshakes and reloading."""

import logging
import os
import ssl
import time
from pathlib import Path
from typing import NamedTuple

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvraft.lib.net.tls import TlsError, describe_tls_error
from kvraft.server.transport.limits import CERTIFICATE_NOTICE_S
from kvraft.server.transport.peer import describe_failure
from kvraft.server.transport.tls import Tls, TlsFiles, prepare
from tests.server.transport.authority import EXPIRED, FAR, LONG_AGO, OUTDATED, Authority

URL = "https://127.0.0.1:2379"


def load(files: TlsFiles, *, peer: bool = False) -> Tls:
    return Tls.load(files, peer=peer)


def load_error(files: TlsFiles, *, peer: bool = False) -> str:
    with pytest.raises(TlsError) as caught:
        prepare(files, [URL], peer=peer)
    return str(caught.value)


def self_signed(path, key, end=FAR, usage=None, *, is_ca=False) -> TlsFiles:
    """One file with a certificate that trustme cannot make, and with its key."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "test")])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 7)
    builder = builder.not_valid_before(LONG_AGO).not_valid_after(end)
    builder = builder.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    if usage:
        builder = builder.add_extension(x509.ExtendedKeyUsage([usage]), critical=False)
    pem = serialization.Encoding.PEM
    path.touch(0o600)
    path.write_bytes(
        builder.sign(key, hashes.SHA256()).public_bytes(pem)
        + key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return TlsFiles(str(path), str(path))


# --- invalid files --------------------------------------------------------------------------


def test_https_listener_without_a_certificate_is_rejected() -> None:
    reason = "KeyFile and CertFile are not presented"
    assert load_error(TlsFiles()) == f"cannot listen on TLS for given listener: {reason}"
    assert load_error(TlsFiles(), peer=True) == f"cannot listen on TLS for {URL}: {reason}"


def test_https_with_only_a_ca_file_is_rejected(authority: Authority) -> None:
    files = TlsFiles(trusted_ca_file=str(authority.file))
    assert "are not presented" in load_error(files)


def test_certificate_and_key_are_both_required(authority: Authority) -> None:
    files = authority.issue("a")
    assert load_error(TlsFiles(cert_file="/x")) == (
        "KeyFile and CertFile must both be present[key: , cert: /x]"
    )
    assert load_error(TlsFiles(key_file=files.key_file)) == (
        f"KeyFile and CertFile must both be present[key: {files.key_file}, cert: ]"
    )


@pytest.mark.parametrize("field", ["cert_file", "key_file", "trusted_ca_file"])
def test_files_that_cannot_be_read_are_named(authority: Authority, field: str) -> None:
    files = authority.issue("a")
    directory = str(authority.directory)
    for path, reason in (
        ("/no/x", "open /no/x: no such file or directory"),
        (directory, f"read {directory}: is a directory"),
    ):
        assert load_error(files._replace(**{field: path})) == reason


def test_short_key_is_rejected(tmp_path: Path) -> None:
    files = self_signed(tmp_path / "weak.pem", rsa.generate_private_key(65537, 1024))
    assert "the key is too short; reissue the certificate" in load_error(files)


def test_key_of_another_certificate_is_rejected(authority: Authority) -> None:
    files = authority.issue("a")._replace(key_file=authority.issue("b").key_file)
    pair = f"[key: {files.key_file}, cert: {files.cert_file}]"
    assert load_error(files) == f"tls: private key does not match public key {pair}"


def test_key_of_another_type_is_rejected(authority: Authority) -> None:
    other = authority.issue("b", key_type=trustme.KeyType.RSA)
    files = authority.issue("a")._replace(key_file=other.key_file)
    pair = f"[key: {files.key_file}, cert: {files.cert_file}]"
    assert load_error(files) == f"tls: private key type does not match public key type {pair}"


def test_empty_or_swapped_files_are_rejected(authority: Authority, tmp_path: Path) -> None:
    files = authority.issue("a")
    empty = tmp_path / "empty"
    empty.touch()
    assert load_error(files._replace(cert_file=str(empty))) == (
        f"{empty}: tls: failed to find any PEM data in certificate input"
    )
    assert load_error(files._replace(key_file=str(empty))) == (
        f"{empty}: tls: failed to find any PEM data in key input"
    )
    assert "may have been switched" in load_error(
        files._replace(cert_file=files.key_file, key_file=files.cert_file)
    )
    assert "a certificate rather than a key" in load_error(
        files._replace(key_file=str(authority.file))
    )


def test_corrupt_certificate_error_names_the_file(authority: Authority) -> None:
    files = authority.issue("a")
    text = Path(files.cert_file).read_text()
    Path(files.cert_file).write_text(text.replace("MII", "AAA", 1))
    assert files.cert_file in load_error(files)


def test_ca_file_without_a_certificate_is_rejected(authority: Authority, tmp_path: Path) -> None:
    files = authority.issue("a")
    empty = tmp_path / "empty"
    empty.write_text("# nothing here\n")
    for auth in (True, False):
        reason = load_error(files._replace(client_cert_auth=auth, trusted_ca_file=str(empty)))
        assert reason.startswith(f"cannot use the CA file {empty}: it contains no certificate")
    key_as_ca = files._replace(trusted_ca_file=files.key_file)
    assert "it contains no certificate" in load_error(key_as_ca)


# --- ignored settings -----------------------------------------------------------------------


def test_http_ignores_the_files_with_a_warning(authority: Authority) -> None:
    _, warnings = prepare(authority.issue("a"), ["http://127.0.0.1:1", URL], peer=True)
    (warning,) = warnings
    assert warning == (
        "The scheme of peer url http://127.0.0.1:1 is http while peer key/cert files are "
        "presented. Ignored peer key/cert files there; this member uses them to connect to https "
        "peers."
    )


def test_unused_client_files_are_not_read_but_unused_peer_files_are() -> None:
    files = TlsFiles("/no/cert", "/no/key")
    tls, warnings = prepare(files, ["http://127.0.0.1:1"], peer=False)
    assert tls.listener("http://127.0.0.1:1") is None
    assert len(warnings) == 1
    with pytest.raises(TlsError, match="open /no/cert: no such file"):
        prepare(files, ["http://127.0.0.1:1"], peer=True)


def test_client_cert_auth_on_http_causes_a_warning() -> None:
    _, warnings = prepare(TlsFiles(client_cert_auth=True), ["http://127.0.0.1:1"], peer=False)
    assert "certificates are not required there" in warnings[0]


def test_http_without_tls_files_causes_no_warning() -> None:
    tls, warnings = prepare(TlsFiles(), ["http://127.0.0.1:1"], peer=True)
    assert warnings == []
    assert tls.server_context() is None
    assert tls.problems(time.time()) == []


# --- certificate warnings -------------------------------------------------------------------


def test_valid_files_cause_no_warning(authority: Authority) -> None:
    for peer in (True, False):
        assert load(authority.issue("a"), peer=peer).problems(time.time()) == []


def test_expired_expiring_or_not_yet_valid_certificate_causes_a_warning(
    authority: Authority,
) -> None:
    files = authority.issue("a", **OUTDATED)
    tls = load(files)
    what = f"the certificate in {files.cert_file}"
    end = EXPIRED.timestamp()
    assert tls.problems(end) == [f"{what} expired on 2020-01-02 03:04:05 UTC; renew it"]
    assert tls.problems(end - 1) == [
        f"{what} expires on 2020-01-02 03:04:05 UTC; renew it before then"
    ]
    assert tls.problems(end - CERTIFICATE_NOTICE_S - 1) == []
    assert tls.problems(LONG_AGO.timestamp() - 1) == [
        f"{what} is not valid before 2019-01-01 00:00:00 UTC and will be rejected until then"
    ]


def test_expired_ca_causes_a_warning(tmp_path: Path, authority: Authority) -> None:
    old = tmp_path / "old.pem"
    self_signed(old, ec.generate_private_key(ec.SECP256R1()), EXPIRED, is_ca=True)
    tls = load(authority.issue("a")._replace(trusted_ca_file=str(old)))
    assert tls.problems(time.time()) == [
        f"a certificate in {old} expired on 2020-01-02 03:04:05 UTC; renew it"
    ]


def test_world_readable_key_causes_a_warning(authority: Authority) -> None:
    files = authority.issue("a")
    os.chmod(files.key_file, 0o644)
    assert load(files).problems(0)[0].endswith(f"run chmod 600 {files.key_file}")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("usage", "client_side", "peer_side"),
    [(ExtendedKeyUsageOID.SERVER_AUTH, 0, 1), (ExtendedKeyUsageOID.CLIENT_AUTH, 1, 1)],
)
def test_peer_certificate_must_allow_server_and_client_authentication(
    tmp_path: Path, usage: x509.ObjectIdentifier, client_side: int, peer_side: int
) -> None:
    files = self_signed(tmp_path / "both.pem", ec.generate_private_key(ec.SECP256R1()), FAR, usage)
    for peer, count in ((False, client_side), (True, peer_side)):
        problems = load(files, peer=peer).problems(time.time())
        assert len(problems) == count
        assert load(files, peer=peer).validities[0].end_s == FAR.timestamp()
        assert all("unsuitable certificate purpose" in problem for problem in problems)
        assert all(("both server and client authentication" in p) == peer for p in problems)


# --- handshakes -----------------------------------------------------------------------------


class Handshake(NamedTuple):
    """Both ends of a connection."""

    client: ssl.SSLObject
    server: ssl.SSLObject
    rejection: str
    """Why the server rejected the client. An error on the client's side is raised instead."""


def handshake(
    server: ssl.SSLContext,
    client: ssl.SSLContext,
    host: str = "localhost",
    session: ssl.SSLSession | None = None,
) -> Handshake:
    """A handshake in memory."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ours = client.wrap_bio(back, there, server_hostname=host, session=session)
    theirs = server.wrap_bio(there, back, server_side=True)
    waiting = [ours, theirs]
    while waiting:
        for side in list(waiting):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError as error:
                if side is ours:
                    raise
                return Handshake(ours, theirs, error.reason)
            waiting.remove(side)
    return Handshake(ours, theirs, "")


def test_only_a_valid_client_certificate_is_accepted(authority: Authority, tmp_path: Path) -> None:
    stranger = Authority(tmp_path, "stranger").issue("stranger")
    server = load(authority.issue("server")).server_context()
    expired = authority.issue("old", **OUTDATED)
    for files, rejection in (
        (authority.issue("good"), ""),
        (None, "PEER_DID_NOT_RETURN_A_CERTIFICATE"),
        (stranger, "CERTIFICATE_VERIFY_FAILED"),
        (expired, "CERTIFICATE_VERIFY_FAILED"),
    ):
        assert handshake(server, authority.context(files)).rejection == rejection


@pytest.mark.parametrize("peer", [False, True])
def test_a_ca_file_replaces_the_system_roots(authority, tmp_path, monkeypatch, peer) -> None:
    public = Authority(tmp_path, "public")
    monkeypatch.setenv("SSL_CERT_FILE", str(public.file))
    files, stranger = authority.issue("own"), authority.context(public.issue("stranger"))
    without_ca_file = load(files._replace(trusted_ca_file="", client_cert_auth=False), peer=peer)
    assert not handshake(public.server_context(), without_ca_file.client_context()).rejection
    tls = load(files, peer=peer)
    assert handshake(tls.server_context(), stranger).rejection == "CERTIFICATE_VERIFY_FAILED"
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(public.server_context(), tls.client_context())


def test_a_ca_without_client_cert_auth_requires_no_certificate(authority: Authority) -> None:
    server = load(authority.issue("server", auth=False)).server_context()
    assert not handshake(server, authority.context()).rejection


def test_client_cert_auth_without_a_ca_fails(authority: Authority) -> None:
    files = authority.issue("server")._replace(trusted_ca_file="")
    with pytest.raises(TlsError, match="--client-cert-auth requires --trusted-ca-file"):
        load(files)


@pytest.mark.parametrize(
    ("version", "accepted"),
    [(ssl.TLSVersion.TLSv1_1, False), (ssl.TLSVersion.TLSv1_2, True), (None, True)],
)
@pytest.mark.filterwarnings("ignore:ssl.TLSVersion:DeprecationWarning")
def test_minimum_version_is_tls_1_2(
    authority: Authority, version: ssl.TLSVersion | None, accepted: bool
) -> None:
    server = load(authority.issue("server", auth=False)).server_context()
    client = authority.context()
    if version is not None:
        client.minimum_version = client.maximum_version = version
    if version is ssl.TLSVersion.TLSv1_1:
        client.set_ciphers("ALL:@SECLEVEL=0")
    if accepted:
        done = handshake(server, client)
        assert not done.rejection
        assert done.client.selected_alpn_protocol() is None
    else:
        assert handshake(server, client).rejection == "UNSUPPORTED_PROTOCOL"


@pytest.mark.parametrize("ticket", [True, False])
def test_no_session_is_resumed(authority: Authority, ticket: bool) -> None:
    """Before TLS 1.3, a client can request resumption with a ticket or with a session ID."""
    server = load(authority.issue("server")).server_context()
    client = authority.context(authority.issue("client"))
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    if not ticket:
        client.options |= ssl.OP_NO_TICKET
    session = None
    for _ in range(3):
        ours, theirs, _ = handshake(server, client, session=session)
        assert (ours.session_reused, theirs.session_reused) == (False, False)
        assert theirs.getpeercert(), "the client certificate was verified"
        ours.write(b"hello")
        assert theirs.read(5) == b"hello"
        session = ours.session
        assert session is not None
        assert session.id, "the client has a session ID to offer"
        assert not session.has_ticket


def test_member_verifies_the_address_and_ca_of_its_peer(
    authority: Authority, tmp_path: Path
) -> None:
    one = load(authority.issue("one", "127.0.0.1"), peer=True)
    server = one.server_context()
    two = load(authority.issue("two", "10.0.0.2"), peer=True).client_context()
    assert not handshake(server, two, "127.0.0.1").rejection
    with pytest.raises(ssl.SSLCertVerificationError, match="IP address mismatch"):
        handshake(server, two, "10.0.0.9")
    stranger = load(Authority(tmp_path, "stranger").issue("three"), peer=True).client_context()
    with pytest.raises(ssl.SSLCertVerificationError, match="certificate verify failed"):
        handshake(server, stranger, "127.0.0.1")


# --- renewal --------------------------------------------------------------------------------


def serial(tls: Tls, authority: Authority) -> int:
    """The serial number of the certificate that a new connection receives."""
    der = handshake(tls.server_context(), authority.context()).client.getpeercert(binary_form=True)
    return x509.load_der_x509_certificate(der).serial_number


def test_renewed_certificate_is_reloaded(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "kvraft.tls")
    files = authority.issue("server", auth=False)
    tls = load(files)
    source = tls.listener(URL)
    before, first = serial(tls, authority), source()
    tls.reload_if_changed()
    assert source() is first, "nothing has changed"
    authority.issue("server", auth=False)
    tls.reload_if_changed()
    assert serial(tls, authority) != before
    assert source() is tls.server_context() is not first
    assert [record.levelname for record in caplog.records] == ["INFO"]


def test_partial_renewal_keeps_the_old_certificate(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    files = authority.issue("server", auth=False)
    tls = load(files)
    before = serial(tls, authority)
    key = Path(files.key_file).read_bytes()
    authority.issue("server", auth=False)
    new_key = Path(files.key_file).read_bytes()
    Path(files.key_file).write_bytes(key)
    for _ in range(3):
        tls.reload_if_changed()
    assert serial(tls, authority) == before
    assert len(caplog.records) == 1, "logged once, not every minute"
    assert "private key does not match public key" in caplog.text
    Path(files.key_file).write_bytes(new_key)
    tls.reload_if_changed()
    assert serial(tls, authority) != before


def test_missing_file_keeps_the_old_context(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    files = authority.issue("server")
    tls = load(files)
    context = tls.server_context()
    os.rename(files.cert_file, files.cert_file + ".away")
    tls.reload_if_changed()
    assert tls.server_context() is context
    assert "no such file or directory" in caplog.text
    os.rename(files.cert_file + ".away", files.cert_file)
    tls.reload_if_changed()
    assert tls.server_context() is not context


def test_reloaded_ca_replaces_the_trusted_clients(authority: Authority, tmp_path: Path) -> None:
    tls = load(authority.issue("server"))
    other = Authority(tmp_path, "other")
    old, new = authority.issue("old"), other.issue("new")
    both_trusted, context = authority.context(new), authority.context(old)
    first = tls.server_context()
    assert handshake(first, both_trusted).rejection == "CERTIFICATE_VERIFY_FAILED"
    authority.file.write_bytes(other.file.read_bytes())
    tls.reload_if_changed()
    second = tls.server_context()
    assert not handshake(second, both_trusted).rejection
    assert handshake(second, context).rejection == "CERTIFICATE_VERIFY_FAILED"


def test_client_context_without_files_still_verifies_peers() -> None:
    tls = load(TlsFiles(), peer=True)
    context = tls.client_context()
    assert context is tls.client_context()
    assert context.check_hostname
    assert context.verify_mode is ssl.CERT_REQUIRED


@pytest.mark.parametrize(
    ("pattern", "host", "advises"),
    [("*.peers", "a.peers", True), ("*.b.c", "a_1.b.c", True), ("*.b.c", "a.x.c", False)],
)
def test_error_for_a_wildcard_that_only_go_accepts_suggests_a_dns_name(
    authority, pattern, host, advises
) -> None:
    tls = load(authority.issue("peer", pattern), peer=True)
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = tls.client_context().wrap_bio(to_client, to_server, server_hostname=host)
    server = tls.server_context().wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    with pytest.raises(ssl.SSLCertVerificationError) as caught:
        client.do_handshake()
    error = caught.value
    for text in (
        describe_failure(error),
        describe_tls_error(error, host),
        tls.hostname_error(host),
    ):
        assert (f"add DNS:{host} to the certificate's subjectAltName" in text) == advises

"""Member processes with TLS: peers connect, unknown clients are rejected, certificates reload."""

import json
import signal
import socket
import ssl
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from jepsen_like.cluster.members import KVRAFT, LOCALHOST, Cluster, Member, wait_until
from kvraft.client.errors import DidNotHappen, ReadFailed
from kvraft.client.sync import SyncClient
from kvraft.server.transport.tls import TlsFiles
from tests.server.transport.authority import EXPIRED, LONG_AGO, Authority
from tests.system.integration.conftest import NewCluster
from tests.system.integration.support import (
    etcdctl,
    kvraftctl,
    log_of,
    run,
    secure,
    start,
    tls_flags,
    value_of,
    wait_for_log,
)

pytestmark = pytest.mark.timeout(120)


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, ca: Authority) -> Iterator[Cluster]:
    """Three members with TLS and client certificates on both ports."""
    with Cluster(KVRAFT, 3, tmp_path_factory.mktemp("tls")) as running:
        secure(running, ca, [ca] * 3)
        yield running.start()
        print(running.logs())


def test_a_write_reaches_all_members(cluster: Cluster) -> None:
    follower = cluster.followers()[0]
    assert follower.call("PUT", "/v2/keys/reached", {"value": "1"}).status == 201
    for member in cluster.members:
        wait_until("the key is replicated", partial(value_of, member, "reached"))
        assert value_of(member, "reached") == "1"

    def urls() -> list[str]:
        """The URLs of all members. Client URLs appear once a member has published them."""
        members = follower.call("GET", "/v2/members").body["members"]
        return [url for m in members for url in m["peerURLs"] + m["clientURLs"]]

    wait_until("all are published", lambda: len(urls()) == 6)
    assert all(url.startswith("https:") for url in urls())


def test_watch_delivers_a_large_value_over_tls(cluster: Cluster) -> None:
    leader, follower = cluster.leader(), cluster.followers()[0]
    text = "x" * 3_000_000
    index = leader.call("PUT", "/v2/keys/large", {"value": text}).body["node"]["modifiedIndex"]
    event = follower.call("GET", f"/v2/keys/large?wait=true&waitIndex={index}").body
    assert event["node"]["value"] == text


def test_handshake_fails_with_a_missing_untrusted_or_expired_certificate(
    cluster: Cluster, ca: Authority, tmp_path: Path
) -> None:
    member = cluster.members[0]
    untrusted = Authority(tmp_path, "stranger")
    for context in (
        ca.context(),
        ca.context(untrusted.issue("stranger")),
        ca.context(ca.issue("old", not_before=LONG_AGO, not_after=EXPIRED)),
        untrusted.context(),
    ):
        member.context, kept = context, member.context
        try:
            with pytest.raises(OSError, match=r"(?i)ssl|certificate|alert"):
                member.call("GET", "/v2/keys/a")
        finally:
            member.context = kept
    wait_for_log(member, "rejected connection from")


def curl(*arguments: str) -> tuple[int, str]:
    done = run("curl", "-sS", "--max-time", "10", *arguments)
    return done.returncode, done.stdout + done.stderr


def test_curl_needs_https_a_client_certificate_and_a_matching_host(
    cluster: Cluster, ca: Authority
) -> None:
    url = cluster.members[0].client_url + "/v2/keys/curl"
    trust = ("--cacert", str(ca.file))
    files = ca.issue("curl")
    own = ("--cert", files.cert_file, "--key", files.key_file)
    status, text = curl(*trust, *own, "-X", "PUT", "-d", "value=hi", url)
    assert (status, '"value":"hi"' in text) == (0, True)
    status, text = curl(*trust, url)
    assert status != 0
    assert "certificate required" in text
    other_name = url.replace("127.0.0.1", "localhost")
    status, text = curl(*trust, *own, "-4", other_name)
    assert status == 60, text  # the certificate names the address only
    status, text = curl("-i", url.replace("https:", "http:"))
    assert status == 0
    assert text == ("HTTP/1.0 400 Bad Request\n\nClient sent an HTTP request to an HTTPS server.\n")


def test_all_clients_report_a_late_certificate_rejection(
    cluster: Cluster, ca: Authority, tmp_path: Path
) -> None:
    """With TLS 1.3 a member checks the certificate after the client has sent its request."""
    url = cluster.members[0].client_url
    untrusted = Authority(tmp_path, "stranger").issue("stranger")
    old = ca.issue("old", not_before=LONG_AGO, not_after=EXPIRED)
    for files, reason in (
        (TlsFiles(), "certificate required"),
        (untrusted, "unknown certificate authority"),
        (old, "expired certificate"),
    ):
        text = f"remote error: tls: {reason}"
        own = ("--cert-file", files.cert_file, "--key-file", files.key_file) * bool(files.cert_file)
        words = ("--endpoints", url, "--ca-file", str(ca.file), *own, "get", "/a")
        assert text in kvraftctl(*words).stderr
        client = SyncClient(
            url,
            ca_file=str(ca.file),
            cert_file=files.cert_file or None,
            key_file=files.key_file or None,
        )
        with client:
            with pytest.raises(ReadFailed, match=text):
                client.get("/a")
            with pytest.raises(DidNotHappen, match=text):
                client.set("/a", "1")
        own = ("--cert", files.cert_file, "--key", files.key_file) * bool(files.cert_file)
        words = ("--endpoint", url, "--cacert", str(ca.file), *own)
        assert text in run(*KVRAFT, "backup", *words, "--out", str(tmp_path / "backup")).stderr


@pytest.mark.etcdctl
def test_etcdctl_works_with_a_client_certificate(cluster: Cluster, ca: Authority) -> None:
    files = ca.issue("ctl")
    words = [
        *("--endpoints", ",".join(member.client_url for member in cluster.members)),
        *("--ca-file", str(ca.file)),
        *("--cert-file", files.cert_file, "--key-file", files.key_file),
    ]

    assert etcdctl(*words, "set", "/ctl", "v") == "v\n"
    assert (
        etcdctl(*words, "get", "--quorum", "/ctl") == "v\n"
    )  # the next member may be a moment behind
    assert etcdctl(*words, "cluster-health").endswith("cluster is healthy\n")


def connected(member: Member) -> ssl.SSLSocket:
    plain = socket.create_connection((LOCALHOST, member.ports[0]), 5)
    return member.context.wrap_socket(plain, server_hostname=LOCALHOST)


def shown_certificate(member: Member) -> bytes | None:
    with connected(member) as connection:
        return connection.getpeercert(binary_form=True)


def test_renewed_certificates_need_no_restart(cluster: Cluster, ca: Authority) -> None:
    member = cluster.leader()
    before = shown_certificate(member)
    with connected(member) as open_before:
        open_before.send(b"GET /v2/keys/a?wait=true HTTP/1.1\r\nHost: x\r\n\r\n")
        assert open_before.recv(1000).startswith(b"HTTP/1.1 200 OK")
        ca.issue(f"{member.name}-client", "127.0.0.1")
        ca.issue(f"{member.name}-peer")
        assert member.process is not None
        member.process.send_signal(signal.SIGHUP)
        wait_until("the new certificate is served", lambda: shown_certificate(member) != before)
        assert cluster.members[0].call("PUT", "/v2/keys/a", {"value": "2"}).status in (200, 201)
        assert b'"value":"2"' in open_before.recv(1000), "existing connections stay open"
    for side in ("client", "peer"):
        wait_for_log(member, f"reloaded the {side} TLS files for new connections")
    follower = cluster.followers()[0]
    follower.kill()
    follower.start()  # it reconnects to the leader, which presents the new certificate
    follower.wait_ready()


def bootstrap_first(cluster: Cluster, ca: Authority) -> tuple[Member, Member]:
    """Bootstrap a cluster with the first member. Returns it and the unstarted second member."""
    secure(cluster, ca, [ca] * 2)
    first, second = cluster.members
    first.initial_cluster = f"{first.name}={first.peer_url}"
    start(first)
    return first, second


def test_added_member_joins_over_tls(new_cluster: NewCluster, ca: Authority) -> None:
    first, second = bootstrap_first(new_cluster(2), ca)
    assert first.call("PUT", "/v2/keys/a", {"value": "1"}).status == 201
    body = json.dumps({"peerURLs": [second.peer_url]})
    files = ca.issue("admin")
    own = ("--cacert", str(ca.file), "--cert", files.cert_file, "--key", files.key_file)
    json_type = "Content-Type: application/json"
    url = first.client_url + "/v2/members"
    assert curl(*own, "-f", "-d", body, "-H", json_type, url)[0] == 0
    second.initial_cluster_state = "existing"
    start(second)
    assert value_of(second, "a") == "1"


def test_join_flag_works_with_tls_and_credentials(new_cluster: NewCluster, ca: Authority) -> None:
    """The member connects to the client port with its peer certificate, as a proxy does."""
    first, second = bootstrap_first(new_cluster(2), ca)
    with SyncClient(first.client_url, tls=first.context) as client:
        client.auth.add_user("root", "secret")
        client.auth.enable()
    second.initial_cluster = ""
    url = first.client_url.replace("//", "//root:secret@")
    second.environment = {"ETCD_JOIN": url}
    start(second)
    assert "secret" not in log_of(second)


def test_members_with_different_cas_reject_each_other_and_log_why(tmp_path: Path) -> None:
    cas = [Authority(tmp_path, f"ca{number}") for number in range(3)]
    with Cluster(KVRAFT, 3, tmp_path) as apart:
        secure(apart, cas[0], cas)
        for member in apart.members:
            member.start()
        first = apart.members[0]
        wait_until("the member responds", lambda: first.call("GET", "/version").status == 200)
        text = "cannot verify the member's certificate: "
        wait_until("the reason is logged", lambda: log_of(first).count(text) >= 2)
        wait_for_log(first, "rejected connection from")
        assert first.call("GET", "/version").body["etcdcluster"] == "not_decided"
        assert first.call("GET", "/v2/members/leader").status == 503
        log = log_of(first)
        assert text + "self-signed certificate" in log
        assert log.count(text) == 2, "once for each of the others"
        assert "became leader" not in log


def test_expired_certificate_logs_a_warning(tmp_path: Path) -> None:
    ca = Authority(tmp_path)
    files = ca.issue("old", not_before=LONG_AGO, not_after=EXPIRED)
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        (member,) = cluster.members
        member.client_url = member.client_url.replace("http:", "https:")
        member.extra_flags = (
            *tls_flags(files._replace(client_cert_auth=False)),
            *tls_flags(files, "peer-"),
        )
        member.context = ssl.create_default_context()
        member.context.check_hostname = False
        member.context.verify_mode = ssl.CERT_NONE
        start(member)
        log = log_of(member)
    assert f"the certificate in {files.cert_file} expired on 2020-01-02 03:04:05 UTC" in log
    assert f"The scheme of peer url {member.peer_url} is http while peer key/cert files" in log

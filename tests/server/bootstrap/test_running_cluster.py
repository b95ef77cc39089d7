"""A new member's requests to its peers, with good and bad responses over real sockets."""

import json
import time

import pytest
import pytest_asyncio

from jepsen_like.cluster.members import free_ports
from kvraft import __version__
from kvraft.core.replica.outcomes import MemberInfo
from kvraft.server.bootstrap import running_cluster
from kvraft.server.bootstrap.peer_documents import (
    CALLERS_PATH,
    MAX_HEADER_BYTES,
    REPORT_PATH,
    NotServed,
    PeerDocument,
    fetch,
)
from kvraft.server.bootstrap.running_cluster import (
    JoinError,
    RemoteCluster,
    RemovedError,
    already_bootstrapped,
    members_to_dial,
)
from kvraft.server.transport.handshake import UPGRADE_RESPONSE
from tests.support.scripted import Scripted, breaks, head, http_response, responds, sends

pytestmark = pytest.mark.asyncio

CLUSTER = 0xC1
OWN_URL = "http://127.0.0.1:1"


class FakePeer(Scripted):
    """A peer port whose responses are set by the test."""

    def __init__(self):
        super().__init__(sends(self.respond))
        self.members = []
        self.version = "2.3.0"
        self.stream = UPGRADE_RESPONSE
        self.callers = []
        self.published = []
        self.report = {"version": __version__}
        self.unresponsive = False
        self.is_kvraft = True
        self.raw = None

    async def listen(self):
        await super().listen()
        self.members = [
            {"id": 5, "peerURLs": [self.url], "name": "a", "clientURLs": ["http://a:2"]},
            {"id": 2**63, "peerURLs": [OWN_URL]},
        ]

    def respond(self, seen):
        if self.unresponsive:
            return b""
        if seen.target == CALLERS_PATH and not self.is_kvraft:
            return http_response(404)
        if seen.target == "/raft/stream":
            return self.stream
        document = {"etcdserver": "2.3.8", "etcdcluster": self.version}
        if seen.target == "/members":
            document = self.members
        elif seen.target == CALLERS_PATH:
            document = {"callers": self.callers, "published": self.published}
        elif seen.target == REPORT_PATH:
            document = self.report
        return http_response(
            200, document if self.raw is None else self.raw, X_Etcd_Cluster_Id="c1"
        )


@pytest_asyncio.fixture
async def peer():
    async with FakePeer() as running:
        yield running


def flags(url):
    return {"a": (url,), "own": (OWN_URL,)}


async def test_joining_member_gets_its_id_from_its_peers(peer):
    (down,) = free_ports(1)
    peer.members.append({"id": 7, "peerURLs": [f"http://127.0.0.1:{down}"]})
    cluster = {**flags(peer.url), "b": (f"http://127.0.0.1:{down}",)}
    joined = await running_cluster.join(cluster, "own", None)
    assert joined.identity == (2**63, CLUSTER)
    assert [member.id for member in joined.members] == [5, 7, 2**63]


async def test_a_cluster_that_regrows_may_lack_members_of_the_flags(peer):
    (down,) = free_ports(1)
    cluster = {**flags(peer.url), "lost": (f"http://127.0.0.1:{down}",)}
    assert (await running_cluster.join(cluster, "own", None)).identity == (2**63, CLUSTER)
    peer.members.append({"id": 7, "peerURLs": ["http://127.0.0.1:2"]})
    with pytest.raises(JoinError, match="unmatched member"):
        await running_cluster.join(cluster, "own", None)


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (lambda peer: peer.members.pop(), "member count is unequal"),
        (
            lambda peer: peer.members[1].update(peerURLs=["http://127.0.0.1:2"]),
            "unmatched member while checking PeerURLs",
        ),
        (
            lambda peer: peer.members[1].update(clientURLs=["http://x:1"]),
            "member 8000000000000000 has already been bootstrapped",
        ),
        (
            lambda peer: setattr(peer, "version", "2.4.0"),
            "incomptible with current running cluster",
        ),
        (lambda peer: setattr(peer, "version", "2.1.0"), "incomptible"),
        (lambda peer: setattr(peer, "version", "not_decided"), "incomptible"),
        (
            lambda peer: setattr(peer, "is_kvraft", False),
            "cannot be added to a cluster of etcd members",
        ),
        (lambda peer: setattr(peer, "raw", b"{}"), "could not retrieve cluster information"),
        (lambda peer: setattr(peer, "raw", b"no JSON"), "could not retrieve cluster information"),
        (lambda peer: setattr(peer, "raw", b"[" * 10_000), "could not retrieve cluster"),
    ],
)
async def test_join_error_names_the_cause(peer, change, text):
    change(peer)
    with pytest.raises(JoinError, match=text):
        await running_cluster.join(flags(peer.url), "own", None)


@pytest.mark.parametrize("knowing", [0, 1])
async def test_any_peer_that_has_its_record_keeps_an_empty_member_on_disk_out(peer, knowing):
    async with FakePeer() as other:
        other.members = peer.members = [*peer.members, {"id": 7, "peerURLs": [other.url]}]
        sorted([peer, other], key=lambda one: one.url)[knowing].published = [f"{2**63:x}"]
        cluster, urls = {**flags(peer.url), "b": (other.url,)}, [peer.url, other.url]
        with pytest.raises(JoinError, match="has already been bootstrapped"):
            await running_cluster.join(cluster, "own", None)
        assert await already_bootstrapped(2**63, urls, 5, None)
        assert await running_cluster.join(cluster, "own", None, in_memory=True)
        assert not await already_bootstrapped(2**63, urls, 5, None, in_memory=True)


async def test_added_member_that_has_only_connected_may_join(peer):
    peer.callers, peer.published = [f"{2**63:x}"], ["5"]
    assert (await running_cluster.join(flags(peer.url), "own", None)).identity == (2**63, CLUSTER)


async def test_joining_a_cluster_that_is_too_old_names_the_release_to_install(peer):
    peer.report = {"version": "0.17.0"}
    with pytest.raises(JoinError, match=r"upgrade its cluster to 0\.18\.0 first"):
        await running_cluster.join(flags(peer.url), "own", None)


@pytest.mark.parametrize("report", [{"version": "0.18.0"}, {"version": None}, {}, [], b"no JSON"])
async def test_only_the_report_of_an_older_release_prevents_a_join(peer, report):
    peer.report = report
    assert (await running_cluster.join(flags(peer.url), "own", None)).identity == (2**63, CLUSTER)


async def test_taking_the_place_of_an_etcd_member_suggests_a_restore(peer):
    peer.is_kvraft = False
    seen = await already_bootstrapped(5, [peer.url], 5, None)
    text = str(seen.data_lost(5))
    assert "has already been bootstrapped by etcd" in text
    assert "kvraft restore" in text
    assert "--join" not in text


async def test_join_of_a_removed_member_raises_removed_error(peer):
    peer.stream = b"HTTP/1.1 410 Gone\r\nContent-Length: 0\r\n\r\n"
    with pytest.raises(RemovedError):
        await running_cluster.join(flags(peer.url), "own", None)


async def test_join_uses_the_peer_that_lists_the_new_member():
    async with FakePeer() as first, FakePeer() as second:
        one, two = first.url, second.url
        known = [{"id": 5, "peerURLs": [one]}, {"id": 6, "peerURLs": [two]}]
        cluster = {"a": (one,), "b": (two,), "own": (OWN_URL,)}
        for behind, ahead in ((first, second), (second, first)):
            behind.members = [*known]
            ahead.members = [*known, {"id": 7, "peerURLs": [OWN_URL]}]
            assert (await running_cluster.join(cluster, "own", None)).identity == (7, CLUSTER)


async def test_a_member_without_a_log_fetches_the_members_again(peer):
    del peer.members[1]  # it was removed, which it detects only by connecting to a peer
    found = await members_to_dial(flags(peer.url), "own", CLUSTER, None)
    assert found == (MemberInfo(5, "a", (peer.url,), ("http://a:2",)),)
    assert await members_to_dial(flags(peer.url), "own", CLUSTER + 1, None) == ()
    assert await members_to_dial({"own": (OWN_URL,)}, "own", CLUSTER, None) == ()


async def test_member_mismatch_error_lists_the_cluster_members():
    members = (
        MemberInfo(0xAB, "a", ("http://a:1", "http://a:3"), ("http://a:2",)),
        MemberInfo(0xCD, "", ("http://b:1",), ()),
    )
    remote = RemoteCluster(CLUSTER, members, None)
    with pytest.raises(JoinError) as raised:
        running_cluster._match_own_member({"x": ("http://x:1",)}, "x", remote, str)
    assert str(raised.value) == (
        "error validating peerURLs {ClusterID:c1 Members:[&{ID:ab RaftAttributes:{PeerURLs:"
        "[http://a:1 http://a:3]} Attributes:{Name:a ClientURLs:[http://a:2]}} &{ID:cd "
        "RaftAttributes:{PeerURLs:[http://b:1]} Attributes:{Name: ClientURLs:[]}}] "
        "RemovedMemberIDs:[]}: member count is unequal"
    )


async def test_already_bootstrapped_is_true_only_for_a_started_member(peer):
    (down,) = free_ports(1)
    urls = [f"http://127.0.0.1:{down}", peer.url]
    assert await already_bootstrapped(5, urls, 5, None)
    assert not await already_bootstrapped(2**63, urls, 5, None), "never started"
    assert not await already_bootstrapped(99, urls, 5, None)


async def test_already_bootstrapped_is_true_if_the_member_connected_to_any_peer(peer):
    """The member's record may not show the start yet, and another peer may have missed it."""

    async with FakePeer() as behind:
        peer.callers = [f"{2**63:x}"]
        assert await already_bootstrapped(2**63, [peer.url, behind.url], 5, None)
        peer.callers = ["63"]  # 99 in hexadecimal, which is not a member
        assert not await already_bootstrapped(99, [peer.url, behind.url], 5, None)


async def test_peers_that_are_down_do_not_delay_the_bootstrap_check():
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(4)]
    began = time.monotonic()
    assert not await already_bootstrapped(5, urls, 60, None)
    assert time.monotonic() - began < 5


async def test_requests_to_unresponsive_peers_time_out(peer, monkeypatch):
    monkeypatch.setattr("kvraft.server.bootstrap.running_cluster.MEMBERS_RESPONSE_S", 0.05)

    peer.unresponsive = True
    assert not await already_bootstrapped(5, [peer.url], 0.05, None)
    with pytest.raises(JoinError):
        await running_cluster.fetch_members([peer.url], 0.05, None)


@pytest.mark.parametrize(
    "document",
    [
        {},
        [1],
        [{}],
        [{"id": 0}],
        [{"id": 2**64}],
        [{"id": True}],
        [{"id": "5"}],
        [{"id": 5, "name": 1}],
        [{"id": 5, "peerURLs": "http://a:1"}],
        [{"id": 5, "peerURLs": ["nonsense"]}],
        [{"id": 5, "clientURLs": [1]}],
    ],
)
async def test_invalid_member_list_is_rejected(document):
    with pytest.raises(ValueError, match=r"."):
        running_cluster.read_members(json.dumps(document).encode())


@pytest.mark.parametrize(
    ("document", "version"),
    [
        ({"etcdcluster": "2.3.0"}, "2.3.0"),
        ({"etcdcluster": "not_decided"}, None),
        ({"etcdcluster": 1}, None),
        ({}, None),
    ],
)
async def test_read_version_returns_the_cluster_version_or_none(document, version):
    assert running_cluster.read_version(json.dumps(document).encode()) == version


MAX_BYTES = 20
BODY = b"x" * MAX_BYTES


async def test_fetch_reads_sized_chunked_and_close_delimited_bodies():
    chunks = b"5\r\nxxxxx\r\nf\r\n" + BODY[5:] + b"\r\n0\r\n\r\n"
    async with Scripted() as peer:
        for act in (
            responds(200, BODY, X_Etcd_Cluster_ID="c1"),
            sends(head(200, X_Etcd_Cluster_ID="c1") + chunks),
            breaks(b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: c1\r\n\r\n" + BODY),
        ):
            peer.act = act
            assert await fetch(peer.url, "/members", None, MAX_BYTES) == PeerDocument("c1", BODY)
    assert {*map(str, peer.seen)} == {"GET /members"}
    assert peer.seen[0].headers["host"] == peer.host


async def test_fetch_rejects_malformed_responses():
    too_long = b"x" * (MAX_BYTES + MAX_HEADER_BYTES)
    async with Scripted() as peer:
        for act in (
            breaks(),
            breaks(http_response(200, BODY)[:-1]),
            breaks(b"HTTP/1.1 200 OK\r\n"),
            sends(b"SSH-2.0-OpenSSH_9.2\r\n"),
            sends(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n"),
            responds(200, too_long),
            breaks(b"HTTP/1.1 200 OK\r\n\r\n" + too_long),
        ):
            peer.act = act
            with pytest.raises(ValueError, match="response"):
                await fetch(peer.url, "/members", None, MAX_BYTES)
        peer.act = responds(404, BODY)
        with pytest.raises(NotServed):
            await fetch(peer.url, "/members", None, MAX_BYTES)

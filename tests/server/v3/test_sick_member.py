"""What a member that sends its clients away still serves, in both APIs and through a proxy."""

import asyncio
import contextlib
import json
from http.client import RemoteDisconnected
from urllib.parse import urlsplit

import aiohttp
import hpack
import pytest

import kvraft
from jepsen_like.cluster.members import free_ports
from kvraft.core.mvcc import errors
from kvraft.core.mvcc.errors import Code
from kvraft.core.mvcc.messages import LeaseRef
from kvraft.core.replica.replica import DISK_FULL, DISK_STALLED
from kvraft.core.replica.staleness import (
    HISTORY_MISMATCH,
    OUT_OF_SPACE,
    STALLED,
    TOO_STALE,
    WRONG_CLUSTER,
)
from kvraft.server.http import http2
from kvraft.server.http import http2_frames as h2
from kvraft.server.proxy.main import MemberUrls, ProxyServer
from kvraft.server.v3.messages import CampaignRequest, MemberListRequest
from tests.server import inprocess
from tests.server.proxy.fakes import settings
from tests.server.v3.services import Client, failure, http, login, serving
from tests.support.loops import until
from tests.support.scripted import Scripted, responds

pytestmark = [pytest.mark.asyncio, pytest.mark.ci]

SENT_AWAY = Code.UNAVAILABLE, f"kvraft: {OUT_OF_SPACE}"


async def fill(sick, healthy):
    sick.member.files.full = "wal"
    await healthy.member.put("k", b"new")
    await until(lambda: sick.member.member.rejection_reason)


@pytest.mark.parametrize("at", [0, 1], ids=["leader", "follower"])
async def test_full_disk_ends_v2_reads_until_there_is_space(tmp_path, caplog, at):
    async with serving(tmp_path, 3) as clients:
        sick = clients[at]
        async with aiohttp.request("GET", sick.member.url + "/v2/keys/idle?wait=true") as watch:
            await fill(sick, clients[2])
            with pytest.raises(aiohttp.ClientPayloadError):
                await watch.read()
        for request in ("GET k", "GET k?quorum=true", "GET k?wait=true", "GET ", "HEAD k"):
            method, key = request.split(" ")
            with pytest.raises(RemoteDisconnected):
                await http(sick, method, f"/v2/keys/{key}")
        assert f"sending clients to other members: {OUT_OF_SPACE}" in caplog.text

        assert json.loads((await http(sick, "PUT", "/v2/keys/k"))[1])["cause"] == DISK_FULL
        assert json.loads((await http(sick, "GET", "/health"))[1])["reason"] == DISK_FULL
        for path in ("/livez", "/metrics", "/version", "/v2/members", "/v2/stats/self"):
            assert (await http(sick, "GET", path))[0] == 200
        assert (await http(sick, "HEAD", "/v2/keys/"))[0] == 200

        sick.member.files.full = ""
        await until(lambda: not sick.member.member.write_rejection_reason)
        assert b'"new"' in (await http(sick, "GET", "/v2/keys/k"))[1]


async def test_full_disk_ends_v3_calls_on_keys_but_not_renewals(tmp_path):
    async with serving(tmp_path, 3) as [leader, sick, _]:
        await leader.grant(600, 1)
        await leader.call("Lock/Lock", CampaignRequest(b"lock"))
        waiter = await sick.open("Lock/Lock", CampaignRequest(b"lock", 1))
        await sick.wait_for_keys(b"lock", 2)
        watch, renewals = await sick.watch(b"k"), await sick.open("Lease/LeaseKeepAlive")
        await fill(sick, leader)

        assert await failure(watch.receive()) == await failure(waiter.receive()) == SENT_AWAY
        assert await failure(sick.get(b"k", serializable=True)) == SENT_AWAY
        assert await failure(sick.call("Cluster/MemberList", MemberListRequest(True))) == SENT_AWAY
        assert await failure(sick.call("Maintenance/Alarm")) == SENT_AWAY
        assert await failure(login(sick, "root")) == errors.NOT_SENT
        assert await failure(sick.put(b"k")) == await failure(sick.grant(60)) == errors.NOT_SENT
        status, body = await http(sick, "POST", "/v3/kv/put", {"key": "aw=="})
        assert (status, json.loads(body)["message"]) == (503, SENT_AWAY[1])
        assert not (await leader.get(b"k")).kvs

        renewals.send(LeaseRef(1))
        assert (await renewals.receive()).ttl == 600
        assert (await sick.call("Maintenance/Status")).leader == leader.id
        assert len((await sick.call("Cluster/MemberList")).members) == 3


async def test_rejections_over_http1_end_their_connection(tmp_path):
    async with serving(tmp_path, 3) as [leader, sick, _]:
        await leader.grant(600, 1)
        await fill(sick, leader)
        with pytest.raises(RemoteDisconnected):
            await http(sick, "POST", "/v3/kv/range", {"key": "aw=="})
        assert not sick.member.running.v3._gateway_calls

        async with aiohttp.ClientSession(sick.member.url) as session:
            for method, path, request, expected in (
                ("PUT", "/v2/keys/k", {"data": {"value": "v"}}, (500, "close")),
                ("DELETE", "/v2/keys/k", {}, (500, "close")),
                ("POST", "/v3/kv/put", {"json": {"key": "aw=="}}, (503, "close")),
                ("POST", "/v3/watch", {}, (503, "close")),
                ("POST", "/v3/kv/range", {"headers": {"Via": "1.1 proxy"}}, (503, "close")),
                ("POST", "/v3/lease/keepalive", {"json": {"ID": 1}}, (200, None)),
            ):
                async with session.request(method, path, **request) as response:
                    assert (response.status, response.headers.get("Connection")) == expected, path


@pytest.mark.parametrize(
    ("via", "expected"), [(b"", b""), (b"Via: 1.1 p\r\n", b"HTTP/1.1 503")], ids=["direct", "proxy"]
)
async def test_only_a_proxy_keeps_the_connection_of_an_ended_watch(tmp_path, via, expected):
    body = b'{"create_request": {"key": "aw=="}}'
    head = b"POST /v3/watch HTTP/1.1\r\nHost: localhost\r\n%bContent-Length: %d\r\n\r\n"
    async with serving(tmp_path, 3) as [leader, sick, _]:
        reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(sick.member.url).port)
        with contextlib.closing(writer):
            writer.write(2 * (head % (via, len(body)) + body))
            await reader.readuntil(b"created")
            await fill(sick, leader)
            assert OUT_OF_SPACE.encode() in await reader.readuntil(b"\r\n0\r\n\r\n")
            assert (await reader.read())[:12] == expected


@pytest.mark.parametrize(
    ("method", "path", "content_type"),
    [
        ("POST", "/etcdserverpb.KV/Put", "application/grpc"),
        ("POST", "/v3/kv/range", "application/json"),
        ("GET", "/v2/keys/k", "text/plain"),
        ("PUT", "/v2/keys/k", "text/plain"),
    ],
)
async def test_rejection_over_http2_sends_goaway_and_keeps_renewals(
    tmp_path, method, path, content_type
):
    async with serving(tmp_path, 3) as [leader, sick, _]:
        await leader.grant(600, 1)
        renewals = await sick.open("Lease/LeaseKeepAlive", LeaseRef(1))
        await renewals.receive()
        await fill(sick, leader)
        (connection,) = sick.member.running.client_port.connections
        connection._opened_s -= http2.MIN_SEND_AWAY_AGE_S + 1

        fields = {":method": method, ":scheme": "http", ":path": path, ":authority": "127.0.0.1"}
        block = hpack.Encoder().encode({**fields, "content-type": content_type})
        renewals.send_frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, 3, block)
        kinds = [(await renewals.receive_frame())[0] for _ in range(3)]
        assert kinds[:2] == [h2.GOAWAY, h2.PING]
        renewals.send(LeaseRef(1))
        assert (await renewals.receive()).ttl == 600


async def test_probes_fail_while_no_write_commits_but_clients_stay(tmp_path):
    async with serving(tmp_path, 3) as [leader, *followers]:
        await leader.grant(600, 1)
        await leader.member.cluster.settled()
        for follower in followers:
            follower.member.files.syncing.clear()
        write = leader.member.propose("k")
        # Skip the request timeout, since a short one would fail requests on a busy machine.
        replica, staleness = leader.member.replica, leader.member.member._driver.staleness
        await until(lambda: staleness._stalled_ticks > 1)
        staleness._stalled_ticks += replica.settings.request_timeout_ms // replica.settings.tick_ms

        for path in ("/health", "/health?exclude=NOSPACE", "/readyz"):
            status, body = await http(leader, "GET", path)
            assert (status, STALLED in body.decode()) == (503, True)
        for path in ("/livez", "/health?serializable=true", "/v2/keys/?quorum=true"):
            assert (await http(leader, "GET", path))[0] == 200
        assert (await leader.call("Lease/LeaseKeepAlive", LeaseRef(1))).ttl == 600

        followers[0].member.files.syncing.set()
        await write
        assert not leader.member.member.write_rejection_reason


async def test_new_member_serves_no_keys_while_its_peer_is_in_another_cluster():
    urls = {
        name: f"http://127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)
    }
    shared = {"initial_cluster": urls, "tick_ms": 20, "client_url": "http://127.0.0.1:0"}
    async with kvraft.Node(name="a", peer_url=urls["a"], **shared) as node:
        member, keys = node.running_member.member, node.client_url + "/v2/keys/"
        async with kvraft.Node(name="b", peer_url=urls["b"]):
            await until(lambda: member.rejection_reason == WRONG_CLUSTER)
        assert not member.accepting()
        for path in ("/v2/keys/", "/v2/members", "/v2/machines"):
            with pytest.raises(aiohttp.ClientConnectionError):
                async with aiohttp.request("GET", node.client_url + path):
                    pass
        async with aiohttp.request("GET", node.client_url + "/health") as response:
            assert (response.status, WRONG_CLUSTER in await response.text()) == (503, True)

        async with kvraft.Node(name="b", peer_url=urls["b"], **shared):
            await until(lambda: not member.rejection_reason)
            async with aiohttp.request("GET", keys) as response:
                assert response.status == 200


@pytest.mark.parametrize("reason", [WRONG_CLUSTER, HISTORY_MISMATCH], ids=["cluster", "history"])
async def test_member_with_a_mismatch_ends_every_call(reason, monkeypatch, tmp_path):
    async with serving(tmp_path, 1) as [sick]:
        await sick.grant(600, 1)
        renewals = await sick.open("Lease/LeaseKeepAlive")
        renewals.send(LeaseRef(1))
        await renewals.receive()
        monkeypatch.setattr(
            "kvraft.core.replica.staleness.Staleness.rejection_reason", lambda _: reason
        )

        expected = Code.UNAVAILABLE, f"kvraft: {reason}"
        assert await failure(renewals.receive()) == expected
        assert await failure(sick.call("Lease/LeaseKeepAlive", LeaseRef(1))) == expected
        for method in ("Cluster/MemberList", "Maintenance/Status"):
            assert await failure(sick.call(method)) == errors.NOT_SENT


@pytest.mark.parametrize("cause", ["history mismatch", "cluster ID mismatch"])
async def test_reworded_mismatch_is_recognized_and_ends_renewals(cause):
    async with Scripted(responds(412, f"request {cause}: new advice")) as peer:
        urls = {"a": f"http://127.0.0.1:{free_ports(1)[0]}", "b": peer.url}
        options = {"initial_cluster": urls, "enable_v3": True, "client_url": "http://127.0.0.1:0"}
        async with kvraft.Node(name="a", peer_url=urls["a"], **options) as node:
            await until(lambda: node.running_member.member.rejection_reason)
            url = node.client_url + "/v3/lease/keepalive"
            async with aiohttp.request("POST", url, json={"ID": 1}) as response:
                assert (response.status, cause in await response.text()) == (503, True)


async def test_write_in_progress_is_not_reported_as_unsent(tmp_path):
    async with serving(tmp_path, 3) as [leader, sick, _]:
        await leader.member.cluster.settled()
        sick.member.files.syncing.clear()
        write = asyncio.ensure_future(failure(sick.put(b"app/k")))
        await leader.wait_for_keys(b"app", 1)
        sick.member.replica.disk_full = True
        assert await write in (SENT_AWAY, (Code.UNAVAILABLE, DISK_STALLED))


@pytest.mark.parametrize("at", [0, 1], ids=["leader", "follower"])
async def test_v2_write_that_fills_the_disk_fails_before_the_request_timeout(tmp_path, at):
    async with serving(tmp_path, 3) as clients:
        await clients[0].member.cluster.settled()
        sick = clients[at].member
        sick.files.full = "wal"
        async with aiohttp.request("PUT", sick.url + "/v2/keys/k") as response:
            assert (response.status, (await response.json())["cause"]) == (500, DISK_STALLED)


@pytest.mark.parametrize("flags", [(), ("--enable-v3",)], ids=["v2", "v3"])
async def test_proxy_leaves_a_full_member_after_a_rejected_write(tmp_path, flags):
    async with serving(tmp_path, 3) as [leader, *followers]:
        by_url = {client.member.url: client for client in followers}
        given = settings(tmp_path / "proxy", "--proxy-refresh-interval=1h", *flags)
        proxy = ProxyServer(given, (), pytest.fail)
        proxy._known_members = lambda: MemberUrls((), tuple(by_url))
        await proxy.start()
        try:
            first, second = proxy._director.available()
            await fill(by_url[first], leader)
            url = "http://{}:{}/v2/keys/k".format(*proxy.addresses[0])
            async with aiohttp.request("PUT", url) as response:
                assert response.status == 500
            await until(lambda: proxy._director.available()[0] == second)
            async with aiohttp.request("PUT", url) as response:
                assert response.status == 200
        finally:
            await proxy.stop()


async def test_stale_node_serves_its_own_calls_and_passes_local_probes():
    async with kvraft.Cluster(2, member_max_behind=1) as cluster:
        node, other = cluster.nodes
        await node.set("/k", "v")
        await other.stop()
        with pytest.raises(aiohttp.ClientConnectionError):
            async with aiohttp.request("GET", node.client_url + "/v2/keys/k?quorum=true"):
                pass
        assert (await node.get("/k")).value == "v"
        for path, status in {
            "/health": 503,
            "/readyz": 503,
            "/health?serializable=true": 200,
        }.items():
            async with aiohttp.request("GET", node.client_url + path) as response:
                assert response.status == status
                assert (TOO_STALE in await response.text()) == (status == 503)


async def test_renewal_that_times_out_without_a_leader_has_etcds_text(tmp_path):
    options = {"enable_v3": True, "tick_ms": inprocess.SHORT_TICK_MS, "request_timeout_ms": 500}
    async with inprocess.running(2, tmp_path, **options) as cluster:
        member, other = cluster.members
        await until(member.running.v3.backend.is_started)
        other.member.abort()
        await until(lambda: not member.replica.core.leader)
        with contextlib.ExitStack() as exits:
            client = Client(member, exits)
            renewal = client.call("Lease/LeaseKeepAlive", LeaseRef(1))
            assert await failure(renewal) == errors.NO_LEADER
            assert await failure(client.put(b"k")) == errors.TIMED_OUT

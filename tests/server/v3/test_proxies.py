"""The v3 API through proxies and observers that run in this process."""

import asyncio
import json
import re
import socket
from functools import partial

import pytest

from kvraft.core.mvcc import errors
from kvraft.core.mvcc import messages as mvcc
from kvraft.core.mvcc.errors import Code
from kvraft.lib import protobuf
from kvraft.server.observer.replica import ClusterReplaced, SourceFrames
from kvraft.server.observer.v3 import ForwardedCall
from kvraft.server.v3 import messages as m
from tests.server.v3.services import READ, failure, http, protect, through
from tests.support.loops import TIMEOUT_S, until

pytestmark = [
    pytest.mark.ci,
    pytest.mark.asyncio,
    pytest.mark.usefixtures("quick_hashes", "long_proxy_timeouts"),
]

GET = mvcc.RequestOp(mvcc.RangeRequest(b"k"))
PUT = mvcc.RequestOp(None, mvcc.PutRequest(b"k"))
RENEW = "Lease/LeaseKeepAlive"
REVOKE_APP = m.RevokeRequest("app", b"app/", b"app0")


@pytest.mark.parametrize("mode", ["on", "observe"])
async def test_every_kind_of_call_works_through_a_proxy_or_observer(mode, tmp_path):
    async with through(mode, tmp_path) as (client, direct):
        watch = await client.watch(b"k")
        await client.grant(60, 1)
        await client.put(b"k", b"v", 1)
        assert (await client.get(b"k", serializable=True)).kvs[0].value == b"v"
        assert (await watch.receive()).events[0].kv.lease == 1
        renewals = await client.open("Lease/LeaseKeepAlive", mvcc.LeaseRef(1), mvcc.LeaseRef(2))
        assert [(await renewals.receive())[1:] for _ in range(2)] == [(1, 60), (2, 0)]
        assert await failure(client.grant(60, 1)) == errors.LEASE_EXISTS
        assert (await client.call("Maintenance/Status")).leader == direct.id
        status, body = await http(client, "POST", "/v3/lease/keepalive", {"ID": 1})
        assert (status, json.loads(body)["result"]["TTL"]) == (200, "60")
        status, body = await http(client, "POST", "/v3/kv/put", {"key": "aw==", "prev_kv": True})
        assert (status, json.loads(body)["prev_kv"]["value"]) == (200, "dg==")

        await client.call("Lock/Lock", m.CampaignRequest(b"lock", 1))
        waiting = await client.open("Lock/Lock", m.CampaignRequest(b"lock"))
        await direct.wait_for_keys(b"lock", 2)
        waiting.cancel()
        await direct.wait_for_keys(b"lock", 1)


async def test_a_read_only_proxy_rejects_writes(tmp_path):
    rejected = Code.PERMISSION_DENIED, "kvraft: this proxy is read-only"
    async with through("readonly", tmp_path) as (client, direct):
        watch = await client.watch(b"k")
        for method, request in (
            ("KV/Put", mvcc.PutRequest(b"k")),
            (
                "KV/Txn",
                mvcc.TxnRequest(failure=[mvcc.RequestOp(request_txn=mvcc.TxnRequest((), [PUT]))]),
            ),
            ("Lease/LeaseKeepAlive", mvcc.LeaseRef(1)),
            ("Maintenance/Alarm", mvcc.AlarmRequest(mvcc.ALARM_ACTIVATE, 1, mvcc.NOSPACE)),
            ("Auth/RoleAdd", m.RoleAddRequest("role")),
        ):
            assert await failure(client.call(method, request)) == rejected
        status, body = await http(client, "POST", "/v3/kv/put", {"key": "aw=="})
        assert (status, json.loads(body)["message"]) == (403, rejected[1])
        await direct.put(b"k")
        assert (await watch.receive()).events[0].kv.version == 1
        assert (await client.call("KV/Txn", mvcc.TxnRequest((), [GET]))).header.revision == 2
        status, body = await http(client, "POST", "/v3beta/kv/range", {"key": "aw=="})
        assert (status, json.loads(body)["count"]) == (200, "1")


async def test_an_observer_responds_only_with_what_it_has_applied(tmp_path):
    async with through("observe", tmp_path) as (client, direct):
        server = client.member.server
        await server._stop_following()
        put = asyncio.create_task(client.put(b"app/k"))
        await direct.wait_for_keys(b"app", 1)
        get = asyncio.create_task(client.get(b"app/k"))
        await until(lambda: len(server.state.reads) == 2)
        assert (await client.call("KV/Range", READ)).total == 0
        assert (put.done(), get.done()) == (False, False)
        server._start_following()
        assert (await put).header.revision == (await get).kvs[0].mod_revision


@pytest.mark.parametrize("limit_ms", [0, 1])
async def test_observer_logs_slow_requests(limit_ms, tmp_path, caplog):
    async with through("observe", tmp_path, f"--slow-request-ms={limit_ms}") as (client, _):
        server = client.member.server
        await server._stop_following()
        put = asyncio.create_task(http(client, "POST", "/v3/kv/put", {"key": "aw=="}))
        await until(lambda: len(server.state.reads) == 1)
        await asyncio.sleep(0.005)
        server._start_following()
        await put
    pattern = r"slow request: POST /v3/kv/put took \S+: waited for the cluster"
    assert len(re.findall(pattern, caplog.text)) == limit_ms


async def test_observer_grants_and_renews_leases_without_its_source(tmp_path):
    async with through("observe", tmp_path) as (client, _):
        await client.member.server._stop_following()
        await client.grant(60, 1)
        assert (await client.call("Lease/LeaseKeepAlive", mvcc.LeaseRef(1))).ttl == 60


async def test_observer_reports_the_ttl_that_only_the_leader_knows(tmp_path):
    async with through("observe", tmp_path) as (client, direct):
        await client.grant(1000, 1)
        await direct.advance(600)
        await client.call("Lease/LeaseKeepAlive", mvcc.LeaseRef(1))
        left = await client.call("Lease/LeaseTimeToLive", mvcc.LeaseTimeToLiveRequest(1))
        assert 800 < left.ttl <= 1000


async def test_observer_repeats_a_renewal_that_a_hanging_member_holds(tmp_path, monkeypatch):
    monkeypatch.setattr("kvraft.server.observer.v3.RENEWAL_FAILOVER_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        first = ["http://{}:{}".format(*hanging.getsockname())]
        async with through("observe", tmp_path, first=first) as (client, direct):
            await direct.grant(60, 1)
            client.member.server._director.mark_unresponsive = first.remove
            assert (await client.call("Lease/LeaseKeepAlive", mvcc.LeaseRef(1))).ttl == 60
            assert not first


@pytest.mark.parametrize("is_binary", [False, True])
async def test_denied_renewal_fails_no_other_in_its_batch(is_binary, tmp_path):
    async with through("observe", tmp_path) as (client, direct):
        for lease, key in ((1, b"app/k"), (2, b"other")):
            await direct.grant(60, lease)
            await direct.put(key, b"v", lease)
        _, token = await protect(client)
        forwarder = client.member.server._v3._forwarder
        calls = [
            ForwardedCall("lease/keepalive", mvcc.LeaseRef(lease), token.encode(), is_binary)
            for lease in (2, 1, 2, 1)
        ]
        outcomes = await asyncio.gather(*map(forwarder.send, calls), return_exceptions=True)
        assert [each.code for each in outcomes[::2]] == [Code.PERMISSION_DENIED] * 2
        for (response,) in outcomes[1::2]:
            if is_binary:
                assert protobuf.decode(mvcc.LeaseResponse, response[5:], 100)[1:] == (1, 60)
            else:
                assert json.loads(response)["result"]["TTL"] == "60"


def count_round_trips(forwarder, calls):
    """Hold all requests until this many calls wait. Returns each one's round trip, from 1."""
    send, exchange = forwarder.send, forwarder._exchange
    waiting, completed = [], [0]

    async def note_call(call):
        waiting.append(call)
        return await send(call)

    async def note_request(*args):
        round_trip = max(completed) + 1
        await until(lambda: len(waiting) >= calls)
        response = await exchange(*args)
        completed.append(round_trip)
        return response

    forwarder.send, forwarder._exchange = note_call, note_request
    return completed


@pytest.mark.parametrize("is_stale", [False, True])
@pytest.mark.parametrize("change", ["password", "prefix"])
async def test_denied_renewals_do_not_take_a_round_trip_each(change, is_stale, tmp_path):
    async with through("observe", tmp_path) as (client, direct):
        for lease in (1, 2):
            await direct.grant(600, lease)
        await direct.put(b"app/k", b"v", 1)
        root, token = await protect(client)
        streams = [await client.open(RENEW, mvcc.LeaseRef(1), token=token) for _ in range(8)]
        assert [(await each.receive()).ttl for each in streams] == [600] * 8
        if is_stale:
            await client.member.server._stop_following()
        front = direct if is_stale else client
        if change == "password":
            await front.call("Auth/UserChangePassword", m.PasswordRequest("app", "new"), token=root)
        else:
            await front.call("Auth/RoleRevokePermission", REVOKE_APP, token=root)

        round_trips = count_round_trips(client.member.server._v3._forwarder, len(streams))
        *denied, keyless = streams
        for each in streams:
            each.send(mvcc.LeaseRef(2 if each is keyless else 1))
        error = errors.INVALID_TOKEN if change == "password" else errors.PERMISSION_DENIED
        assert [await failure(each.receive()) for each in denied] == [error] * 7
        if change == "password":
            assert await failure(keyless.receive()) == error
        else:
            assert (await keyless.receive()).ttl == 600
        assert max(round_trips) <= 3


async def test_stale_observer_renews_a_lease_that_a_new_grant_permits(tmp_path):
    async with through("observe", tmp_path) as (client, direct):
        await direct.grant(600, 1)
        await direct.put(b"other", b"v", 1)
        root, token = await protect(client)
        renew = partial(client.call, RENEW, mvcc.LeaseRef(1), token=token)
        assert await failure(renew()) == errors.PERMISSION_DENIED
        await client.member.server._stop_following()
        grant = m.GrantRequest("app", mvcc.Permission(2, b"other"))
        await direct.call("Auth/RoleGrantPermission", grant, token=root)
        assert (await renew()).ttl == 600


@pytest.mark.parametrize("is_sent", [False, True])
async def test_an_observer_tries_another_member_only_if_that_is_safe(is_sent, tmp_path):
    async def drop(reader, writer):
        if b"cluster-check" in await reader.readuntil(b"\r\n\r\n"):
            writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(drop, "127.0.0.1", 0, start_serving=is_sent) as broken:
        first = ["http://{}:{}".format(*broken.sockets[0].getsockname())]
        async with through("observe", tmp_path, first=first) as (client, _):
            if is_sent:
                code, message = await failure(client.put(b"k"))
                assert (code, "timed out" in message) == (Code.UNAVAILABLE, True)
                renewals = await client.open("Lease/LeaseKeepAlive", mvcc.LeaseRef(1))
                assert (await renewals.receive()).id == 1
                first.clear()
            assert (await client.put(b"k")).header.revision == 2


@pytest.mark.parametrize("mode", ["on", "observe"])
async def test_member_without_a_quorum_is_used_only_as_a_last_resort(mode, tmp_path):
    async def partitioned(reader, writer):
        is_version = b"/version" in await reader.readuntil(b"\r\n\r\n")
        status, body = (200, b'{"etcdserver":"3.5.33"}') if is_version else (503, b"")
        head = b"HTTP/1.1 %d X\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
        writer.write(head % (status, len(body)) + body)
        writer.close()

    async with await asyncio.start_server(partitioned, "127.0.0.1", 0) as fake:
        url = "http://{}:{}".format(*fake.sockets[0].getsockname())
        async with through(mode, tmp_path) as (client, direct):
            director, health = client.member.server._director, client.member.server._health
            del director.available
            for urls in ([url], [url, direct.member.url]):
                director.refresh(urls)
                await health.probe([url])
                assert (url in director._unresponsive) == (len(urls) == 2)
            assert (await client.put(b"k")).header.revision == 2


async def test_a_stale_or_replaced_observer_ends_its_watches(tmp_path, monkeypatch):
    async with through("observe", tmp_path, "--max-behind=100s") as (client, _):
        server = client.member.server
        watch = await client.watch(b"k")
        server.state.staleness_s = lambda: 90
        assert await failure(client.call("KV/Range", READ, hasleader="true")) == errors.NO_LEADER
        await client.call("KV/Range", READ)
        server.state.staleness_s = lambda: 101
        server._port.sweep()
        for call in (watch.receive(), client.call("KV/Range", READ), client.put(b"k")):
            code, message = await failure(call)
            assert (code, "--max-behind" in message) == (Code.UNAVAILABLE, True)
        del server.state.staleness_s

        def replaced(*_):
            raise ClusterReplaced.at(1, 2)

        watch = await client.watch(b"k")
        monkeypatch.setattr("kvraft.server.observer.server.DRAIN_SECONDS", TIMEOUT_S)
        monkeypatch.setattr(SourceFrames, "feed", replaced)
        code, message = await failure(watch.receive())
        assert (code, "history was replaced" in message) == (Code.FAILED_PRECONDITION, True)
        server.abort()
        await until(lambda: client.member.fatal)
        assert type(client.member.fatal.pop()) is ClusterReplaced


async def test_observer_authorizes_reads_and_renews_the_tokens_they_use(tmp_path):
    flag = "--auth-token-ttl=100000"
    async with through("observe", tmp_path, flag, token_ttl_s=100_000) as (client, direct):
        _, token = await protect(client)
        await client.call("KV/Put", mvcc.PutRequest(b"app/k"), token=token)
        assert (await client.call("KV/Range", READ, token=token)).total == 1
        for method, request in (("KV/Range", mvcc.RangeRequest), ("KV/Put", mvcc.PutRequest)):
            for metadata, error in (
                ({}, errors.USER_EMPTY),
                ({"token": token}, errors.PERMISSION_DENIED),
                ({"token": f"{token}\r\nX: y"}, errors.INVALID_TOKEN),
            ):
                assert await failure(client.call(method, request(b"other"), **metadata)) == error

        def deadlines():
            return [each.deadline_ns for each in state.replica.store.v3.auth.tokens.values()]

        state = client.member.server.state
        before = deadlines()
        await direct.advance(50_000)
        await client.call("KV/Range", mvcc.RangeRequest(b"app/k"), token=token)  # it catches up
        await client.call("KV/Range", READ, token=token)
        await until(lambda: deadlines() != before)

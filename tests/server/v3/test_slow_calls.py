"""The slow request log for v3 calls, at members and observers."""

import asyncio
import re
from time import perf_counter

import pytest

from kvraft.core.mvcc import messages as mvcc
from kvraft.server.v3 import call
from kvraft.server.v3.messages import CampaignRequest, LeaderRequest
from tests.server.inprocess import value
from tests.server.v3.services import http, login, protect, serving, through
from tests.support.loops import until

pytestmark = pytest.mark.asyncio

PUT = mvcc.RequestOp(request_put=mvcc.PutRequest(b"put", b"secret"))


def port_with_limit(client, limit_s=0.0):
    port = client.member.running.client_port
    port.slow.limit_s = limit_s
    return port


def logged(caplog):
    """Return the lines about slow requests, without durations and causes."""
    lines = [line for line in caplog.messages if line.startswith("slow request")]
    return [re.sub(r"slow request: | took [^;]+", "", line) for line in lines]


@pytest.fixture
def skipped_s(monkeypatch):
    """A list of durations by which the clock of calls is ahead."""
    skipped_s = []
    monkeypatch.setattr(call, "perf_counter", lambda: perf_counter() + sum(skipped_s))
    return skipped_s


@pytest.mark.ci
async def test_line_names_method_client_user_and_key_but_no_secret(tmp_path, caplog):
    async with serving(tmp_path) as [client]:
        await protect(client)
        port = port_with_limit(client)
        token = await login(client, "root")
        await client.call("KV/Put", mvcc.PutRequest(b'a\n"\xff', b"secret"), token=token)
        await http(client, "POST", "/v3/kv/range", {"key": "aw=="}, token)
    assert logged(caplog) == [
        "gRPC /etcdserverpb.Auth/Authenticate; client 127.0.0.1",
        r'gRPC /etcdserverpb.KV/Put; client 127.0.0.1; user "root"; key "a\n\"\xff"',
        'POST /v3/kv/range; client 127.0.0.1; user "root"; key "k"',
    ]
    assert port.metrics.slow == 3


async def test_transaction_is_logged_with_its_first_key(tmp_path, caplog):
    nested = mvcc.RequestOp(request_txn=mvcc.TxnRequest(success=[PUT]))
    async with serving(tmp_path) as [client]:
        port_with_limit(client)
        await client.call("KV/Txn", mvcc.TxnRequest([mvcc.Compare(key=b"compared")], [PUT]))
        await client.call("KV/Txn", mvcc.TxnRequest(failure=[nested]))
        await client.call("KV/Txn", mvcc.TxnRequest())
    assert [line.partition("; key ")[2] for line in logged(caplog)] == ['"compared"', '"put"', ""]


async def test_calls_that_wait_by_design_are_not_slow(tmp_path, caplog):
    async with serving(tmp_path) as [client]:
        await client.grant(60, 1)
        port = port_with_limit(client)
        await client.call("Lock/Lock", CampaignRequest(b"lock", 1))
        await client.call("Election/Campaign", CampaignRequest(b"election", 1))
        await client.call("Election/Observe", LeaderRequest(b"election"))
        await client.call("Lease/LeaseKeepAlive", mvcc.LeaseRef(1))
        await client.watch(b"k")
    assert (logged(caplog), port.metrics.slow) == ([], 0)


async def test_time_until_the_request_arrives_does_not_count(tmp_path, caplog, skipped_s):
    async with serving(tmp_path) as [client]:
        port_with_limit(client, 1000.0)
        late, _never = await client.open("KV/Range"), await client.open("KV/Range")
        await until(lambda: client.member.running.v3.backend.call_count == 2)
        skipped_s.append(2000)
        late.send(mvcc.RangeRequest(b"k"))
        await late.receive()
    assert logged(caplog) == []


async def test_call_is_logged_when_its_client_gives_up(tmp_path, caplog):
    async with serving(tmp_path) as [client]:
        port = port_with_limit(client)
        client.member.files.syncing.clear()
        stream = await client.open("KV/Put", PUT.request_put)
        await until(lambda: port.metrics.v3.methods["etcdserverpb.KV/Put"].received_bytes)
        stream.cancel()
        await until(lambda: port.metrics.slow)
    assert logged(caplog) == ['gRPC /etcdserverpb.KV/Put; client 127.0.0.1; key "put"']


async def test_listing_that_queues_does_not_blame_the_quorum(tmp_path, caplog, skipped_s):
    async with serving(tmp_path) as [client]:
        await client.put(b"k", bytes(60_000))
        port_with_limit(client, 1000.0)
        slots = client.member.running.v3.backend._long_jobs.of(True)
        while not slots.locked():
            await slots.acquire()
        ranges = [mvcc.RequestOp(mvcc.RangeRequest(b"k", b"l"))] * 10
        listing = asyncio.create_task(client.call("KV/Txn", mvcc.TxnRequest(success=ranges)))
        await until(lambda: slots._waiters)
        skipped_s.append(2000)
        slots.release()
        await listing
    assert "s: building the response was slow; client" in caplog.text


async def test_observer_logs_and_counts_slow_calls(tmp_path, caplog):
    async with through("observe", tmp_path) as (client, _):
        client.member.server._port.slow.limit_s = 0.0
        await client.put(b"k", b"secret")
        await client.get(b"k")
        assert logged(caplog) == [
            f'gRPC /etcdserverpb.KV/{name}; client 127.0.0.1; key "k"' for name in ("Put", "Range")
        ]
        _, text = await http(client, "GET", "/metrics")
    assert value(text.decode(), "kvraft_slow_requests_total") == 2

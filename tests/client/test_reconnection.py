"""What a lost connection, a slow link and an idle watch cost."""

import asyncio
import gc
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest
import pytest_asyncio

from kvraft import Client, Node
from kvraft.client import watcher
from kvraft.client.client import allow_slow_reads
from kvraft.client.errors import MappingTimeout, ReadFailed
from kvraft.lib.http.client_connection import SMALL_RESPONSE_BYTES
from tests.client.conftest import InOrder
from tests.support.loops import TIMEOUT_S, until
from tests.support.relay import Relay
from tests.support.scripted import RESULT, Scripted, http_response, sends

pytestmark = [pytest.mark.ci, pytest.mark.asyncio]

RESPONSE = http_response(200, RESULT, X_Etcd_Index=7)
# The client sees no part of a smaller response until it is complete.
STALLED_RESPONSE = http_response(200, b" " * 2 * SMALL_RESPONSE_BYTES)[:SMALL_RESPONSE_BYTES]


@pytest_asyncio.fixture
async def node():
    async with Node(client_url="http://127.0.0.1:0") as node:
        yield node


@pytest_asyncio.fixture
async def relay(node):
    async with Relay(node.client_url) as relay:
        yield relay


@pytest.mark.parametrize("kind", ["mapping", "observe", "lock", "claim"])
async def test_lost_connection_costs_one_read(node, relay, kind):
    async def follow(client):
        if kind == "observe":
            async for _ in client.election("x").observe():
                pass
        recipe = {
            "mapping": client.mapping("/x"),
            "lock": client.lock("x", ttl=600),
            "claim": client.claim("/claim", "waiter"),
        }[kind]
        async with recipe:
            await asyncio.Event().wait()

    async with node.lock("x"), node.claim("/claim", "holder"), Client(relay.url) as client:
        task = asyncio.create_task(follow(client))
        await until(lambda: relay.watches)
        relay.cut()
        relay.requests.clear()
        await relay.listen()
        await until(lambda: relay.count("quorum") and "wait=true" in relay.requests[-1])
        assert len(relay.requests) - relay.count("wait=true") == 1, relay.requests
        task.cancel()
        await asyncio.wait([task])


@pytest.mark.parametrize("event", ["refused connections", "new value"])
@pytest.mark.parametrize("kind", ["lock", "election"])
async def test_closing_a_client_releases_its_key(node, relay, kind, event, caplog):
    caplog.set_level("INFO")
    client = Client(relay.url)
    held = await (client.lock("x").acquire() if kind == "lock" else client.election("x").campaign())
    key = held.key
    if event == "new value":
        await client.update(key, "half done", ttl=30)
        await client.close()
    else:
        relay.cut()
        closing = asyncio.create_task(client.close())
        await until(lambda: closing.done() or "retrying" in caplog.text)
        await relay.listen()
        await closing
    assert (await node.create(key, "free")).created


async def test_idle_check_costs_the_same_for_any_directory(node, relay):
    await node.set("/small/a", "x" * 1000)
    await node.set("/large/a", "x" * 1_000_000)
    sizes = set()
    async with Client(relay.url) as client:
        for key in ("/small", "/large", "/missing"):
            async with client.watch(key, recursive=True) as watch:
                relay.response_bytes = 0
                assert await watch._check_store(relay.url) == watch.index
                sizes.add(relay.response_bytes)
    # A timestamp in the log may add a digit to `X-Raft-Index`.
    assert max(sizes) <= min(sizes) + 1 < 400


async def test_response_that_keeps_arriving_times_out_only_for_calls():
    calls_ended = asyncio.Event()

    async def trickle(_, writer):
        writer.write(b"HTTP/1.1 200 OK\r\nX-Etcd-Index: 7\r\nTransfer-Encoding: chunked\r\n\r\n")
        while not calls_ended.is_set():
            writer.write(b"1\r\n \r\n")
            await writer.drain()
            await asyncio.sleep(0.02)
        body = RESPONSE.partition(b"\r\n\r\n")[2]
        writer.write(b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body))

    async with (
        Scripted(trickle) as server,
        Client(server.url, timeout_s=2) as client,
        allow_slow_reads(Client(server.url, timeout_s=2)) as daemon,
    ):
        state = asyncio.ensure_future(anext(client.watch("/a", initial=True)))
        tree = asyncio.ensure_future(daemon.get("/a"))
        await until(lambda: len(server.seen) == 2)
        calls = client.get("/b"), client.mapping("/c").__aenter__()
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert list(map(type, errors)) == [ReadFailed, MappingTimeout]
        calls_ended.set()
        assert (await state).node.value == (await tree).value == "1"
        assert sum("/keys/a" in seen.target for seen in server.seen) == 2


@pytest.mark.parametrize("sent", [b"", STALLED_RESPONSE], ids=["nothing", "a part"])
async def test_read_of_the_state_leaves_a_hung_endpoint(sent):
    """A deadline ends the first stalled response, and the idle timeout ends the second."""
    async with (
        Scripted(sends(sent)) as first,
        Scripted(sends(sent)) as second,
        Scripted() as healthy,
        Client([first.url, second.url, healthy.url], rng=InOrder(), timeout_s=1) as client,
        asyncio.timeout(TIMEOUT_S),
    ):
        state = await anext(watcher.resync_on_reconnect(client.watch("/a", initial=True)))
        assert (state.node.value, bool(first.seen), bool(second.seen)) == ("1", True, True)


async def test_large_read_does_not_need_the_default_thread_pool(node):
    value = "x" * 100_000
    await node.set("/large/a", f'"{value}"')
    loop, finished = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    job = loop.run_in_executor(None, finished.wait)
    threads = set(threading.enumerate())
    try:
        async with Client(node.client_url) as client, asyncio.timeout(TIMEOUT_S):
            assert value in (await client.get("/large/a")).value
            async with client.mapping("/large") as mapping:
                assert mapping["a"] == value
        assert set(threading.enumerate()) <= threads
    finally:
        finished.set()
        await job


async def test_quiet_watch_keeps_no_task_that_has_stopped_waiting(relay):
    async with Client(relay.url) as client, client.watch("/quiet") as watch:
        waiters = weakref.WeakSet()
        for _ in range(20):
            waiters.add(waiter := asyncio.ensure_future(anext(watch)))
            await asyncio.sleep(0)
            waiter.cancel()
            await asyncio.wait([waiter])
        gc.collect()
        assert set(waiters) == {waiter}

"""Host and Origin checks, timeouts and the connection limit of an aiohttp server."""

import asyncio
import logging

import pytest
import pytest_asyncio
from aiohttp import web

from kvraft.lib.http import slots
from kvraft.lib.http.aiohttp_guard import GuardedApplication
from kvraft.lib.http.guards import Guards, RejectionTexts
from tests.support.loops import until
from tests.support.raw_http import Connection, connecting

pytestmark = pytest.mark.asyncio

TEXTS = RejectionTexts(host=b"%b is not an allowed host; use the address\n", origin=b"use curl\n")
MAX_CONNECTIONS = 4
BROWSER = "User-Agent: Mozilla/5.0"
LATER_S = 10_000


class World:
    """A guarded application and its clients."""

    def __init__(self, server):
        self.server = server
        self.handler_started = asyncio.Event()

    def sweep(self, later_s):
        """Run the timer's check as if so much time had passed."""
        self.server.slots.now_s = asyncio.get_running_loop().time() + later_s
        self.server.slots.sweep()


@pytest_asyncio.fixture
async def world():
    async def changed(request):
        return web.Response(text=f"{request.method} {len(await request.read())}")

    async def slow(_request):
        world.handler_started.set()
        await asyncio.Event().wait()
        raise AssertionError

    async def broken(_request):
        raise LookupError("a mistake")

    application = web.Application()
    application.router.add_route("*", "/", changed)
    application.router.add_get("/slow", slow)
    application.router.add_get("/broken", broken)
    runner = web.AppRunner(application, shutdown_timeout=0.01)
    await runner.setup()
    log = logging.getLogger("kvraft.test")
    guards = Guards(["kv.example"], texts=TEXTS)
    world = World(GuardedApplication(runner, guards, log, MAX_CONNECTIONS))
    await world.server.open(host="127.0.0.1", port=0)
    async with connecting(*world.server.addresses[0]) as world.connect:
        yield world
    await world.server.cleanup()


async def test_browser_requests_are_checked_by_host_and_origin(world, tmp_path):
    client = await world.connect()

    async def result(method, *headers):
        response = await client.request(method, "/", *headers)
        return response.status, response.text

    evil, foreign = "Host: evil.example:80", "Origin: http://evil.example"
    rejected = (403, "evil.example:80 is not an allowed host; use the address\n")
    for method in ("GET", "PUT"):
        assert await result(method, BROWSER, evil) == rejected
        for headers in ([evil], [BROWSER], [BROWSER, "Host: KV.example:80"]):
            assert await result(method, *headers) == (200, f"{method} 0")
    for method in ("PUT", "POST", "PATCH", "DELETE"):
        assert await result(method, BROWSER, foreign) == (403, "use curl\n")
    assert await result("GET", BROWSER, foreign) == (200, "GET 0")
    path = str(tmp_path / "socket")
    await world.server.open(path=path)
    client = Connection(*await asyncio.open_unix_connection(path))
    assert await result("PUT", BROWSER, foreign, evil) == (200, "PUT 0")
    await client.close()


@pytest.mark.parametrize(
    ("sent", "timeout_s"),
    [
        ("", slots.HEAD_TIMEOUT_S),
        ("GET / HT", slots.HEAD_TIMEOUT_S),
        (
            "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nab",
            slots.REQUEST_TIMEOUT_S,
        ),
    ],
)
async def test_slow_client_is_disconnected(world, sent, timeout_s):
    client = await world.connect()
    client.writer.write(sent.encode())
    await until(lambda: world.server.slots.connections)
    (connection,) = world.server.slots.connections
    world.sweep(0)
    assert connection in world.server.slots.connections
    world.sweep(timeout_s + 1)
    assert await client.is_closed()


async def test_idle_timeout_applies_to_keep_alive_connection(world):
    client = await world.connect()
    assert (await client.request("GET", "/")).status == 200
    world.sweep(slots.HEAD_TIMEOUT_S + 1)
    assert (await client.request("GET", "/")).status == 200
    world.sweep(slots.IDLE_TIMEOUT_S + 1)
    assert await client.is_closed()


async def test_client_waiting_for_a_response_is_not_disconnected(world):
    client = await world.connect()
    client.send("GET", "/slow")
    await world.handler_started.wait()
    (connection,) = world.server.slots.connections
    world.sweep(LATER_S)
    assert connection in world.server.slots.connections
    assert not connection.is_evictable()


async def test_stalled_clients_are_evicted_at_the_connection_limit(world):
    """Clients beyond the limit are rejected until the next sweep, and then get a slot."""
    slots = world.server.slots
    stalled = [await world.connect() for _ in range(MAX_CONNECTIONS)]
    for client in stalled:
        client.writer.write(b"GET / HT")
    await until(lambda: len(slots.connections) == MAX_CONNECTIONS)
    rejected = await (await world.connect()).response()
    assert (rejected.status, rejected.text) == (503, "too many connections\n")
    slots.stop()
    slots.start()  # the timer sweeps immediately
    assert (await (await world.connect()).request("GET", "/")).status == 200
    assert len(slots.connections) == MAX_CONNECTIONS


async def test_handler_exception_is_logged_and_returns_500(world, caplog):
    assert (await (await world.connect()).request("GET", "/broken")).status == 500
    (record,) = caplog.records
    assert str(record.exc_info[1]) == "a mistake"

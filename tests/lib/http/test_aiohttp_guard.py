"""The guards and deadlines in front of a server of aiohttp's."""

import asyncio
import logging

import pytest
import pytest_asyncio
from aiohttp import web

from kvraft.lib.http import limits
from kvraft.lib.http.aiohttp_guard import GuardedApplication
from kvraft.lib.http.guards import Guards, RejectionTexts
from tests.support.loops import PATIENCE_S, until

pytestmark = pytest.mark.asyncio

REFUSALS = RejectionTexts(host=b"%b is no name of ours; use the address\n", origin=b"use curl\n")
PLACES = 4
BROWSER = "User-Agent: Mozilla/5.0\r\n"
LATER_S = 10_000


class Client:
    """A connection, spoken to byte by byte."""

    def __init__(self, reader, writer):
        self._reader = reader
        self._writer = writer

    def send(self, text):
        self._writer.write(text.encode())

    async def ask(self, method, path="/", headers=""):
        """Status and body of the answer."""
        host = "" if "Host:" in headers else "Host: 127.0.0.1\r\n"
        self.send(f"{method} {path} HTTP/1.1\r\n{host}{headers}Content-Length: 0\r\n\r\n")
        return await self.answer()

    async def answer(self):
        async with asyncio.timeout(PATIENCE_S):
            head = (await self._reader.readuntil(b"\r\n\r\n")).decode()
            length = int(head.partition("Content-Length: ")[2].partition("\r\n")[0])
            return int(head.split()[1]), (await self._reader.readexactly(length)).decode()

    async def is_cut_off(self):
        async with asyncio.timeout(PATIENCE_S):
            try:
                return not await self._reader.read(1)
            except ConnectionError:
                return True

    def close(self):
        self._writer.close()


class World:
    """An application behind its front, and those who connect to it."""

    def __init__(self, front):
        self.front = front
        self.answering = asyncio.Event()
        self.clients = []

    async def client(self, path=""):
        opened = asyncio.open_unix_connection(path) if path else self._open()
        client = Client(*await opened)
        self.clients.append(client)
        return client

    async def _open(self):
        return await asyncio.open_connection(*self.front.addresses[0])

    def sweep(self, later_s):
        """Run the timer's check as if so much time had passed."""
        self.front.slots.now_s = asyncio.get_running_loop().time() + later_s
        self.front.slots.sweep()


@pytest_asyncio.fixture
async def world():
    async def changed(request):
        return web.Response(text=f"{request.method} {len(await request.read())}")

    async def slow(_request):
        world.answering.set()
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
    guards = Guards(["kv.example"], texts=REFUSALS)
    world = World(GuardedApplication(runner, guards, log, PLACES))
    await world.front.open(host="127.0.0.1", port=0)
    yield world
    for client in world.clients:
        client.close()
    await world.front.cleanup()


async def test_requests_pass_by_host_and_origin(world, tmp_path):
    client = await world.client()
    evil = "Host: evil.example:80\r\n"
    refused = (403, "evil.example:80 is no name of ours; use the address\n")
    for method in ("GET", "PUT"):
        assert await client.ask(method, headers=BROWSER + evil) == refused
        assert await client.ask(method, headers=evil) == (200, f"{method} 0")
        assert await client.ask(method, headers=BROWSER) == (200, f"{method} 0")
        assert await client.ask(method, headers=f"{BROWSER}Host: KV.example:80\r\n") == (
            200,
            f"{method} 0",
        )
    foreign = f"{BROWSER}Origin: http://evil.example\r\n"
    for method in ("PUT", "POST", "PATCH", "DELETE"):
        assert await client.ask(method, headers=foreign) == (403, "use curl\n")
    assert await client.ask("GET", headers=foreign) == (200, "GET 0")
    path = str(tmp_path / "socket")
    await world.front.open(path=path)
    local = await world.client(path)
    assert await local.ask("PUT", headers=foreign + evil) == (200, "PUT 0")


@pytest.mark.parametrize(
    ("sent", "patience_s"),
    [
        ("", limits.HEAD_TIMEOUT_S),
        ("GET / HT", limits.HEAD_TIMEOUT_S),
        (
            "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nab",
            limits.REQUEST_TIMEOUT_S,
        ),
    ],
)
async def test_slow_clients_are_cut_off(world, sent, patience_s):
    client = await world.client()
    client.send(sent)
    await until(lambda: world.front.slots.connections)
    (connection,) = world.front.slots.connections
    world.sweep(0)
    assert connection in world.front.slots.connections
    world.sweep(patience_s + 1)
    assert await client.is_cut_off()


async def test_a_kept_connection_rests_longer_than_one_that_has_begun(world):
    client = await world.client()
    assert (await client.ask("GET"))[0] == 200
    world.sweep(limits.HEAD_TIMEOUT_S + 1)
    assert (await client.ask("GET"))[0] == 200
    world.sweep(limits.IDLE_TIMEOUT_S + 1)
    assert await client.is_cut_off()


async def test_a_client_that_waits_for_an_answer_is_not_cut_off(world):
    client = await world.client()
    client.send("GET /slow HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
    await world.answering.wait()
    (connection,) = world.front.slots.connections
    world.sweep(LATER_S)
    assert connection in world.front.slots.connections
    assert not connection.is_evictable()


async def test_silent_clients_do_not_keep_others_out(world):
    """Beyond the bound others are refused until the next look, and then get a place."""
    slots = world.front.slots
    silent = [await world.client() for _ in range(PLACES)]
    for client in silent:
        client.send("GET / HT")
    await until(lambda: len(slots.connections) == PLACES)
    assert await (await world.client()).answer() == (503, "too many connections\n")
    slots.stop()
    slots.start()  # the timer looks at once
    assert (await (await world.client()).ask("GET"))[0] == 200
    assert len(slots.connections) == PLACES


async def test_a_mistake_is_logged_and_answered(world, caplog):
    assert (await (await world.client()).ask("GET", "/broken"))[0] == 500
    (record,) = caplog.records
    assert str(record.exc_info[1]) == "a mistake"

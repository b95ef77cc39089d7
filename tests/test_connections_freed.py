"""Connections leave nothing behind that only the garbage collector could free.

A member's own collector looks at young objects only (`server/lifecycle.py`): a connection that has
lived for long, and then belongs to a cycle of references, stays for ever. So these tests open and
end connections with the collector switched off, in all the ways that clients know, and count
what there is of each type of object.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import socket
import struct
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from kvraft.embedded.memory_client import connect_protocols
from kvraft.server.api.client_port import ClientPort
from kvraft.server.http.listener import listen
from kvraft.server.transport.handshake import (
    SNAPSHOT_PATH,
    STREAM_PATH,
    UPGRADE_RESPONSE,
    HandshakeError,
    HandshakeParser,
    upgrade_request,
)
from kvraft.server.transport.tls import Tls
from tests.server.api.fakes import FakeService
from tests.server.discovery.world import World
from tests.server.proxy.fakes import FakeMember as MemberBehindProxy
from tests.server.proxy.fakes import proxying
from tests.server.transport.authority import Authority
from tests.server.transport.members import HELLO, FakeMember, listening
from tests.support.loops import LOOPS

pytestmark = pytest.mark.skipif(
    "uvloop" not in LOOPS, reason="asyncio's own transports refer to themselves"
)

CONNECTIONS = 20  # in each way; a cache that keeps something once does not look like a leak
TIMEOUT_S = 20.0
GET = b"GET /version HTTP/1.1\r\nHost: 127.0.0.1\r\n"
PUT = b"PUT /v2/keys/a HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 9\r\n"

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Connect = Callable[[], Awaitable[Streams]]


class Behavior(NamedTuple):
    """How a client uses a connection."""

    sent: bytes
    answered: bool = True
    until_the_end: bool = False  # the server ends it
    reset: bool = False


BEHAVIORS = {
    "says nothing": Behavior(b"", answered=False),
    "asks once": Behavior(GET + b"\r\n"),
    "asks for several things at once": Behavior(3 * (GET + b"\r\n")),
    "sends half a head": Behavior(GET, answered=False),
    "sends half a body": Behavior(PUT + b"\r\nvalue", answered=False),
    "sends what is no HTTP": Behavior(b"\x00\x01\r\n\r\n", until_the_end=True),
    "wants no second answer": Behavior(GET + b"Connection: close\r\n\r\n", until_the_end=True),
    "offers another protocol": Behavior(GET + b"Connection: Upgrade\r\nUpgrade: h2c\r\n\r\n"),
    "asks for what there is not": Behavior(GET.replace(b"version", b"nothing") + b"\r\n"),
    "goes without a word": Behavior(GET + b"\r\n", reset=True),
    "goes before it is answered": Behavior(GET + b"\r\n", answered=False, reset=True),
}
WATCHES = {
    "watches": Behavior(GET.replace(b"/version", b"/v2/keys/a?wait=true") + b"\r\n"),
    "watches until it is gone": Behavior(
        GET.replace(b"/version", b"/v2/keys/a?wait=true&stream=true") + b"\r\n", reset=True
    ),
}


async def use(connect: Connect, way: Behavior) -> None:
    """One connection from its beginning to its end."""
    reader, writer = await connect()
    writer.write(way.sent)
    if way.until_the_end:
        await reader.read()
    elif way.answered:
        await reader.readuntil(b"\r\n\r\n")
    if way.reset:
        no_farewell = struct.pack("ii", 1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, no_farewell)
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()


def objects() -> Counter[type]:
    return Counter(map(type, gc.get_objects()))


async def assert_no_leak(name: str, once: Callable[[], Awaitable[None]]) -> None:
    """Do something many times: in the end there are no more objects than before."""
    objects()  # fills caches of the abstract classes
    for _ in range(3):
        await once()
    await asyncio.sleep(0.01)
    gc.collect()
    gc.disable()
    try:
        before = objects()
        for _ in range(CONNECTIONS):
            await once()
        deadline_s = asyncio.get_running_loop().time() + TIMEOUT_S
        while grown := {
            kind: count for kind, count in (objects() - before).items() if count > CONNECTIONS // 2
        }:
            assert asyncio.get_running_loop().time() < deadline_s, (name, grown)
            await asyncio.sleep(0.02)
    finally:
        gc.enable()


def run(main: Callable[[], Awaitable[None]]) -> None:
    """On the server's loop: asyncio's own transports refer to themselves.

    What other tests have left is neither counted nor looked through, which would take most of the
    time.
    """

    async def started() -> None:
        await main()

    gc.collect()
    gc.freeze()
    with asyncio.Runner(debug=False, loop_factory=LOOPS["uvloop"]) as runner:
        runner.run(started())


@contextlib.asynccontextmanager
async def client_port(authority: Authority | None = None) -> AsyncIterator[Connect]:
    loop = asyncio.get_running_loop()
    port = ClientPort(FakeService(), loop)
    context = None
    if authority is not None:
        tls = Tls.load(authority.issue("server", auth=False), peer=False)
        context = tls.listener("https://x:1")
    sock = socket.create_server(("127.0.0.1", 0))
    sock.setblocking(False)
    listener = await listen(loop, port.connection, [sock], context)
    port.start()
    number = listener.sockets[0].getsockname()[1]
    trusting = None if authority is None else authority.context()
    try:
        yield lambda: asyncio.open_connection("127.0.0.1", number, ssl=trusting)
    finally:
        listener.close()
        await port.drain(1)


@pytest.mark.ci
def test_clients_of_a_member() -> None:
    async def main() -> None:
        async with client_port() as connect:
            for name, way in (BEHAVIORS | WATCHES).items():
                await assert_no_leak(name, lambda way=way: use(connect, way))

    run(main)


@pytest.mark.ci
def test_clients_of_a_member_with_tls(tmp_path: Path) -> None:
    async def main() -> None:
        async with client_port(Authority(tmp_path)) as connect:
            for name in ("says nothing", "asks once", "goes without a word", "watches"):
                await assert_no_leak(
                    name, lambda way=(BEHAVIORS | WATCHES)[name]: use(connect, way)
                )

    run(main)


@pytest.mark.ci
def test_clients_of_a_proxy(tmp_path: Path) -> None:
    async def main() -> None:
        async with MemberBehindProxy() as member, proxying(tmp_path, member) as (proxy, _):

            async def once(way: Behavior) -> None:
                await use(lambda: asyncio.open_connection(*proxy.addresses[0]), way)
                member.seen.clear()

            for name, way in (BEHAVIORS | WATCHES).items():
                if name != "asks for several things at once":  # more than the member here can take
                    await assert_no_leak(name, lambda way=way: once(way))

    run(main)


# aiohttp keeps a cycle for a malformed request, which dies young, and so is collected.
WELL_FORMED = {name: way for name, way in BEHAVIORS.items() if name != "sends what is no HTTP"}


def test_clients_of_the_discovery_service() -> None:
    async def main() -> None:
        async with World() as world:
            host, _, port = world.url.removeprefix("http://").partition(":")

            async def once(way: Behavior) -> None:
                await use(lambda: asyncio.open_connection(host, int(port)), way)

            for name, way in WELL_FORMED.items():
                await assert_no_leak(name, lambda way=way: once(way))

    run(main)


def test_callers_of_the_peer_port() -> None:
    greeting = upgrade_request(STREAM_PATH, "127.0.0.1", HELLO)
    ways = BEHAVIORS | {
        "is a member": Behavior(greeting),
        "is a member of another cluster": Behavior(
            upgrade_request(STREAM_PATH, "127.0.0.1", HELLO._replace(cluster_id=7)),
            until_the_end=True,
        ),
        "sends a snapshot": Behavior(upgrade_request(SNAPSHOT_PATH, "127.0.0.1", HELLO)),
        "sends broken frames": Behavior(greeting + b"\xff" * 64, until_the_end=True),
    }

    async def main() -> None:
        async with listening(FakeMember()) as port:

            async def once(way: Behavior) -> None:
                await use(lambda: asyncio.open_connection("127.0.0.1", port.number), way)
                port.member.callers.clear()
                port.member.warnings.clear()

            for name, way in ways.items():
                await assert_no_leak(name, lambda way=way: once(way))

    run(main)


class Caller(asyncio.StreamReaderProtocol):
    """The client's end of a connection that knows no socket."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        super().connection_made(transport)


def test_connections_within_a_program() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        port = ClientPort(FakeService(), loop)

        async def connect() -> Streams:
            reader = asyncio.StreamReader()
            client = Caller(reader)
            connect_protocols(loop, client, port.connection())
            return reader, asyncio.StreamWriter(client.transport, client, reader, loop)

        for name, way in BEHAVIORS.items():
            if not way.reset:
                await assert_no_leak(name, lambda way=way: use(connect, way))

    run(main)


def test_greetings_among_members() -> None:
    async def main() -> None:
        async def answered(data: bytes) -> None:
            reader = HandshakeParser()
            with contextlib.suppress(HandshakeError):
                reader.feed(data)

        for data in (
            b"",
            b"HTTP/1.1 1",
            b"HTTP/1.1 410 Gone\r\n\r\n",
            b"what?\r\n\r\n",
            UPGRADE_RESPONSE,
        ):
            await assert_no_leak(repr(data), lambda data=data: answered(data))

    run(main)

"""Closed connections leave no reference cycles.

A member collects only young objects (`server/lifecycle.py`), so a long-lived connection in a
reference cycle would never be freed. These tests disable the garbage collector, open and close
connections in many behaviors, and count the objects of each type.
"""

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

CONNECTIONS = 20  # per behavior; enough to distinguish a leak from a cache entry
TIMEOUT_S = 20.0
GET = b"GET /version HTTP/1.1\r\nHost: 127.0.0.1\r\n"
PUT = b"PUT /v2/keys/a HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 9\r\n"

type Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
type Connect = Callable[[], Awaitable[Streams]]


class Behavior(NamedTuple):
    """How a client uses a connection."""

    sent: bytes
    reads_response: bool = True
    reads_to_eof: bool = False  # the server closes the connection
    reset: bool = False


BEHAVIORS = {
    "sends nothing": Behavior(b"", reads_response=False),
    "sends one request": Behavior(GET + b"\r\n"),
    "pipelines requests": Behavior(3 * (GET + b"\r\n")),
    "sends partial headers": Behavior(GET, reads_response=False),
    "sends half a body": Behavior(PUT + b"\r\nvalue", reads_response=False),
    "sends invalid HTTP": Behavior(b"\x00\x01\r\n\r\n", reads_to_eof=True),
    "disables keep-alive": Behavior(GET + b"Connection: close\r\n\r\n", reads_to_eof=True),
    "offers another protocol": Behavior(GET + b"Connection: Upgrade\r\nUpgrade: h2c\r\n\r\n"),
    "requests an unknown path": Behavior(GET.replace(b"version", b"nothing") + b"\r\n"),
    "resets after the response": Behavior(GET + b"\r\n", reset=True),
    "resets before the response": Behavior(GET + b"\r\n", reads_response=False, reset=True),
}
WATCHES = {
    "watches": Behavior(GET.replace(b"/version", b"/v2/keys/a?wait=true") + b"\r\n"),
    "resets a streaming watch": Behavior(
        GET.replace(b"/version", b"/v2/keys/a?wait=true&stream=true") + b"\r\n", reset=True
    ),
}


async def use(connect: Connect, behavior: Behavior) -> None:
    """Open a connection, use it as described, and close it."""
    reader, writer = await connect()
    writer.write(behavior.sent)
    if behavior.reads_to_eof:
        await reader.read()
    elif behavior.reads_response:
        await reader.readuntil(b"\r\n\r\n")
    if behavior.reset:
        no_linger = struct.pack("ii", 1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, no_linger)
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()


def objects() -> Counter[type]:
    return Counter(map(type, gc.get_objects()))


async def assert_no_leak(name: str, once: Callable[[], Awaitable[None]]) -> None:
    """Assert that calling `once` many times does not increase the number of objects."""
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
    """Run on uvloop, like the server: asyncio's own transports contain reference cycles.

    Objects from earlier tests are frozen, because scanning them would take most of the time.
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
    client_context = None if authority is None else authority.context()
    try:
        yield lambda: asyncio.open_connection("127.0.0.1", number, ssl=client_context)
    finally:
        listener.close()
        await port.drain(1)


@pytest.mark.ci
def test_client_connections_do_not_leak() -> None:
    async def main() -> None:
        async with client_port() as connect:
            for name, behavior in (BEHAVIORS | WATCHES).items():
                await assert_no_leak(name, lambda behavior=behavior: use(connect, behavior))

    run(main)


@pytest.mark.ci
def test_tls_client_connections_do_not_leak(tmp_path: Path) -> None:
    async def main() -> None:
        async with client_port(Authority(tmp_path)) as connect:
            for name in (
                "sends nothing",
                "sends one request",
                "resets after the response",
                "watches",
            ):
                await assert_no_leak(
                    name, lambda behavior=(BEHAVIORS | WATCHES)[name]: use(connect, behavior)
                )

    run(main)


@pytest.mark.ci
def test_proxy_connections_do_not_leak(tmp_path: Path) -> None:
    async def main() -> None:
        async with MemberBehindProxy() as member, proxying(tmp_path, member) as (proxy, _):

            async def once(behavior: Behavior) -> None:
                await use(lambda: asyncio.open_connection(*proxy.addresses[0]), behavior)
                member.seen.clear()

            for name, behavior in (BEHAVIORS | WATCHES).items():
                if name != "pipelines requests":  # the fake member does not support pipelining
                    await assert_no_leak(name, lambda behavior=behavior: once(behavior))

    run(main)


# aiohttp keeps a cycle for a malformed request, which dies young, and so is collected.
WELL_FORMED = {
    name: behavior for name, behavior in BEHAVIORS.items() if name != "sends invalid HTTP"
}


@pytest.mark.ci
def test_discovery_service_connections_do_not_leak() -> None:
    async def main() -> None:
        async with World() as world:
            host, _, port = world.url.removeprefix("http://").partition(":")

            async def once(behavior: Behavior) -> None:
                await use(lambda: asyncio.open_connection(host, int(port)), behavior)

            for name, behavior in WELL_FORMED.items():
                await assert_no_leak(name, lambda behavior=behavior: once(behavior))

    run(main)


@pytest.mark.ci
def test_peer_connections_do_not_leak() -> None:
    handshake = upgrade_request(STREAM_PATH, "127.0.0.1", HELLO)
    behaviors = BEHAVIORS | {
        "is a member": Behavior(handshake),
        "is a member of another cluster": Behavior(
            upgrade_request(STREAM_PATH, "127.0.0.1", HELLO._replace(cluster_id=7)),
            reads_to_eof=True,
        ),
        "sends a snapshot": Behavior(upgrade_request(SNAPSHOT_PATH, "127.0.0.1", HELLO)),
        "sends broken frames": Behavior(handshake + b"\xff" * 64, reads_to_eof=True),
    }

    async def main() -> None:
        async with listening(FakeMember()) as port:

            async def once(behavior: Behavior) -> None:
                await use(lambda: asyncio.open_connection("127.0.0.1", port.number), behavior)
                port.member.callers.clear()
                port.member.warnings.clear()

            for name, behavior in behaviors.items():
                await assert_no_leak(name, lambda behavior=behavior: once(behavior))

    run(main)


class MemoryClientProtocol(asyncio.StreamReaderProtocol):
    """The client's end of an in-memory connection."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        super().connection_made(transport)


@pytest.mark.ci
def test_in_memory_connections_do_not_leak() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        port = ClientPort(FakeService(), loop)

        async def connect() -> Streams:
            reader = asyncio.StreamReader()
            client = MemoryClientProtocol(reader)
            connect_protocols(loop, client, port.connection())
            return reader, asyncio.StreamWriter(client.transport, client, reader, loop)

        for name, behavior in BEHAVIORS.items():
            if not behavior.reset:
                await assert_no_leak(name, lambda behavior=behavior: use(connect, behavior))

    run(main)


def test_handshake_parser_does_not_leak() -> None:
    async def main() -> None:
        async def parse(data: bytes) -> None:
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
            await assert_no_leak(repr(data), lambda data=data: parse(data))

    run(main)

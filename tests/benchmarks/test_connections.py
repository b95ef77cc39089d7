"""`ConnectionGroup`, against a stub server."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import pytest

from benchmarks.connections import ConnectionGroup

HEADERS = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
EVENT = b'{"action":"set"}\n'
type Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def watchers(port: int, count: int) -> ConnectionGroup:
    return ConnectionGroup(port, count, b"GET / HTTP/1.1\r\n\r\n", None, marker=b"}\n")


@asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[int]:
    """A server that runs until all of its connections are closed."""
    handlers: set[asyncio.Task[None] | None] = set()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        handlers.add(asyncio.current_task())
        try:
            await handler(reader, writer)
        except ConnectionError:
            pass  # the group aborts its connections
        finally:
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()

    server = await asyncio.start_server(handle, "127.0.0.1", 0)
    async with server:
        yield server.sockets[0].getsockname()[1]
        await asyncio.gather(*(task for task in handlers if task is not None))


@pytest.mark.asyncio
async def test_events_are_counted_across_chunk_boundaries() -> None:
    resume = asyncio.Event()

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(HEADERS[:20])
        await writer.drain()
        writer.write(HEADERS[20:])
        await resume.wait()
        for piece in (EVENT + EVENT[:-1], b"\n"):
            writer.write(piece)
            await writer.drain()
        await reader.read()

    async with (
        serving(respond) as port,
        watchers(port, 5) as group,
    ):
        group.expect(2)
        resume.set()
        await group.arrived()
        assert {one.events for one in group.connections} == {2}


@pytest.mark.asyncio
async def test_closed_watch_connection_raises_connection_error() -> None:
    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(HEADERS)

    async def follow(port: int) -> None:
        async with watchers(port, 1) as group:
            group.expect(1)
            await group.arrived()

    async with serving(hang_up) as port:
        with pytest.raises(ConnectionError, match="before each had"):
            await follow(port)


@pytest.mark.asyncio
async def test_rejected_watch_raises_connection_error() -> None:
    async def reject(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 502 Bad Gateway\r\n\r\n{}\n")
        await reader.read()

    async with serving(reject) as port:
        with pytest.raises(ConnectionError, match="502 Bad Gateway"):
            async with watchers(port, 3):
                pass

"""`ConnectionGroup` and `Writer`, against a stub server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import pytest

from benchmarks.connections import ConnectionGroup, Writer, watch

HEADERS = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
EVENT = b'{"action":"set"}\n'
Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[tuple[str, int]]:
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
        yield server.sockets[0].getsockname()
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
        serving(respond) as address,
        ConnectionGroup([address], 5, watch("here", "/key")) as group,
    ):
        group.expect(2)
        resume.set()
        arrivals_s = await group.arrived()
        assert len(arrivals_s) == 5
        assert arrivals_s == sorted(arrivals_s)
        assert {one.events for one in group.connections} == {2}


@pytest.mark.asyncio
async def test_closed_watch_connection_raises_connection_error() -> None:
    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(HEADERS)

    async def follow(address: tuple[str, int]) -> None:
        async with ConnectionGroup([address], 1, watch("here", "/key")) as group:
            group.expect(1)
            await group.arrived()

    async with serving(hang_up) as address:
        with pytest.raises(ConnectionError, match="before each had"):
            await follow(address)


@pytest.mark.asyncio
async def test_rejected_watch_or_write_raises_connection_error() -> None:
    async def reject(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 502 Bad Gateway\r\n\r\n{}\n")
        await reader.read()

    async with serving(reject) as address:
        with pytest.raises(ConnectionError, match="502 Bad Gateway"):
            async with ConnectionGroup([address], 3, watch("here", "/key")):
                pass
        async with Writer(*address) as writer:
            with pytest.raises(ConnectionError, match="a write was rejected"):
                await writer.change("/key")


@pytest.mark.asyncio
async def test_closed_writer_connection_raises_connection_error() -> None:
    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"value=")

    async with serving(hang_up) as address, Writer(*address) as writer:
        with pytest.raises(ConnectionError):
            await writer.change("/key")

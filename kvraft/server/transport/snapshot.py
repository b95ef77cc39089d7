"""Streams a snapshot to another member, over a dedicated connection.

The sender writes records: the InstallSnapshot frame, the chunks, and an empty record at the end.
The receiver responds with one byte once the snapshot is durable. Neither side holds more than two
chunks in memory, or blocks its event loop for longer than one chunk takes.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any
lazy from urllib.parse import SplitResult

from kvraft.core.raft.message import InstallSnapshot
from kvraft.lib import limits as shared_limits
from kvraft.lib import system
from kvraft.lib.net.addresses import server_address
from kvraft.lib.net.sockets import connect_streams
from kvraft.server.transport import limits
from kvraft.server.transport.codec import (
    Frame,
    FrameEncoder,
    FromWire,
    MalformedFrame,
    RecordDecoder,
    decode_frame,
    record_header,
)
from kvraft.server.transport.handshake import (
    SNAPSHOT_PATH,
    HandshakeError,
    Hello,
    read_upgrade_response,
    upgrade_request,
)
from kvraft.server.transport.peer import context_for, dial_timeout_s
lazy from kvraft.server.transport.tls import ContextSource

_ACK = b"\x01"
_READ_BYTES = 256 << 10
# While a snapshot is still being written, its sender polls for more chunks at this interval.
# Writing a few chunks takes about that long.
_WRITER_POLL_S = 0.005
_TIMEOUT_S = limits.SNAPSHOT_TRANSFER_TIMEOUT_MS / 1000


async def send_snapshot(
    target: SplitResult,
    hello: Hello,
    message: Frame,
    chunks: AsyncIterator[bytes],
    encoder: FrameEncoder,
    source: ContextSource | None = None,
    election_ms: int = 0,
) -> None:
    """Transfer a snapshot. Raises OSError, TimeoutError or HandshakeError if it failed."""
    url = target.geturl()
    address = server_address(url)
    limit_s = dial_timeout_s(election_ms)
    reader, writer = await connect_streams(address, limit_s, context_for(url, source))
    try:
        # The member gets no entries until the transfer ends. If its machine restarts while we wait
        # for the acknowledgment, only a probe shows that. A slow receiver's kernel still replies.
        if (sock := writer.get_extra_info("socket")) is not None:
            probe_s = limits.PEER_KEEPALIVE_S
            system.enable_keepalive(sock, probe_s, limits.PEER_USER_TIMEOUT_MS // 1000 // probe_s)
        writer.write(upgrade_request(SNAPSHOT_PATH, address.header, hello))
        async with asyncio.timeout(_TIMEOUT_S):
            await read_upgrade_response(reader)
        writer.write(encoder.encode([message]))
        async for chunk in chunks:
            if chunk:  # an empty record marks the end
                _require_open(writer)
                writer.write(record_header(chunk) + chunk)
                async with asyncio.timeout(_TIMEOUT_S):
                    await writer.drain()
        _require_open(writer)
        writer.write(record_header(b""))
        async with asyncio.timeout(_TIMEOUT_S):
            response = await reader.read(1)
        if response != _ACK:
            raise HandshakeError("the member rejected the snapshot")
    finally:
        writer.close()


def _require_open(writer: asyncio.StreamWriter) -> None:
    """Raise ConnectionError if the receiver is gone; uvloop's transports raise another type."""
    if writer.is_closing():
        raise ConnectionError("the connection was lost")


async def read_records(reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    """Yield the sender's records: the frame, then all chunks.

    Raises MalformedFrame, TimeoutError, or ConnectionError if the stream is truncated.
    """
    decoder = RecordDecoder(shared_limits.MAX_SNAPSHOT_CHUNK_BYTES)
    while True:
        async with asyncio.timeout(_TIMEOUT_S):
            data = await reader.read(_READ_BYTES)
        if not data:
            raise ConnectionError("the snapshot transfer was interrupted")
        for body in decoder.feed(data):
            if not body:
                return
            yield body


async def read_snapshot_parts(
    reader: asyncio.StreamReader, member_id: int, from_wire: FromWire
) -> AsyncIterator[InstallSnapshot | bytes]:
    """Yield the message and the chunks of a snapshot for this member. Raises as `read_records`."""
    stream = read_records(reader)
    message = decode_frame(await anext(stream, b""), from_wire)
    if type(message) is not InstallSnapshot or message.to != member_id:
        raise MalformedFrame("the stream is not a snapshot for this member")
    yield message
    async for chunk in stream:
        yield chunk


async def read_chunks(
    run: Callable[[Callable[[], Any]], Awaitable[Any]], chunks: Iterator[bytes]
) -> AsyncIterator[bytes]:
    """Yield the chunks of a stored snapshot; `run` reads each while the previous one is sent."""
    while (chunk := await run(lambda: next(chunks, None))) is not None:
        if chunk:
            yield chunk
        else:
            await asyncio.sleep(_WRITER_POLL_S)


async def acknowledge_snapshot(writer: asyncio.StreamWriter) -> None:
    """Acknowledge the snapshot to the sender."""
    writer.write(_ACK)
    async with asyncio.timeout(_TIMEOUT_S):
        await writer.drain()

"""Snapshot transfer: a snapshot arrives intact, or the transfer fails."""

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from urllib.parse import urlsplit

import pytest

from kvraft.core.raft.entry import Membership, SnapshotMeta
from kvraft.core.raft.message import InstallSnapshot
from kvraft.lib import limits
from kvraft.server.runtime.frames import frame_from_wire
from kvraft.server.transport import snapshot
from kvraft.server.transport.codec import MalformedFrame, decode_frame
from kvraft.server.transport.handshake import SNAPSHOT_PATH, HandshakeError, Hello
from kvraft.server.transport.snapshot import read_records, send_snapshot
from tests.server.transport.members import (
    HELLO,
    PEER,
    SELF,
    FakeMember,
    Port,
    as_record,
    calling,
    encode,
    encoder,
    listening,
    stream,
)
from tests.support.loops import until
from tests.support.sockets import closed_url

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(20)]

TCP_USER_TIMEOUT = 18  # some builds of Python lack the name
MESSAGE = InstallSnapshot(SELF, PEER, 7, SnapshotMeta(100, 6, Membership((1, 2), ())))


async def send(port: Port, chunks: AsyncIterator[bytes], hello: Hello = HELLO) -> None:
    await send_snapshot(urlsplit(port.url), hello, MESSAGE, chunks, encoder())


def member_with_receiver(receive: Callable[..., Awaitable[object]]) -> FakeMember:
    """A member whose `receive_snapshot` is `receive`."""
    member = FakeMember()
    member.receive_snapshot = receive
    return member


async def test_chunks_arrive_unchanged(port: Port) -> None:
    chunks = [b"a", bytes(1 << 20), b"z" * 300_000]
    await send(port, stream(b"", *chunks, b""))
    first, *received, last = port.member.snapshot
    assert first is not None
    assert decode_frame(first, frame_from_wire) == MESSAGE
    assert received == chunks, "empty chunks are not sent"
    assert last is None


async def test_stalled_receiver_applies_backpressure() -> None:
    """The receiver reads nothing: the sender stops reading chunks."""
    chunks_read = 0

    async def endless() -> AsyncIterator[bytes]:
        nonlocal chunks_read
        while True:
            chunks_read += 1
            yield bytes(1 << 20)

    async with listening(member_with_receiver(lambda *_: asyncio.sleep(0.2))) as port:
        with pytest.raises((OSError, HandshakeError)):
            await send(port, endless())
    assert chunks_read < 64


@pytest.mark.parametrize("hello", [HELLO._replace(cluster_id=1), HELLO._replace(to=5)])
async def test_wrong_cluster_or_recipient_is_rejected(port: Port, hello: Hello) -> None:
    with pytest.raises(HandshakeError, match="412"):
        await send(port, stream(b"a"), hello)
    assert port.member.snapshot == []


async def test_sending_to_a_closed_port_raises_os_error() -> None:
    url = closed_url()
    with pytest.raises(OSError, match=r"[Cc]onnect"):
        await send_snapshot(urlsplit(url), HELLO, MESSAGE, stream(), encoder())


async def test_missing_acknowledgment_fails_the_transfer() -> None:
    """The receiver returns without acknowledging, as it does when its disk is full."""
    async with listening(member_with_receiver(lambda *_: asyncio.sleep(0))) as port:
        with pytest.raises((HandshakeError, ConnectionError)):
            await send(port, stream(b"a"))


async def test_killed_receiver_raises_connection_error() -> None:
    """The sender must get an error that it handles, on any event loop."""

    async def be_killed(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.abort()

    async def endless() -> AsyncIterator[bytes]:
        while True:
            yield b"a"
            await asyncio.sleep(0.01)

    async with listening(member_with_receiver(be_killed)) as port:
        with pytest.raises(ConnectionError):
            await send(port, endless())


async def test_transfer_to_an_unresponsive_receiver_times_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshot, "_TIMEOUT_S", 0.02)
    released = asyncio.Event()

    async with listening(member_with_receiver(lambda *_: released.wait())) as port:
        with pytest.raises(TimeoutError):
            await send(port, stream(b"a"))
        released.set()


@pytest.mark.linux
async def test_sender_probes_an_idle_connection_but_lets_a_slow_receiver_stall(
    port: Port, monkeypatch: pytest.MonkeyPatch
) -> None:
    writers, options = [], []
    connect_streams = snapshot.connect_streams

    async def connect(*arguments):
        reader, writer = await connect_streams(*arguments)
        writers.append(writer)
        return reader, writer

    async def chunks() -> AsyncIterator[bytes]:
        sock = writers[0].get_extra_info("socket")
        options.append(sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))
        for name in (socket.TCP_KEEPIDLE, TCP_USER_TIMEOUT):
            options.append(sock.getsockopt(socket.IPPROTO_TCP, name))
        yield b"a"

    monkeypatch.setattr(snapshot, "connect_streams", connect)
    await send(port, chunks())
    assert options == [1, 1, 0]


async def test_truncated_snapshot_raises_connection_error(port: Port) -> None:
    async with calling(port) as caller:
        await caller.upgrade(SNAPSHOT_PATH)
        caller.send(encode(MESSAGE) + as_record(b"abc")[:-1])
    await port.member.arrived.wait()
    assert len(port.member.snapshot) == 1
    assert isinstance(port.member.snapshot_error, ConnectionError)


@pytest.mark.parametrize("bad", [bytes(12), b"GET / HTTP/1.1\r\n\r\n", as_record(b"a")[:-1] + b"b"])
async def test_invalid_record_raises_malformed_frame(port: Port, bad: bytes) -> None:
    async with calling(port) as caller:
        await caller.upgrade(SNAPSHOT_PATH)
        caller.send(encode(MESSAGE) + as_record(b"a") + bad)
        await port.member.arrived.wait()
        assert await caller.rest() == b"", "no confirmation"
    assert isinstance(port.member.snapshot_error, MalformedFrame)
    assert None not in port.member.snapshot


async def test_oversized_chunk_raises_malformed_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_SNAPSHOT_CHUNK_BYTES", 1 << 20)
    with pytest.raises(MalformedFrame):
        await received(as_record(bytes(2 << 20))[:100])


async def test_bytes_after_the_end_marker_are_ignored() -> None:
    assert await received(as_record(b"a") + as_record(b"") + as_record(b"b")) == [b"a"]


@pytest.mark.parametrize("seed", range(20))
async def test_flipped_bit_is_detected(seed: int) -> None:
    """The bit may be in the frame, a chunk, a length, a checksum or the end marker."""
    rng = random.Random(seed)
    parts = [rng.randbytes(50), rng.randbytes(300)]
    whole = encode(MESSAGE) + b"".join(map(as_record, [*parts, b""]))
    assert (await received(whole))[1:] == parts
    for _ in range(50):
        corrupted = bytearray(whole)
        corrupted[rng.randrange(len(whole))] ^= 1 << rng.randrange(8)
        with pytest.raises((MalformedFrame, ConnectionError)):
            await received(bytes(corrupted))


async def received(data: bytes) -> list[bytes]:
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    reader.feed_eof()
    return [piece async for piece in read_records(reader)]


async def test_two_snapshots_at_once_do_not_mix(port: Port) -> None:
    await asyncio.gather(*(send(port, stream(*[b"%d" % n] * 10)) for n in range(3)))
    await until(lambda: port.member.snapshot.count(None) == 3)
    assert sorted(piece for piece in port.member.snapshot if piece in (b"0", b"1", b"2")) == sorted(
        [b"0", b"1", b"2"] * 10
    )

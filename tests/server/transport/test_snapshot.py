"""A snapshot on its way: whole, or refused."""

from __future__ import annotations

import asyncio
import random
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
    calling,
    encode,
    encoder,
    listening,
    sealed,
    stream,
)
from tests.support.loops import until

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(20)]

MESSAGE = InstallSnapshot(SELF, PEER, 7, SnapshotMeta(100, 6, Membership((1, 2), ())))


async def send(port: Port, chunks: AsyncIterator[bytes], hello: Hello = HELLO) -> None:
    await send_snapshot(urlsplit(port.url), hello, MESSAGE, chunks, encoder())


def taking(receive: Callable[..., Awaitable[object]]) -> FakeMember:
    """A member that does this with a snapshot."""
    member = FakeMember()
    member.receive_snapshot = receive
    return member


async def test_all_chunks_arrive_as_they_were(port: Port) -> None:
    chunks = [b"a", bytes(1 << 20), b"z" * 300_000]
    await send(port, stream(b"", *chunks, b""))
    first, *received, last = port.member.snapshot
    assert first is not None
    assert decode_frame(first, frame_from_wire) == MESSAGE
    assert received == chunks, "an empty one carries nothing, and is not sent"
    assert last is None


async def test_the_sender_holds_no_more_than_the_connection_takes() -> None:
    """The receiver reads nothing: the sender stops asking for chunks."""
    chunks_read = 0

    async def endless() -> AsyncIterator[bytes]:
        nonlocal chunks_read
        while True:
            chunks_read += 1
            yield bytes(1 << 20)

    async with listening(taking(lambda *_: asyncio.sleep(0.2))) as port:
        with pytest.raises((OSError, HandshakeError)):
            await send(port, endless())
    assert chunks_read < 64


@pytest.mark.parametrize("hello", [HELLO._replace(cluster_id=1), HELLO._replace(to=5)])
async def test_a_stranger_is_refused(port: Port, hello: Hello) -> None:
    with pytest.raises(HandshakeError, match="412"):
        await send(port, stream(b"a"), hello)
    assert port.member.snapshot == []


async def test_a_member_that_does_not_listen() -> None:
    async with listening(FakeMember()) as port:
        url = port.url
    with pytest.raises(OSError, match=r"[Cc]onnect"):
        await send_snapshot(urlsplit(url), HELLO, MESSAGE, stream(), encoder())


async def test_a_receiver_that_cannot_take_it_shows() -> None:
    """It returns without a confirmation, as for a full disk."""
    async with listening(taking(lambda *_: asyncio.sleep(0))) as port:
        with pytest.raises((HandshakeError, ConnectionError)):
            await send(port, stream(b"a"))


async def test_a_receiver_that_is_killed_meanwhile_shows() -> None:
    """As an error that the sender expects, with the transports of any loop."""

    async def be_killed(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.abort()

    async def endless() -> AsyncIterator[bytes]:
        while True:
            yield b"a"
            await asyncio.sleep(0.01)

    async with listening(taking(be_killed)) as port:
        with pytest.raises(ConnectionError):
            await send(port, endless())


async def test_a_silent_receiver_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "_TIMEOUT_S", 0.02)
    released = asyncio.Event()

    async with listening(taking(lambda *_: released.wait())) as port:
        with pytest.raises(TimeoutError):
            await send(port, stream(b"a"))
        released.set()


async def test_a_snapshot_that_breaks_off_is_no_snapshot(port: Port) -> None:
    async with calling(port) as caller:
        await caller.upgrade(SNAPSHOT_PATH)
        caller.send(encode(MESSAGE) + sealed(b"abc")[:-1])
    await port.member.arrived.wait()
    assert len(port.member.snapshot) == 1
    assert isinstance(port.member.snapshot_error, ConnectionError)


@pytest.mark.parametrize("bad", [bytes(12), b"GET / HTTP/1.1\r\n\r\n", sealed(b"a")[:-1] + b"b"])
async def test_other_bytes_are_malformed(port: Port, bad: bytes) -> None:
    async with calling(port) as caller:
        await caller.upgrade(SNAPSHOT_PATH)
        caller.send(encode(MESSAGE) + sealed(b"a") + bad)
        await port.member.arrived.wait()
        assert await caller.rest() == b"", "no confirmation"
    assert isinstance(port.member.snapshot_error, MalformedFrame)
    assert None not in port.member.snapshot


async def test_a_chunk_beyond_the_bound_is_malformed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_SNAPSHOT_CHUNK_BYTES", 1 << 20)
    with pytest.raises(MalformedFrame):
        await received(sealed(bytes(2 << 20))[:100])


async def test_bytes_behind_the_end_are_not_read() -> None:
    assert await received(sealed(b"a") + sealed(b"") + sealed(b"b")) == [b"a"]


@pytest.mark.parametrize("seed", range(20))
async def test_a_flipped_bit_is_never_taken_for_a_snapshot(seed: int) -> None:
    """Wherever it is: in the frame, in a chunk, in a length, in a sum, in the end."""
    rng = random.Random(seed)
    parts = [rng.randbytes(50), rng.randbytes(300)]
    whole = encode(MESSAGE) + b"".join(map(sealed, [*parts, b""]))
    assert (await received(whole))[1:] == parts
    for _ in range(50):
        damaged = bytearray(whole)
        damaged[rng.randrange(len(whole))] ^= 1 << rng.randrange(8)
        with pytest.raises((MalformedFrame, ConnectionError)):
            await received(bytes(damaged))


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

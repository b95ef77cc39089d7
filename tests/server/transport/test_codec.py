"""Frames as bytes: what we write we read, and nothing else gets through."""

from __future__ import annotations

import random
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.raft.entry import Entry, Membership, SnapshotMeta
from kvraft.core.raft.message import Append, AppendReply, Heartbeat, InstallSnapshot, Vote
from kvraft.core.replica.forwarder import Forward, ForwardReply, ForwardVerdict
from kvraft.lib import limits
from kvraft.server.runtime.frames import FRAME_NUMBERS, frame_from_wire
from kvraft.server.transport.codec import FrameDecoder, MalformedFrame
from tests.server.transport.members import encode, sealed

APPEND = Append(2, 1, 7, 10, 6, 9, [Entry(7, 11, 0, b"x" * 100), Entry(7, 12, 1, b"y")], 5)
FRAMES: list[Any] = [
    Vote(2, 1, 8, 10, 7, False, 9, 7),
    APPEND,
    AppendReply(1, 2, 7, 12, True, 0, 0),
    Heartbeat(2, 1, 7, 12, 3, 9),
    InstallSnapshot(2, 1, 7, SnapshotMeta(5, 3, Membership((1, 2), (3,)))),
    Forward(1, 2, 7, 1 << 40, 1, True, (b"a", b"b")),
    ForwardReply(2, 1, 7, 1 << 40, 1, ForwardVerdict.REJECTED),
]


def decode(data: bytes, decoder: FrameDecoder | None = None) -> list[Any]:
    return list((decoder or FrameDecoder(frame_from_wire)).feed(data))


def plain(frame: Any) -> Any:
    """Sequences compare as tuples, whichever they were."""
    return tuple(map(plain, frame)) if isinstance(frame, list | tuple) else frame


@pytest.mark.parametrize("frame", FRAMES, ids=lambda frame: type(frame).__name__)
def test_a_frame_comes_back_as_it_was(frame: Any) -> None:
    [found] = decode(encode(frame))
    assert type(found) is type(frame)
    assert plain(found) == plain(frame)


@given(st.integers(0, 2**32))
def test_the_cut_of_the_stream_does_not_matter(seed: int) -> None:
    rng = random.Random(seed)
    frames = rng.choices(FRAMES, k=10)
    data = encode(*frames)
    decoder = FrameDecoder(frame_from_wire)
    found = []
    while data:
        size = rng.randint(1, 200)
        found += decode(data[:size], decoder)
        data = data[size:]
    assert [plain(frame) for frame in found] == [plain(frame) for frame in frames]


def test_frames_in_front_of_a_bad_one_are_not_lost() -> None:
    decoder = FrameDecoder(frame_from_wire).feed(encode(FRAMES[0]) + bytes(12))
    assert next(decoder) == FRAMES[0]
    with pytest.raises(MalformedFrame):
        next(decoder)


@pytest.mark.parametrize(
    "value",
    [
        1,
        None,
        b"bytes",
        "text",
        [],
        {},
        ["0", 1, 2],
        [True, 2, 1, 7],
        [None],
        [9999, 2, 1, 7],
        [-1, 2, 1, 7],
        [1.5, 2, 1],
        [[1], 2, 1],
        [FRAME_NUMBERS[Heartbeat], 2, 1, 7, 12],
        [FRAME_NUMBERS[Heartbeat], 2, 1, 7, 12, 3, 9, 4],
        [FRAME_NUMBERS[Heartbeat], 2, 1, 7, 12, -3],
        [FRAME_NUMBERS[Heartbeat], 2, 1, 7, 12, b"3"],
        [FRAME_NUMBERS[Heartbeat], 2, 1, 7, 12, True],
        [FRAME_NUMBERS[Append], 2, 1, 7, 10, 6, 9, [[7, 11, 0]], 5],
        [FRAME_NUMBERS[Append], 2, 1, 7, 10, 6, 9, [[7, 13, 0, b""]], 5],
        [FRAME_NUMBERS[Append], 2, 1, 7, 10, 6, 9, [[7, 11, 0, "text"]], 5],
        [FRAME_NUMBERS[Append], 2, 1, 7, 10, 6, 9, 17, 5],
        [FRAME_NUMBERS[InstallSnapshot], 2, 1, 7, [5, 3]],
        [FRAME_NUMBERS[Forward], 1, 2, 7, 1, 1, 1, [b"a"]],
        [FRAME_NUMBERS[Forward], 1, 2, 7, 1, 1, True, [b""]],
        [FRAME_NUMBERS[Forward], 1, 2, 7, 1, 1, True, [1]],
        [FRAME_NUMBERS[Forward], 1, 2, 7, 1, 1, True, b"a"],
        [FRAME_NUMBERS[Forward], 1, 2, 7, -1, 1, True, [b"a"]],
        [FRAME_NUMBERS[Forward], 1, 2, 7, 1, 1, True],
        [FRAME_NUMBERS[ForwardReply], 2, 1, 7, 1, 1, 17],
        [FRAME_NUMBERS[ForwardReply], 2, 1, 7, 1, 1, True],
        [FRAME_NUMBERS[ForwardReply], 2, 1, 7, 1, 1],
        msgpack.ExtType(1, b"x"),
    ],
    ids=repr,
)
def test_other_values_are_refused(value: Any) -> None:
    with pytest.raises(MalformedFrame):
        decode(sealed(msgpack.packb(value)))


@pytest.mark.parametrize(
    "body", [b"\x91" * 100_000, b"\x92\x01\xdd" + b"\xff" * 4], ids=["too deep", "too long"]
)
def test_oversized_arrays_are_refused_at_once(body: bytes) -> None:
    with pytest.raises(MalformedFrame):
        decode(sealed(body))


def test_a_frame_that_is_too_long_is_refused_at_its_head() -> None:
    with pytest.raises(MalformedFrame, match="exceeds the limit"):
        decode(sealed(bytes(limits.MAX_FRAME_BYTES + 1))[:12])


def test_a_frame_of_the_allowed_length_is_waited_for() -> None:
    assert decode(sealed(bytes(limits.MAX_FRAME_BYTES))[:-1]) == []


@given(st.binary(max_size=300), st.booleans())
def test_any_bytes_are_frames_or_refused_and_nothing_else(data: bytes, seal: bool) -> None:
    try:
        assert all(type(frame) in FRAME_NUMBERS for frame in decode(sealed(data) if seal else data))
    except MalformedFrame:
        pass


def test_no_flipped_bit_gets_through() -> None:
    """Wherever it is, the frame is refused, without waiting for what follows."""
    good = encode(APPEND)
    for bit in range(8 * len(good)):
        damaged = bytearray(good)
        damaged[bit // 8] ^= 1 << bit % 8
        with pytest.raises(MalformedFrame):
            decode(bytes(damaged))

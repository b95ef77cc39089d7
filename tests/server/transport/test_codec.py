"""Encoding and decoding of peer frames, and rejection of malformed input."""

import random
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.raft.entry import Entry, Membership, SnapshotMeta
from kvraft.core.raft.message import (
    Append,
    AppendReply,
    Heartbeat,
    InstallSnapshot,
    PreVoteReply,
    Vote,
    VoteReply,
)
from kvraft.core.replica.forwarder import Forward, ForwardReply, ForwardVerdict
from kvraft.core.replica.renewals import LeaseReply, LeaseRequest
from kvraft.lib import limits
from kvraft.server.runtime.frames import FRAME_NUMBERS, frame_from_wire
from kvraft.server.transport.codec import FrameDecoder, MalformedFrame
from tests.server.transport.members import as_record, encode

APPEND = Append(2, 1, 7, 10, 6, 9, [Entry(7, 11, 0, b"x" * 100), Entry(7, 12, 1, b"y")], 5)
FRAMES: list[Any] = [
    Vote(2, 1, 8, 10, 7, False, 9, 7),
    APPEND,
    AppendReply(1, 2, 7, 12, True, 0, 0),
    Heartbeat(2, 1, 7, 12, 3, 9),
    InstallSnapshot(2, 1, 7, SnapshotMeta(5, 3, Membership((1, 2), (3,)))),
    Forward(1, 2, 7, 1 << 40, 1, True, (b"a", b"b")),
    ForwardReply(2, 1, 7, 1 << 40, 1, ForwardVerdict.REJECTED),
    LeaseRequest(1, 2, 1 << 63, (-(1 << 63), 0, 7), False, "zoë".encode(), -1),
    LeaseReply(2, 1, 1 << 63, (0, 60), 7, b"etcdserver: permission denied"),
]


def decode(data: bytes, decoder: FrameDecoder | None = None) -> list[Any]:
    return list((decoder or FrameDecoder(frame_from_wire)).feed(data))


def plain(frame: Any) -> Any:
    """Convert nested lists to tuples, for comparison."""
    return tuple(map(plain, frame)) if isinstance(frame, list | tuple) else frame


@pytest.mark.parametrize("frame", FRAMES, ids=lambda frame: type(frame).__name__)
def test_frame_round_trips(frame: Any) -> None:
    [found] = decode(encode(frame))
    assert type(found) is type(frame)
    assert plain(found) == plain(frame)


@given(st.integers(0, 2**32))
def test_decoding_does_not_depend_on_chunk_boundaries(seed: int) -> None:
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
        [FRAME_NUMBERS[LeaseRequest], 1, 2, 7, [], False, b"", 0],
        [FRAME_NUMBERS[LeaseRequest], 1, 2, 7, [1 << 63], False, b"", 0],
        [FRAME_NUMBERS[LeaseRequest], 1, 2, 7, [1], 0, b"", 0],
        [FRAME_NUMBERS[LeaseRequest], 1, 2, 7, [1], False, b"\xff", 0],
        [FRAME_NUMBERS[LeaseRequest], 1, 2, 7, [1], False, b"", None],
        [FRAME_NUMBERS[LeaseReply], 2, 1, 7, b"", 0, b""],
        [FRAME_NUMBERS[LeaseReply], 2, 1, 7, [], 99, b""],
        msgpack.ExtType(1, b"x"),
    ],
    ids=repr,
)
def test_invalid_frame_values_are_rejected(value: Any) -> None:
    with pytest.raises(MalformedFrame):
        decode(as_record(msgpack.packb(value)))


@pytest.mark.parametrize(
    "body", [b"\x91" * 100_000, b"\x92\x01\xdd" + b"\xff" * 4], ids=["too deep", "too long"]
)
def test_oversized_arrays_are_rejected(body: bytes) -> None:
    with pytest.raises(MalformedFrame):
        decode(as_record(body))


def test_oversized_frame_is_rejected_from_its_header() -> None:
    with pytest.raises(MalformedFrame, match="exceeds the limit"):
        decode(as_record(bytes(limits.MAX_FRAME_BYTES + 1))[:12])


def test_decoder_waits_for_the_rest_of_a_maximum_size_frame() -> None:
    assert decode(as_record(bytes(limits.MAX_FRAME_BYTES))[:-1]) == []


@given(st.binary(max_size=300), st.booleans())
def test_arbitrary_bytes_raise_only_malformed_frame(data: bytes, with_header: bool) -> None:
    try:
        assert all(
            type(frame) in FRAME_NUMBERS
            for frame in decode(as_record(data) if with_header else data)
        )
    except MalformedFrame:
        pass


def test_every_flipped_bit_is_detected() -> None:
    """The decoder rejects the frame without waiting for more bytes."""
    good = encode(APPEND)
    for bit in range(8 * len(good)):
        corrupted = bytearray(good)
        corrupted[bit // 8] ^= 1 << bit % 8
        with pytest.raises(MalformedFrame):
            decode(bytes(corrupted))


@pytest.mark.parametrize("kind", [PreVoteReply, VoteReply])
def test_a_reply_to_a_candidate_must_carry_the_voters_estimate(kind):
    frame = kind(2, 1, 7, True, 5, 6, 0, 99)
    assert decode(encode(frame)) == [frame]
    with pytest.raises(MalformedFrame):
        frame_from_wire(FRAME_NUMBERS[kind], frame[:-1])

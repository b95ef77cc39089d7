"""Each rule has its effect on frames, and other frames arrive unchanged."""

import random
from collections import Counter
from typing import Any

import pytest

from jepsen_like.cluster.link_faults import NOTHING, Due, FaultyLink, Rule, no_frame, too_long
from kvraft.core.raft.message import Heartbeat
from kvraft.server.runtime.frames import FRAME_NUMBERS, frame_from_wire
from kvraft.server.transport.codec import FrameDecoder, FrameEncoder, MalformedFrame
from tests.server.transport.members import as_record

FRAMES = [Heartbeat(2, 1, 7, commit, commit, commit) for commit in range(1, 401)]


def encoded(*frames: Any) -> bytes:
    return FrameEncoder(FRAME_NUMBERS).encode(frames)


def decoded(data: bytes) -> list[Any]:
    return list(FrameDecoder(frame_from_wire).feed(data))


class Link:
    """A faulty link with its output and a fake clock."""

    def __init__(self, seed: int = 1, *, snapshot: bool = False) -> None:
        self.counts: Counter[str] = Counter()
        self.faulty_link = FaultyLink(random.Random(seed), self.counts, snapshot=snapshot)
        self.now_s = 100.0
        self.out = b""
        self.broken = False

    def send(self, rule: Rule, frames: list[Heartbeat] = FRAMES) -> None:
        for frame in frames:
            self.faulty_link.take(encoded(frame), rule, self.now_s)

    def wait(self, seconds: float = 1000.0) -> list[Any]:
        """The frames that arrive within `seconds`; also notes if the connection breaks."""
        self.now_s += seconds
        due: Due = self.faulty_link.due(self.now_s)
        self.broken |= due.breaks
        return decoded(due.data)


@pytest.mark.parametrize("seed", range(5))
def test_frames_arrive_intact_however_the_stream_is_split(seed: int) -> None:
    link, rng = Link(), random.Random(seed)
    rest = encoded(*FRAMES)
    while rest:
        size = rng.randint(1, 100)
        link.faulty_link.take(rest[:size], NOTHING, link.now_s)
        rest = rest[size:]
    assert link.wait(0) == FRAMES
    assert link.faulty_link.held_bytes == 0
    assert not link.counts


def test_loss_drops_whole_frames_and_keeps_the_order() -> None:
    link = Link()
    link.send(Rule(loss=0.3))
    left = link.wait()
    assert len(left) + link.counts["loss"] == len(FRAMES)
    assert 60 < link.counts["loss"] < 180
    assert left == [frame for frame in FRAMES if frame in left]


def test_replayed_frames_were_sent_before_and_may_come_late() -> None:
    link = Link()
    link.send(Rule(replay=0.5))
    arrived = link.wait()
    assert len(arrived) == len(FRAMES) + link.counts["replay"]
    assert set(arrived) == set(FRAMES)
    assert 120 < link.counts["replay"] < 280


def test_reorder_changes_the_order_and_loses_no_frame() -> None:
    link = Link()
    link.send(Rule(reorder=0.2))
    arrived = link.wait()
    assert arrived != FRAMES
    assert sorted(arrived) == FRAMES


def test_delay_keeps_the_order_and_stays_within_its_jitter() -> None:
    link = Link()
    link.send(Rule(delay_ms=75, jitter_ms=50))
    assert link.wait(0.0249) == []
    some = link.wait(0.02)
    assert some == FRAMES[: len(some)]
    assert some + link.wait(0.0802) == FRAMES


def test_clogged_link_releases_all_frames_when_healed() -> None:
    link = Link()
    link.send(Rule(clogged=True, loss=0.0))
    assert link.wait() == []
    assert link.faulty_link.held_bytes == len(encoded(*FRAMES))
    assert link.faulty_link.next_s() is None
    link.faulty_link.changed(Rule(clogged=True), link.now_s)
    assert link.wait() == []
    link.faulty_link.changed(NOTHING, link.now_s)
    assert link.wait(0) == FRAMES
    assert link.faulty_link.held_bytes == 0


def test_healing_delivers_delayed_frames_immediately_and_in_order() -> None:
    link = Link()
    link.send(Rule(delay_ms=5000, jitter_ms=500), FRAMES[:200])
    link.faulty_link.changed(NOTHING, link.now_s)
    link.send(NOTHING, FRAMES[200:])
    assert link.wait(0) == FRAMES


def test_close_is_delivered_after_all_frames() -> None:
    link = Link()
    link.send(Rule(delay_ms=1000))
    link.faulty_link.end(link.now_s)
    link.faulty_link.end(link.now_s)
    assert link.wait(0.999) == []
    assert not link.broken
    assert link.wait(0.002) == FRAMES
    assert link.broken


def test_truncated_frame_closes_the_connection_and_is_not_delivered() -> None:
    link = Link()
    link.send(Rule(truncate=0.01))
    arrived = link.wait()
    assert link.broken
    assert link.counts["truncate"] == 1
    assert arrived == FRAMES[: len(arrived)]
    assert len(arrived) < len(FRAMES)


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.parametrize("make", [no_frame, too_long])
def test_garbage_raises_malformed_frame_before_later_frames(seed: int, make: Any) -> None:
    decoder = FrameDecoder(frame_from_wire)
    assert list(decoder.feed(encoded(FRAMES[0]))) == FRAMES[:1]
    frames = decoder.feed(make(random.Random(seed)) + encoded(FRAMES[1]))
    with pytest.raises(MalformedFrame):
        next(frames)


@pytest.mark.parametrize("rule", [Rule(flip=1.0), Rule(garbage=1.0), Rule(oversize=1.0)])
def test_corruption_replaces_a_frame_with_a_malformed_one(rule: Rule) -> None:
    link = Link()
    link.send(rule, FRAMES[:1])
    with pytest.raises(MalformedFrame):
        link.wait()
    assert link.counts.total() == 1


def test_a_silent_link_drops_frames_and_records_that() -> None:
    link = Link()
    link.send(NOTHING, FRAMES[:10])
    assert not link.faulty_link.swallowed
    link.send(Rule(silent=True), FRAMES[10:])
    assert link.faulty_link.swallowed
    assert link.wait() == FRAMES[:10]
    assert not link.broken


PIECES = [encoded(FRAMES[0]), as_record(bytes(100)), as_record(b"")]


def test_frame_faults_only_delay_a_snapshot() -> None:
    link = Link(snapshot=True)
    for piece in PIECES:
        rule = Rule(loss=1, replay=1, reorder=1, garbage=1, truncate=1, delay_ms=10)
        link.faulty_link.take(piece, rule, link.now_s)
    assert link.faulty_link.due(link.now_s) == Due(b"", breaks=False)
    assert link.faulty_link.due(link.now_s + 1) == Due(b"".join(PIECES), breaks=False)


def test_a_stalled_snapshot_delivers_its_first_chunk_and_stays_open() -> None:
    link = Link(snapshot=True)
    for piece in PIECES:
        link.faulty_link.take(piece, Rule(snapshot_stall=True), link.now_s)
    assert link.faulty_link.stalled
    assert link.faulty_link.due(link.now_s + 1000) == Due(b"".join(PIECES[:2]), breaks=False)


@pytest.mark.parametrize("seed", range(10))
def test_snapshot_cut_truncates_the_transfer_and_breaks_the_link(seed: int) -> None:
    link = Link(seed, snapshot=True)
    for piece in PIECES:
        link.faulty_link.take(piece, Rule(snapshot_cut=1.0), link.now_s)
    due = link.faulty_link.due(link.now_s)
    assert due.breaks
    assert b"".join(PIECES).startswith(due.data)
    assert len(due.data) < len(b"".join(PIECES))


@pytest.mark.parametrize("seed", range(10))
def test_a_bit_of_a_snapshot_can_be_flipped(seed: int) -> None:
    link = Link(seed, snapshot=True)
    for piece in PIECES:
        link.faulty_link.take(piece, Rule(snapshot_flip=1.0), link.now_s)
    arrived, whole = link.faulty_link.due(link.now_s).data, b"".join(PIECES)
    different = [a ^ b for a, b in zip(arrived, whole, strict=True) if a != b]
    assert len(different) == 1
    assert different[0].bit_count() == 1

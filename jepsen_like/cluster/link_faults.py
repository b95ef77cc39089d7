"""Applies faults to the frames of one connection; no sockets here.

**Loss.** TCP loses nothing within a stream: it delivers or breaks. But a member drops whole frames
when a peer is disconnected or too far behind, and a broken connection loses the frames in flight.
Frames are self-contained and not counted. So loss here removes whole frames from a stream that
stays up, as in the simulator. That is harsher than a real network, because the sender does not
notice. The same holds for duplicated and reordered frames, which in reality need two connections of
one sender. Snapshot data is exempt: a transfer arrives intact, late, or breaks.

**Corruption.** One flipped bit anywhere in a frame, or bytes that are not a frame, with or without
a valid header. Each must close the connection, and none of it may be acted on.

Invariant: frames that no rule touches arrive once, whole and in order.
"""

import heapq
import random
from collections import Counter, deque
from typing import Final, NamedTuple

from kvraft.lib import limits
from kvraft.server.transport.codec import RecordDecoder, record_header

_REPLAYED_FRAMES: Final = 64  # how far back a repeated frame may come from
_REPLAYED_BYTES: Final = 1 << 20
_OVERTAKEN_S: Final = (0.0, 0.2)  # how much longer an overtaken or repeated frame takes
_PARTS_BEFORE_STALL: Final = 2  # the message and one chunk; at least the end marker follows
_UNKNOWN_KIND: Final = 99
_DEEP: Final = 5000


class Rule(NamedTuple):
    """The faults of a directed link. Shares are of frames, or of transfers; none by default."""

    loss: float = 0.0
    replay: float = 0.0
    reorder: float = 0.0
    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    """The maximum random deviation from `delay_ms`."""
    clogged: bool = False
    """Frames are held back while this is set, and delivered in one burst afterwards."""
    truncate: float = 0.0
    """Half of a frame, then the end of the connection."""
    flip: float = 0.0
    """One bit of a frame is flipped."""
    garbage: float = 0.0
    """A frame is replaced by bytes that are not a frame."""
    oversize: float = 0.0
    """A frame is replaced by the header of one that exceeds the limit."""
    silent: bool = False
    """Half-open connections: they stay open but deliver nothing, and the sender sees no error.

    They break when the fault ends, as if the peer had rebooted after a power cut.
    """
    snapshot_cut: float = 0.0
    """A transfer breaks in the middle."""
    snapshot_flip: float = 0.0
    """One bit of a transfer's content is flipped."""
    snapshot_stall: bool = False
    """A transfer stops after its first chunk. Its connection stays open until the fault ends."""

    @property
    def timed(self) -> bool:
        """Whether frames are held back."""
        return self.clogged or self.delay_ms > 0 or self.jitter_ms > 0


NOTHING: Final = Rule()


class Due(NamedTuple):
    """Bytes that arrive now, and whether the connection breaks thereafter."""

    data: bytes
    breaks: bool


class _Held(NamedTuple):
    """Data in flight; the smallest item is delivered next."""

    at_s: float
    order: int
    data: bytes
    breaks: bool


class FaultyLink:
    """One direction of one connection, which applies its rule to the bytes that pass through."""

    def __init__(self, rng: random.Random, counts: Counter[str], *, snapshot: bool) -> None:
        """Each affected frame is counted in `counts` under the name of the rule."""
        self._rng = rng
        self._counts = counts
        self._pieces = RecordDecoder(limits.MAX_SNAPSHOT_CHUNK_BYTES)
        self._held: list[_Held] = []
        self._clogged: list[bytes] = []
        self._sent: deque[bytes] = deque(maxlen=_REPLAYED_FRAMES)
        self._order = 0
        self._latest_s = 0.0
        self._snapshot = snapshot
        self._cut_at: int | None = None
        self._flip_at: int | None = None
        self._drawn = False
        self._parts = 0
        self.held_bytes = 0
        self.ended = False
        """Nothing more is taken."""
        self.swallowed = False
        """Something was taken in silence that will never arrive."""
        self.stalled = False

    # --- in -----------------------------------------------------------------------------

    def take(self, data: bytes, rule: Rule, now_s: float) -> None:
        """Take bytes from the sender. Raises MalformedFrame if they are not frames."""
        for body in self._pieces.feed(data):
            piece = record_header(body) + body
            if self.ended:
                return
            if rule.silent:
                self._counts["silent"] += 1
                self.swallowed = True
            elif self._snapshot:
                self._forward_part(piece, rule, now_s)
            else:
                self._forward_frame(piece, rule, now_s)

    def end(self, now_s: float) -> None:
        """The sender has hung up: so does this side, once everything has arrived."""
        if not self.ended:
            for data in self._clogged:
                self._hold(data, now_s)
            self._clogged.clear()
            self._push(max(now_s, self._latest_s), b"", breaks=True)

    def changed(self, rule: Rule, now_s: float) -> None:
        """Another rule holds now. Once nothing is held back any more, all arrives in a burst."""
        if rule.timed:
            return
        held = [(item.data, item.breaks) for item in sorted(self._held)]
        held[:0] = [(data, False) for data in self._clogged]
        self._held.clear()
        self._clogged.clear()
        self.held_bytes = 0
        self._latest_s = now_s
        for data, breaks in held:
            self._push(now_s, data, breaks=breaks)

    # --- out ----------------------------------------------------------------------------

    def next_s(self) -> float | None:
        """The time of the next delivery; None if nothing is in flight."""
        return self._held[0].at_s if self._held else None

    def due(self, now_s: float) -> Due:
        """Everything that has arrived by now."""
        parts = []
        while self._held and self._held[0].at_s <= now_s:
            item = heapq.heappop(self._held)
            self.held_bytes -= len(item.data)
            parts.append(item.data)
            if item.breaks:
                self._held.clear()
                return Due(b"".join(parts), breaks=True)
        return Due(b"".join(parts), breaks=False)

    # --- rules --------------------------------------------------------------------------

    def _forward_frame(self, frame: bytes, rule: Rule, now_s: float) -> None:
        if rule.clogged:
            self._send(frame, rule, now_s)
            return
        if self._applies(rule.loss, "loss"):
            return
        if self._applies(rule.truncate, "truncate"):
            self._break_off(frame[: self._rng.randint(1, max(1, len(frame) - 1))], now_s)
            return
        if self._applies(rule.flip, "flip"):
            frame = flipped(frame, self._rng)
        elif self._applies(rule.garbage, "garbage"):
            frame = no_frame(self._rng)
        elif self._applies(rule.oversize, "oversize"):
            frame = too_long(self._rng)
        else:
            self._remember(frame)
        if self._applies(rule.reorder, "reorder"):
            self._push(now_s + self._delay_s(rule) + self._rng.uniform(*_OVERTAKEN_S), frame)
        else:
            self._send(frame, rule, now_s)
        if self._sent and self._applies(rule.replay, "replay"):
            again = self._rng.choice(self._sent)
            self._push(now_s + self._delay_s(rule) + self._rng.uniform(*_OVERTAKEN_S), again)

    def _forward_part(self, part: bytes, rule: Rule, now_s: float) -> None:
        """Part of a snapshot: the frame that announces it, then its bytes, then the end."""
        if not self._drawn:
            self._drawn = True
            # A small snapshot is one piece of bytes: that is the second part.
            if self._applies(rule.snapshot_cut, "snapshot_cut"):
                self._cut_at = self._rng.choice((0, 1, 1, 2))
            if self._applies(rule.snapshot_flip, "snapshot_flip"):
                self._flip_at = 1
        if rule.snapshot_stall and self._parts >= _PARTS_BEFORE_STALL:
            self.swallowed = self.stalled = True
            return
        if self._parts == self._cut_at:
            self._break_off(part[: len(part) // 2], now_s)
            return
        if self._parts == self._flip_at:
            part = flipped(part, self._rng)
        self._parts += 1
        self._send(part, rule, now_s)

    def _applies(self, share: float, name: str) -> bool:
        if share and self._rng.random() < share:
            self._counts[name] += 1
            return True
        return False

    def _send(self, data: bytes, rule: Rule, now_s: float) -> None:
        if rule.clogged:
            self._counts["clogged"] += 1
            self._clogged.append(data)
            self.held_bytes += len(data)
            return
        delay_s = self._delay_s(rule)
        if delay_s:
            self._counts["delay"] += 1
        self._hold(data, now_s + delay_s)

    def _hold(self, data: bytes, at_s: float) -> None:
        """Schedule a delivery, preserving the order of sending."""
        self._latest_s = max(self._latest_s, at_s)
        self._push(self._latest_s, data)

    def _push(self, at_s: float, data: bytes, *, breaks: bool = False) -> None:
        self._order += 1
        heapq.heappush(self._held, _Held(at_s, self._order, data, breaks))
        self.held_bytes += len(data)
        self.ended = self.ended or breaks

    def _break_off(self, data: bytes, now_s: float) -> None:
        self._push(max(now_s, self._latest_s), data, breaks=True)

    def _delay_s(self, rule: Rule) -> float:
        jitter = self._rng.uniform(-rule.jitter_ms, rule.jitter_ms) if rule.jitter_ms else 0.0
        return max(0.0, rule.delay_ms + jitter) / 1000

    def _remember(self, frame: bytes) -> None:
        if len(frame) <= _REPLAYED_BYTES // _REPLAYED_FRAMES:
            self._sent.append(frame)


def no_frame(rng: random.Random) -> bytes:
    """Bytes that are not a valid frame; a member must close the connection on receiving them."""
    body = rng.choice((
        b"",
        b"\xc1" + rng.randbytes(40),  # a byte that msgpack does not use
        b"\x81\x01\x02",  # a map
        b"\xa5hello",  # text
        b"\xc7\x04\x01" + rng.randbytes(4),  # an extension
        b"\xc0",  # no array
        b"\x90",  # an array of nothing
        b"\x93" + bytes([_UNKNOWN_KIND]) + b"\x01\x02",
        b"\x93\x00\x01\x02",  # a vote with too few fields
        b"\x91" * _DEEP,  # deeper than any decoder may go
    ))  # fmt: skip
    unsealed = (b"GET /v2/keys HTTP/1.1\r\n\r\n", rng.randbytes(40))
    return rng.choice((record_header(body) + body, *unsealed))


def too_long(rng: random.Random) -> bytes:
    """The beginning of a frame that is longer than a member may keep."""
    length = rng.randrange(limits.MAX_FRAME_BYTES + 1, 2**32).to_bytes(4, "little")
    return length + bytes(byte ^ 0xFF for byte in length) + rng.randbytes(4)


def flipped(data: bytes, rng: random.Random) -> bytes:
    changed = bytearray(data)
    changed[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    return bytes(changed)

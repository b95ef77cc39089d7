"""The network between the members: any frame may be lost, delayed, duplicated or reordered.

Links are directed, so a cut may be one-way. Frames are opaque: the network carries callbacks that
run at the receiver. A clogged link holds its frames and releases them in one burst. It holds at
most `CLOG_FRAMES` and drops the rest, as a real sender's queue would.

A link may have a limited throughput. Frames then wait for the bytes that were sent before them. A
snapshot has a connection of its own, so it shares the link with the frames packet by packet.
"""

from collections.abc import Callable
from typing import Final

from jepsen_like.base import MILLISECOND_NS, SECOND_NS
from jepsen_like.sim.trace import recording
from jepsen_like.sim.world import World

CLOG_FRAMES: Final = 512
# A limited link carries a stream in packets of this size. Smaller packets would only add events.
PACKET_BYTES: Final = 2048


class Network:
    __slots__ = (
        "_busy_until_ns", "_bytes_per_s", "_clogged", "_latest", "_rng", "_world", "cut",
        "duplicate", "loss", "max_delay_ns", "min_delay_ns", "reorder", "slow", "throttled",
    )  # fmt: skip

    def __init__(self, world: World, bytes_per_s: int = 0) -> None:
        """`bytes_per_s`: the throughput of each link; 0 for no limit."""
        self._world = world
        self._bytes_per_s = bytes_per_s
        self._busy_until_ns: dict[tuple[int, int], int] = {}
        # This maps a receiver to its bytes per second, which override the default.
        self.throttled: dict[int, int] = {}
        self._rng = world.rng("net")
        self.loss = 0.0
        self.duplicate = 0.0
        self.reorder = 0.0
        self.min_delay_ns = MILLISECOND_NS // 5
        self.max_delay_ns = 2 * MILLISECOND_NS
        self.cut: set[tuple[int, int]] = set()
        self.slow: dict[int, tuple[int, int]] = {}  # member -> delay, give or take
        self._clogged: dict[tuple[int, int], list[tuple[Callable[[], None], int]]] = {}
        self._latest: dict[tuple[int, int], int] = {}

    def send(
        self, sender: int, to: int, deliver: Callable[[], None], frame: object = None, size: int = 0
    ) -> None:
        """Carry one frame of `size` bytes; `deliver` runs at the receiver, never, once or twice."""
        rng = self._rng
        link = (sender, to)
        recorder = self._world.recorder
        number = 0
        if recorder is not None:
            number = recorder.sent(sender, to, frame)
            deliver = recording(recorder, number, deliver)
        if link in self.cut:
            self._world.faults["frame dropped by a partition"] += 1
            self._dropped(number, "cut off")
            return
        clogged = self._clogged.get(link)
        if clogged is not None:
            if len(clogged) < CLOG_FRAMES:
                clogged.append((deliver, size))
            else:
                self._dropped(number, "send queue full")
            return
        if self.loss and rng.random() < self.loss:
            self._world.faults["frame lost"] += 1
            self._dropped(number, "lost")
            return
        self._world.after(self._delay_ns(link, size), deliver)
        if self.duplicate and rng.random() < self.duplicate:
            self._world.faults["frame duplicated"] += 1
            self._world.after(self._delay_ns(link, 0) * 3, deliver)

    def _dropped(self, number: int, why: str) -> None:
        if self._world.recorder is not None:
            self._world.recorder.dropped(number, why)

    def bytes_per_s(self, to: int) -> int:
        """The throughput of each link to this process; 0 if it has no limit."""
        return self.throttled.get(to, self._bytes_per_s)

    def transmit_ns(self, link: tuple[int, int], size: int) -> int:
        """Queue `size` bytes on a link, and return the time until the last one has been sent."""
        bytes_per_s = self.bytes_per_s(link[1])
        if not bytes_per_s:
            return 0
        now_ns = self._world.now_ns
        begins_ns = max(now_ns, self._busy_until_ns.get(link, 0))
        self._busy_until_ns[link] = ends_ns = begins_ns + size * SECOND_NS // bytes_per_s
        return ends_ns - now_ns

    def discard_queued(self, link: tuple[int, int]) -> None:
        """Free a link whose only connection was closed."""
        self._busy_until_ns.pop(link, None)

    def _delay_ns(self, link: tuple[int, int], size: int) -> int:
        """The delay of a frame sent now. Frames stay in order on a link, unless reordered."""
        rng = self._rng
        spread_ns = self.max_delay_ns - self.min_delay_ns
        # Randint costs five times as much
        delay_ns = self.min_delay_ns + int(spread_ns * rng.random())
        if size:
            delay_ns += self.transmit_ns(link, size)
        if self.slow:
            delay_ns += self.lag_ns(link)
        if self.reorder and rng.random() < self.reorder:
            self._world.faults["frame reordered"] += 1
            return delay_ns + rng.randint(0, 10) * self.max_delay_ns
        now_ns = self._world.now_ns
        arrives_ns = max(self._latest.get(link, 0), now_ns + delay_ns)
        self._latest[link] = arrives_ns
        return arrives_ns - now_ns

    def lag_ns(self, link: tuple[int, int]) -> int:
        """The extra delay of a frame that is sent now."""
        ends = [self.slow[end] for end in link if end in self.slow]
        delay_ns, jitter_ns = max(ends, default=(0, 0))
        return delay_ns + int(jitter_ns * self._rng.uniform(-1, 1))

    def connected(self, sender: int, to: int) -> bool:
        """Whether frames pass at all at this moment."""
        return (sender, to) not in self.cut

    def reachable(self, one: int, other: int) -> bool:
        """Whether frames pass in both directions."""
        return self.connected(one, other) and self.connected(other, one)

    def partition(self, side: set[int], others: set[int], *, into: bool, out: bool) -> None:
        """Cut between `side` and `others`: frames `into` the side, `out` of it, or both."""
        self.cut |= _between(side, others, into, out)

    def heal_partition(self, side: set[int], others: set[int], *, into: bool, out: bool) -> None:
        self.cut -= _between(side, others, into, out)

    def clog(self, link: tuple[int, int]) -> None:
        self._clogged.setdefault(link, [])

    def unclog(self, link: tuple[int, int]) -> None:
        """Let all held frames of a link go at once."""
        for deliver, size in self._clogged.pop(link, ()):
            self._world.after(self._delay_ns(link, size), deliver)

    def heal(self) -> None:
        """No more faults; frames that are under way still arrive."""
        self.cut.clear()
        self.slow.clear()
        self.throttled.clear()
        self.loss = self.duplicate = self.reorder = 0.0
        # New connections do not wait for frames in flight.
        self._latest.clear()
        self._busy_until_ns.clear()
        for link in sorted(self._clogged):
            self.unclog(link)


def _between(side: set[int], others: set[int], into: bool, out: bool) -> set[tuple[int, int]]:
    inward = {(outer, inner) for outer in others for inner in side} if into else set()
    outward = {(inner, outer) for outer in others for inner in side} if out else set()
    return inward | outward

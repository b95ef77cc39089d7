"""Virtual time: a heap of actions ordered by time, then by scheduling order; and machine clocks.

Nothing in a run reads a real clock or an unseeded random number. Random streams are named, so a new
consumer does not shift the draws of the others.

Invariants: time never goes back; two runs of one seed execute the same actions in the same order
(`fingerprint` condenses them for comparison).
"""

import heapq
import random
from collections import Counter, deque
from collections.abc import Callable
from typing import Final

from jepsen_like.base import SECOND_NS
from jepsen_like.check.ttls import MAX_DRIFT_PPM
lazy from jepsen_like.sim.excuses import Excuse, Skip
lazy from jepsen_like.sim.trace import Recorder

TRACE_EVENTS: Final = 100  # what a failure report shows
INSPECT_EVERY: Final = 64  # events
# Plans are numbered from -FIRST_PLAN, so they precede other actions that are due at the same time.
FIRST_PLAN: Final = 1 << 60
EPOCH_NS: Final = 1_795_000_000 * 1_000_000_000  # when every simulated run begins: late 2026


class World:
    """The scheduler of one run, its random streams and its record of what happened."""

    __slots__ = (
        "_heap", "_plans", "_sequence", "events", "excuses", "faults", "fingerprint", "inspect",
        "now_ns", "recorder", "seed", "trace",
    )  # fmt: skip

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.now_ns = 0
        self.trace: deque[tuple[int, tuple[object, ...]]] = deque(maxlen=TRACE_EVENTS)
        self.faults: Counter[str] = Counter()
        self.excuses: set[Excuse | Skip] = set()
        self.events = 0
        self.fingerprint = 0
        self.recorder: Recorder | None = None  # set before the run begins, or never
        self.inspect: Callable[[], None] | None = None  # called every `INSPECT_EVERY` events
        self._heap: list[tuple[int, int, Callable[[], None]]] = []
        self._sequence = 0
        self._plans = -FIRST_PLAN

    def rng(self, name: str) -> random.Random:
        """A separate random stream; a string seed is independent of Python's hash seed."""
        return random.Random(f"{self.seed}/{name}")

    def after(self, delay_ns: int, action: Callable[[], None]) -> None:
        self._sequence += 1
        heapq.heappush(self._heap, (self.now_ns + delay_ns, self._sequence, action))

    def plan(self, delay_ns: int, action: Callable[[], None]) -> None:
        """Run `action` after `delay_ns`, before all events of that instant.

        For actions from outside the cluster. They are neither events nor part of the fingerprint,
        so a run with drawn faults equals one that repeats them from a script.
        """
        self._plans += 1
        heapq.heappush(self._heap, (self.now_ns + delay_ns, self._plans, action))

    def note(self, *parts: object) -> None:
        """Remember an event for the failure report; rendered only if there is one."""
        self.trace.append((self.now_ns, parts))
        if self.recorder is not None:
            self.recorder.note(parts)

    def fault(self, name: str, *parts: object) -> None:
        """An injected fault: counted for the summary and noted."""
        self.faults[name] += 1
        self.trace.append((self.now_ns, ("FAULT", name, *parts)))
        if self.recorder is not None:
            self.recorder.fault(name, parts)

    def run_until(self, time_ns: int, stop: Callable[[], bool] | None = None) -> bool:
        """Execute actions up to `time_ns`; True if `stop` ended it sooner."""
        heap = self._heap
        while heap and heap[0][0] <= time_ns:
            at_ns, sequence, action = heapq.heappop(heap)
            self.now_ns = at_ns
            if sequence > 0:
                self.events += 1
                self.fingerprint = hash((self.fingerprint, at_ns, sequence))
            action()
            if not self.events % INSPECT_EVERY and self.inspect is not None:
                self.inspect()
            if stop is not None and stop():
                return True
        self.now_ns = max(self.now_ns, time_ns)
        return False

    def wait(self, budget_ns: int, condition: Callable[[], object]) -> bool:
        """Execute actions until the condition holds; False if that takes too long."""
        return bool(condition()) or self.run_until(
            self.now_ns + budget_ns, lambda: bool(condition())
        )

    def render_trace(self) -> list[str]:
        return [
            f"{at_ns / SECOND_NS:10.6f}  " + " ".join(map(_show, parts))
            for at_ns, parts in self.trace
        ]


def _show(part: object) -> str:
    text = part if isinstance(part, str) else repr(part)
    return text if len(text) <= 200 else text[:200] + "..."


class Clock:
    """The monotonic clock and the wall clock of one simulated machine.

    The monotonic clock drifts at a small rate that may change, and drives the ticks, with jitter.
    It stops during a suspend. The nemesis moves the wall clock by up to hours. Safety must not
    depend on either clock; only the TTL guarantee does, within the drift.
    """

    __slots__ = (
        "_drift_ppm", "_is_stopped", "_rng", "_since_ns", "_start_ns", "_tick_ns", "_world",
        "wall_offset_ns",
    )  # fmt: skip

    def __init__(self, world: World, rng: random.Random, tick_ns: int, drift: bool) -> None:
        self._world = world
        self._rng = rng
        self._tick_ns = tick_ns
        self._drift_ppm = rng.randint(-MAX_DRIFT_PPM, MAX_DRIFT_PPM) if drift else 0
        self._start_ns = rng.randrange(10**12)
        self._since_ns = 0
        self._is_stopped = False
        self.wall_offset_ns = 0

    def monotonic_ns(self) -> int:
        """Nanoseconds since some unspecified moment; never goes back."""
        passed_ns = 0 if self._is_stopped else self._world.now_ns - self._since_ns
        return self._start_ns + passed_ns + passed_ns * self._drift_ppm // 1_000_000

    def set_drift(self, ppm: int) -> None:
        """Change the drift rate from now on, without a jump."""
        self._start_ns = self.monotonic_ns()
        self._since_ns = self._world.now_ns
        self._drift_ppm = ppm

    def set_stopped(self, is_stopped: bool) -> None:
        """Stop or continue the monotonic clock."""
        if is_stopped != self._is_stopped:
            self.set_drift(self._drift_ppm)
            self._is_stopped = is_stopped

    def gain(self, gain_ns: int) -> None:
        """Add to both clocks at once what weeks of drift would; no run can last that long."""
        self._start_ns += gain_ns
        self.wall_offset_ns += gain_ns

    def wall_ns(self) -> int:
        """Nanoseconds since 1970, by this machine's wall clock."""
        return EPOCH_NS + self._world.now_ns + self.wall_offset_ns

    def next_tick_ns(self) -> int:
        """The real length of the next heartbeat interval."""
        jitter = self._rng.uniform(0.9, 1.1)
        return int(self._tick_ns * jitter)

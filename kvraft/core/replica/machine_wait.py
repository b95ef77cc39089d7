"""The wait of a replica while it reads the snapshots of an application's state machine.

The next command would change what their parts show, so it waits, and the rest of the log with it.
Nothing has failed, so that time does not count against the timeouts of requests. It does count
while no leader is known, because then requests may never complete.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvraft.core.raft.core import RaftCore
    from kvraft.core.store.machine import MachineSnapshots
    from kvraft.lib.clock import Clock

# A wait longer than this is reported, because clients notice the delay and /health may time out.
LONG_WAIT_NS: Final = 1_000_000_000


class MachineWait:
    """Reads the parts in slices, and records the time that timeouts must exclude."""

    def __init__(self, core: RaftCore, clock: Clock) -> None:
        self.is_waiting = False  # the last slice has left parts unread
        self.excluded_ns = 0  # the total time excluded from timeouts
        self.on_long_wait: Callable[[], None] | None = None  # called once per wait
        self._core = core
        self._clock = clock
        # The current wait began at `_began_ns`, and its latest slice ended at `_last_ns`.
        self._began_ns = self._last_ns = 0
        # The excluded periods (start, end) that may still extend the timeout of a request.
        self._periods: list[tuple[int, int]] = []

    def step(self, snapshots: MachineSnapshots) -> bool:
        """Read a slice of the parts, if any are left. True if the machine may change now."""
        if not self.is_waiting:
            if not snapshots.any_live():
                return True
            self._began_ns = self._last_ns = self._clock.monotonic_ns()
        self.is_waiting = not snapshots.detach(self._clock.monotonic_ns)
        since_ns, now_ns = self._last_ns, self._clock.monotonic_ns()
        self._last_ns = now_ns
        if since_ns <= self._began_ns + LONG_WAIT_NS < now_ns and self.on_long_wait is not None:
            self.on_long_wait()
        if self._core.leader:
            self.excluded_ns += now_ns - since_ns
            if self._periods and self._periods[-1][1] == since_ns:
                since_ns = self._periods.pop()[0]
            self._periods.append((since_ns, now_ns))
        return not self.is_waiting

    def finish(self, snapshots: MachineSnapshots) -> None:
        """Read all remaining parts at once."""
        while not self.step(snapshots):
            pass

    def timeout_limit_ns(self, limit_ns: int) -> int:
        """Move `limit_ns`, the creation time of overdue requests, back by the waits since then."""
        kept = len(self._periods)
        while kept and self._periods[kept - 1][1] > limit_ns:
            kept -= 1
            limit_ns -= self._periods[kept][1] - self._periods[kept][0]
        if kept:
            self._periods = self._periods[kept:]
        return limit_ns

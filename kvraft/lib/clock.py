"""A member's monotonic and wall clocks, behind a protocol that tests and the simulator implement.

The consensus core never reads a clock: it receives real time as ticks, and the key space receives
it as timestamps in the log. Safety depends on neither.
"""

import time
from typing import Final, Protocol


class Clock(Protocol):
    """The clocks of the driver and the replica."""

    def monotonic_ns(self) -> int:
        """Nanoseconds since an arbitrary point; never jumps."""
        ...

    def wall_ns(self) -> int:
        """Nanoseconds since 1970; may jump in either direction."""
        ...


class SystemClock:
    """The clocks of this machine."""

    # There is no wrapper method, to save time: each write request reads this clock several times.
    monotonic_ns = staticmethod(time.monotonic_ns)

    def wall_ns(self) -> int:
        return time.time_ns()


class ShiftedClock:
    """The system clocks, which a test can advance.

    Only log time may use one (see `core/replica`): it would distort measured durations.
    """

    def __init__(self) -> None:
        self._ahead_ns = 0

    def monotonic_ns(self) -> int:
        return time.monotonic_ns() + self._ahead_ns

    def wall_ns(self) -> int:
        return time.time_ns() + self._ahead_ns

    def advance(self, nanoseconds: int) -> None:
        """Set both clocks forward."""
        assert nanoseconds >= 0
        self._ahead_ns += nanoseconds


class ManualClock:
    """A clock that moves only through `advance` and `jump`."""

    def __init__(self, wall_ns: int = 1_800_000_000 * 10**9) -> None:
        self._monotonic_ns = 0
        self._wall_ns = wall_ns

    def monotonic_ns(self) -> int:
        return self._monotonic_ns

    def wall_ns(self) -> int:
        return self._wall_ns

    def advance(self, nanoseconds: int) -> None:
        """Let time pass on both clocks."""
        assert nanoseconds >= 0
        self._monotonic_ns += nanoseconds
        self._wall_ns += nanoseconds

    def jump(self, nanoseconds: int) -> None:
        """Set the wall clock forward or back, as an operator or a time server may."""
        self._wall_ns += nanoseconds


_DAYS: Final = "Mon Tue Wed Thu Fri Sat Sun".split()
_MONTHS: Final = "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec".split()


def http_date(moment_s: float | None = None) -> str:
    """A time, by default now, in HTTP's date format. Importing `email.utils` would take 4 ms."""
    now = time.gmtime(moment_s)
    # The names come from tables, because those of `strftime` depend on the locale.
    day, month = _DAYS[now.tm_wday], _MONTHS[now.tm_mon - 1]
    return time.strftime(f"{day}, %d {month} %Y %H:%M:%S GMT", now)

"""The times of a log's entries, and the search for the entries up to a time.

An entry has the time of the stamp before it, if the leader of its term has put its wall clock into
that stamp (see `core/replica/appender.py`). The entry itself may be up to a stamp interval
later. Stored logs may have stamps without a wall clock. Of the entries after those it is only known
that they lie between two stamps.
"""

import re
from bisect import bisect_right
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from kvraft.core.raft.entry import Entry, EntryKind
from kvraft.core.replica.limits import WALL_STAMP_INTERVAL_MS
from kvraft.core.store.request import Op, decode_request, op_of

# The tolerance for clocks that differ between machines. An --until time may be this far in the
# future. A backward step of this size in the log is reported only if it crosses the given time.
MAX_CLOCK_SKEW: Final = timedelta(seconds=1)

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_RFC_3339: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)")
_STAMP_INTERVAL: Final = timedelta(milliseconds=WALL_STAMP_INTERVAL_MS)

type Moment = int | datetime
"""The argument of --since and --until: a raft index, or a time."""


def parse_moment(text: str) -> Moment:
    """Parse a raft index or an RFC 3339 time. Raises ValueError."""
    if text.isascii() and text.isdigit():
        return int(text)
    if _RFC_3339.fullmatch(text.upper()):
        return datetime.fromisoformat(text.upper())
    raise ValueError("expected a raft index, or a time with a zone such as 2026-03-01T14:05:00Z")


def format_time(time: datetime) -> str:
    """Format a time in UTC as RFC 3339, with milliseconds."""
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_span(first: int, last: int) -> str:
    return f"raft index {first}" if first == last else f"raft index {first} to {last}"


def is_stamp(entry: Entry) -> bool:
    return entry.kind == EntryKind.NORMAL and op_of(entry.data) == Op.SYNC


class Stamp(NamedTuple):
    """The latest time in the log, as of some entry."""

    # `time` is None before the log's first stamp, and from a gap in the log to the next stamp.
    time: datetime | None = None
    entry_index: int = 0
    # `term` is the raft term of the stamp's entry, or 0 if the stamp has no wall clock time.
    # Later entries of that term are dated with `time`, but may be up to a stamp interval newer.
    term: int = 0
    # The entries from the stamp up to `exact_index` were appended at exactly this time.
    exact_index: int = 0

    @staticmethod
    def of(entry: Entry) -> Stamp:
        """Decode a SYNC entry."""
        sync = decode_request(entry.data)[1]
        time_ns = sync.wall_ns or sync.time_ns + sync.lag_ns
        time = _EPOCH + timedelta(milliseconds=time_ns // 1_000_000)
        # Only a stamp with log time is ever appended alone.
        exact_index = entry.index + (not sync.time_ns)
        return Stamp(time, entry.index, entry.term if sync.wall_ns else 0, exact_index)

    def time_of(self, entry: Entry) -> datetime | None:
        """Return the time of the entry that this stamp belongs to; None if it is unknown."""
        return self.time if entry.term == self.term or entry.index == self.entry_index else None


class Batch:
    """Consecutive entries, whose stamps are decoded on demand: a log with TTLs has very many."""

    def __init__(self, entries: list[Entry], earlier: Stamp) -> None:
        """`earlier` is the stamp as of the entry before the first."""
        self.entries = entries
        self.first, self.last = entries[0].index, entries[-1].index
        self._earlier = self._decoded = earlier
        sync, normal = int(Op.SYNC), int(EntryKind.NORMAL)
        self._syncs = [e.index for e in entries if op_of(e.data) == sync and e.kind == normal]

    def stamp_at(self, index: int) -> Stamp:
        position = bisect_right(self._syncs, index)
        if not position:
            return self._earlier
        if self._decoded.entry_index != self._syncs[position - 1]:
            self._decoded = Stamp.of(self.entries[self._syncs[position - 1] - self.first])
        return self._decoded

    def stamped(self) -> Iterator[tuple[Entry, Stamp]]:
        stamp, syncs = self._earlier, set(self._syncs)
        for entry in self.entries:
            if entry.index in syncs:
                stamp = Stamp.of(entry)
            yield entry, stamp


class Cutoff:
    """Finds the last entry whose time is not after a given one, and the doubts about that.

    It stops at the first later entry, so a clock that was set back cannot let that one in.
    """

    def __init__(self, time: datetime, *, inclusive: bool = True) -> None:
        self.index = 0
        # The entries after `certain_index`, up to `index`, may have been appended after the given
        # time, although their stamps are not later than that time.
        self.certain_index = 0
        # `next_index` is the first entry that is dated after the given time, or 0 if there is none.
        # If `inclusive` is false, an entry at exactly that time also counts as after it.
        self.next_index = 0
        self._time, self._inclusive = time, inclusive
        # `_reached` is the time of the entry at `index`.
        self._reached: datetime | None = None
        # `_undated` counts the non-empty entries between `index` and `next_index` that have no
        # known time.
        self._undated = 0
        self._previous: datetime | None = None
        # `_setback` is a warning about the first backward step of a clock near the given time.
        self._setback = ""
        # `_last_earlier_index` is the last entry whose time is not after the given time.
        # It exceeds `index` only if a clock went back.
        self._last_earlier_index = 0

    def see(self, batch: Batch) -> None:
        """Examine the next entries of the log."""
        for entry, stamp in batch.stamped():
            time = stamp.time_of(entry)
            if time is None:
                self._undated += bool(entry.data) and not self.next_index
                continue
            if self._previous is not None and time < self._previous and not self._setback:
                self._note_setback(entry.index, self._previous, time)
            self._previous = time
            if time > self._time or (time == self._time and not self._inclusive):
                self.next_index = self.next_index or entry.index
                continue
            self._last_earlier_index = entry.index
            if not self.next_index:
                self.index, self._reached, self._undated = entry.index, time, 0
                if entry.index <= stamp.exact_index or self._time - time >= _STAMP_INTERVAL:
                    self.certain_index = entry.index

    def describe(self) -> str:
        """Return a sentence about the moment that was reached."""
        time = "unknown" if self._reached is None else format_time(self._reached)
        return f"the time of the last entry included is {time}"

    def doubts(self) -> list[str]:
        """Return the reasons why the entries up to `index` may not be those up to the time."""
        found = []
        if self._undated:
            found.append(
                f"omitted entries whose time is unknown: {self._undated}; to include them, use "
                "--until INDEX"
            )
        if self.certain_index < self.index:
            found.append(
                f"warning: included {format_span(self.certain_index + 1, self.index)}, which may "
                f"be up to {WALL_STAMP_INTERVAL_MS} ms after that time; to omit it, use --until "
                f"{self.certain_index}"
            )
        if self._setback and self._last_earlier_index > self.index:
            found.append(
                f"{self._setback}; to include all entries with an earlier time, use --until "
                f"{self._last_earlier_index}"
            )
        elif self._setback:
            found.append(f"{self._setback}; choose a raft index with kvraft log instead")
        return found

    def setback_warnings(self) -> list[str]:
        return [self._setback] if self._setback else []

    def _note_setback(self, index: int, before: datetime, after: datetime) -> None:
        """Either of the two clocks may be the wrong one, so the doubt extends to both sides."""
        step = before - after
        is_crossing = after <= self._time < before
        if is_crossing or (step > MAX_CLOCK_SKEW and after - step <= self._time <= before + step):
            self._setback = (
                f"warning: the times in the log are unreliable, because the leader's clock went "
                f"back from {format_time(before)} to {format_time(after)} at raft index {index}"
            )

"""The part of a member's log that can still be replayed, and the times of its entries.

That part begins at the oldest snapshot after which the log is complete, and ends with the last
committed entry. Nothing is locked or written. A running member may purge a file at any moment,
which raises Corrupt, so callers use `retry_on_corruption`.

An entry has the time of the stamp before it, if the leader of its term has put its wall clock into
that stamp (see `core/replica/housekeeping.py`). Leaders of release 0.4.0 have not. Of their entries
it is only known that they lie between two stamps.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.core.raft.entry import NO_STATE, Entry, EntryKind, HardState
from kvraft.core.storage import Files, Recovered, datadir_status, recover, snapshots, wal
from kvraft.core.storage.backups import open_state
from kvraft.core.storage.datadir import Paths
from kvraft.core.store.request import Op, decode_request, op_of
from kvraft.core.store.store import Store
from kvraft.errors import Corrupt, KvraftError
from kvraft.server.bootstrap.replay import apply_next, committed_index, last_index, replay

if TYPE_CHECKING:
    from kvraft.core.replica.replica import Replica

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_RFC_3339: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)")
_MAX_CLOCK_SKEW: Final = timedelta(seconds=1)  # a time that is further ahead has not come yet
PROGRESS_ENTRIES = 10_000  # between two reports: a fraction of a second

Moment = int | datetime
"""The argument of --since and --until: a raft index, or a time."""


class NotRetained(KvraftError):
    """A moment is outside the retained log; the message names the moments that are available."""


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


def undated_note(count: int) -> str:
    """Return the note about the entries that --until TIME leaves out for lack of a time."""
    return f"omitted entries whose time is unknown: {count}; to include them, use --until INDEX"


class Stamp(NamedTuple):
    """The latest time in the log, as of some entry."""

    time: datetime | None = None  # None: the log has had no stamp so far
    entry_index: int = 0
    term: int = 0  # whose later entries have this time too; 0 if the stamp has no wall clock

    def after(self, entry: Entry) -> Stamp:
        """Return the stamp as of the next entry."""
        if op_of(entry.data) != Op.SYNC or entry.kind != EntryKind.NORMAL:
            return self
        sync = decode_request(entry.data)[1]
        time_ns = sync.wall_ns or sync.time_ns + sync.lag_ns
        time = _EPOCH + timedelta(milliseconds=time_ns // 1_000_000)
        return Stamp(time, entry.index, entry.term if sync.wall_ns else 0)

    def time_of(self, entry: Entry) -> datetime | None:
        """Return the time of the entry that this stamp belongs to; None if it is unknown."""
        return self.time if entry.term == self.term or entry.index == self.entry_index else None


class _NoMachine:
    """Stands in for an application's state machine, whose code the tools do not have."""

    def __init__(self) -> None:
        self.is_needed = False

    def apply(self, command: bytes, index: int) -> None:
        self.is_needed = True

    def snapshot(self) -> Iterable[bytes]:
        return ()

    def restore(self, parts: Iterable[bytes]) -> None:
        self.is_needed = True


class _Cutoff:
    """Finds the last entry that is known not to be later than a time.

    It stops at the first later one, so a clock that was set back cannot let that one in.
    """

    def __init__(self, time: datetime) -> None:
        self.time = time
        self.index = 0
        self.undated = 0  # the entries after `index` that may be earlier or later
        self.is_final = False

    def see(self, entry: Entry, time: datetime | None) -> None:
        if time is None:
            self.undated += bool(entry.data)
        elif time <= self.time:
            self.index, self.undated = entry.index, 0
        else:
            self.is_final = True


class RetainedLog:
    """One look at a data directory. `first` and `last` are the indices that a replay can reach."""

    def __init__(
        self,
        files: Files,
        data_dir: str,
        wal_dir: str | None,
        moments: Iterable[Moment | None],
        progress: Callable[[str], None],
    ) -> None:
        """Read the whole log once, and find the `moments` in it.

        Raises Corrupt, ForeignData or DiskFailed.
        """
        self._files, self._paths = files, Paths.of(data_dir, wal_dir)
        self._machine = _NoMachine()
        self._progress = progress
        progress(f"checking {data_dir}")
        self.identity, self.last = self._read_end()
        self.remarks: list[str] = []  # about corrupt files that shorten the period
        self.first_time: datetime | None = None  # the earliest one from `first` on
        self.last_time: datetime | None = None
        self._cutoffs = {time: _Cutoff(time) for time in moments if isinstance(time, datetime)}
        names = snapshots.snapshot_names(files.list_dir(self._paths.snap))
        self._snapshots = {name.index: name for name in names if name.index <= self.last}
        self._stamps = dict.fromkeys((0, *self._snapshots), Stamp())  # as of these indices
        self._first_times: dict[int, datetime] = {}  # from each of them on
        complete_after = self._survey()
        self._bases = [index for index in sorted(self._stamps) if index >= complete_after]
        base = self._intact_base(self._bases)
        self._bases = self._bases[self._bases.index(base) :]
        self.first, self.first_time = max(base, 1), self._first_times.get(base)

    def describe(self) -> str:
        """Return a sentence about the period that the log covers."""
        span = f"the log covers raft index {self.first} to {self.last}"
        if self.first_time is None or self.last_time is None:
            return f"{span}, and has no times"
        return f"{span}, with times from {format_time(self.first_time)} to " + format_time(
            self.last_time
        )

    def index_at(self, moment: Moment) -> int:
        """Return the last index up to one of the constructor's moments; it may be out of range."""
        return moment if isinstance(moment, int) else self._cutoffs[moment].index

    def undated_after(self, moment: Moment) -> int:
        """Return how many entries after `index_at` have no time, and may precede the moment."""
        return 0 if isinstance(moment, int) else self._cutoffs[moment].undated

    def check_retained(self, moment: Moment) -> None:
        """Raise NotRetained unless a replay can reach one of the constructor's moments."""
        if self.index_at(moment) < self.first:
            time = "" if self.first_time is None else f" or time {format_time(self.first_time)}"
            raise NotRetained(
                f"--until is outside the retained log: the oldest moment available is raft index "
                f"{self.first}{time}; {self.describe()}"
            )
        is_future = isinstance(moment, datetime) and moment > datetime.now(UTC) + _MAX_CLOCK_SKEW
        if self.index_at(moment) > self.last or (is_future and not self._is_passed(moment)):
            raise NotRetained(f"--until is after the end of the log: {self.describe()}")

    def state_at(self, index: int) -> tuple[Replica, bool]:
        """Replay up to a retained index, with the store as a snapshot would hold it.

        Also returns whether the state of an application's state machine is left out.
        """
        replica, entries = self.open(index, index)
        for entry, _ in entries:
            apply_next(replica, entry)
            replica.store.reclaim(1000)
        replica.store.attach(None)
        return replica, self._machine.is_needed

    def open(self, after: int, last: int) -> tuple[Replica, Iterator[tuple[Entry, Stamp]]]:
        """Return a replica at or before index `after`, if possible, and its entries up to `last`.

        The caller applies them with `apply_next`.
        """
        candidates = self._bases[: max(1, bisect_right(self._bases, after))]
        base = self._intact_base(reversed(candidates))
        store, recovered = Store(), Recovered(self.identity, NO_STATE, None, [], [])
        if base:
            state = open_state(self._files, f"{self._paths.snap}/{self._name(base)}")
            try:
                store, meta = Store.restore(state.chunks()), state.info.meta
            finally:
                state.close()
            recovered = recovered._replace(hard_state=HardState(meta.term, 0, base), snapshot=meta)
        store.attach(self._machine)
        replica = replay(recovered, store, base)
        store.attach(self._machine)  # the replica has detached it
        return replica, self._entries(base, last)

    def _is_passed(self, moment: Moment) -> bool:
        return isinstance(moment, datetime) and self._cutoffs[moment].is_final

    def _name(self, index: int) -> str:
        return self._snapshots[index].file_name()

    def _read_end(self) -> tuple[wal.Identity, int]:
        """Validate the directory as a start would; return its ids and its commit index."""
        files, paths = self._files, self._paths
        found = datadir_status.read(files, paths.data, paths.wal, evict=True)
        if found.hard_state.commit == last_index(found):
            return found.identity, found.hard_state.commit
        store = Store()
        if found.snapshot is not None:
            chunks = datadir_status.read_snapshot(files, paths.data, found.identity, found.snapshot)
            store = Store.restore(chunks)
        reader = partial(datadir_status.log_reader, files, paths.data, paths.wal)
        return found.identity, committed_index(found, store, reader)

    def _segments(self) -> list[wal.SegmentName]:
        return recover.consecutive_segments(
            wal.segment_names(self._files.list_dir(self._paths.wal))
        )

    def _read(self, activity: str, names: list[wal.SegmentName], last: int) -> Iterator[Entry]:
        for entry in recover.committed_entries(self._files, self._paths.wal, names, last):
            if entry.index % PROGRESS_ENTRIES == 0:
                self._progress(f"{activity} the log: raft index {entry.index} of {last}")
            yield entry

    def _survey(self) -> int:
        """Note the times of the log, and return the index after which it is complete."""
        names = self._segments()
        while True:
            try:
                return self._note_times(names)
            except Corrupt as error:
                paths = [f"{self._paths.wal}/{name.file_name()}" for name in names]
                if error.path not in paths[:-1] or not self._files.exists(error.path):
                    raise
                self.remarks.append(f"skipped the corrupt file {error.path}: {error.reason}")
                names = names[paths.index(error.path) + 1 :]

    def _note_times(self, names: list[wal.SegmentName]) -> int:
        self._cutoffs = {time: _Cutoff(time) for time in self._cutoffs}
        stamp, complete_after, index = Stamp(), 0, 0
        without_time = sorted(self._stamps, reverse=True)
        for entry in self._read("reading", names, self.last):
            if entry.index != index + 1:
                stamp, complete_after = Stamp(), entry.index - 1
            index, stamp = entry.index, stamp.after(entry)
            time = stamp.time_of(entry)
            if index in self._stamps:
                self._stamps[index] = stamp
            while time is not None and without_time and without_time[-1] <= index:
                self._first_times[without_time.pop()] = time
            for cutoff in self._cutoffs.values():
                if not cutoff.is_final:
                    cutoff.see(entry, time)
        self.last_time = stamp.time
        return complete_after if index == self.last else self.last

    def _intact_base(self, indices: Iterable[int]) -> int:
        """Return the first of these indices that is 0 or has an intact snapshot."""
        files, directory = self._files, self._paths.snap
        for index in indices:
            try:
                if index:
                    name = self._snapshots[index]
                    snapshots.verify_named(files, directory, self.identity.cluster_id, name)
            except Corrupt as error:
                if not files.exists(error.path):
                    raise
                self.remarks.append(f"skipped the corrupt file {error.path}: {error.reason}")
            else:
                return index
        raise Corrupt(directory, 0, "no snapshot matches the log", "run kvraft verify")

    def _entries(self, base: int, last: int) -> Iterator[tuple[Entry, Stamp]]:
        if base >= last:
            return
        names = self._segments()
        names = names[max(0, recover.first_needed_segment(names, base)) :]
        stamp, index = self._stamps[base], base
        for entry in self._read("replaying", names, last):
            if entry.index == index + 1:
                index, stamp = entry.index, stamp.after(entry)
                yield entry, stamp
            elif entry.index > index:
                break
        if index < last:
            reason = f"entry {index + 1} was purged while the log was read"
            raise Corrupt(self._paths.wal, 0, reason, "try again")

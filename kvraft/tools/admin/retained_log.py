"""The parts of a member's log that can still be replayed.

A *stretch* begins at a snapshot, and has all entries from there on. It ends with the last committed
entry, or at a gap: where a received snapshot has replaced the log, or a file is corrupt. Nothing is
locked or written. A running member may purge a file at any moment, which raises Corrupt, so callers
use `retry_on_corruption`.
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from functools import partial
from itertools import pairwise
from typing import Final

from kvraft.core.raft.entry import NO_STATE, Entry, HardState
from kvraft.core.storage import Files, Recovered, datadir_status, recover, snapshots, wal
from kvraft.core.storage.backups import open_state
from kvraft.core.storage.datadir import Paths
from kvraft.core.store.store import Store
from kvraft.errors import Corrupt, KvraftError
from kvraft.server.bootstrap.replay import (
    NoMachine,
    apply_next,
    committed_index,
    last_index,
    replay,
)
from kvraft.tools.admin.entry_times import (
    MAX_CLOCK_SKEW,
    Batch,
    Cutoff,
    Moment,
    Stamp,
    format_span,
    format_time,
    is_stamp,
)
lazy from kvraft.core.replica.replica import Replica

# One call of `Store.reclaim` frees at most this many removed v2 nodes.
# The value matters little, because the call is repeated until nothing is left.
RECLAIM_NODES: Final = 10_000

_UNIX_TIMES: Final = range(10**9, 10**10)  # in seconds, from 2001 to 2286


class NotRetained(KvraftError):
    """A moment is outside the retained log; the message names the moments that are available."""


class RetainedLog:
    """One look at a data directory.

    The stretches are known after `survey` or `replay_all`, either of which reads the whole log.
    """

    def __init__(
        self, files: Files, data_dir: str, wal_dir: str | None, progress: Callable[[str], None]
    ) -> None:
        """Raises Corrupt, ForeignData or DiskFailed, as do the methods that read the log."""
        self._files, self._paths = files, Paths.of(data_dir, wal_dir)
        self._machine = NoMachine()
        self._progress = progress
        progress(f"checking {data_dir}")
        # If `last_request` is after `last`, the entries up to it are not known to be committed.
        self.identity, self.last, self.last_request = self._read_end()
        # `remarks` describes the corrupt log segments and snapshots that were skipped.
        self.remarks: list[str] = []
        names = snapshots.snapshot_names(files.list_dir(self._paths.snap))
        self._snapshots = {name.index: name for name in names if name.index <= self.last}
        # `_stamps` maps a snapshot's index to the latest time stamp in the log up to that index.
        # A replay from the snapshot uses that stamp to date its first entries.
        self._stamps: dict[int, Stamp] = {}
        # A stretch is a range of consecutive raft indices whose state a replay can produce.
        self._stretches: list[range] = []
        # `_first_time` is the time of the first entry in the stretches that has a known time.
        self._first_time: datetime | None = None
        self._last_time: datetime | None = None

    def survey(self, cutoffs: Iterable[Cutoff] = ()) -> None:
        """Find the stretches, and the times of the cutoffs."""
        for _ in self._scan(list(cutoffs)):
            pass

    def replay_all(self) -> Iterator[tuple[Replica, Batch]]:
        """Like `survey` followed by a `replay` of everything, but in one pass."""
        return self._with_replica(self._scan([]))

    def replay(self, after: int, last: int) -> Iterator[tuple[Replica, Batch]]:
        """Yield batches up to index `last`, from a snapshot at or before `after` if there is one.

        The caller applies each batch to the replica that comes with it.
        """
        for stretch in self._stretches:
            begin, end = max(after, stretch[0]), min(last, stretch[-1])
            if begin < end:
                yield from self._with_replica(self._batches(self._base_for(begin), end))

    def state_at(self, index: int) -> tuple[Replica, bool]:
        """Replay up to a retained index, with the store as a snapshot would hold it.

        Also returns whether the state of an application's state machine is left out.
        """
        replica = self._load(self._base_for(index))
        for batch in self._batches(replica.applied_index, index):
            apply_next(replica, batch.entries)
            _reclaim(replica.store)
        replica.store.attach(None)
        return replica, bool(self._machine.skipped)

    def covers(self, index: int) -> bool:
        """True if `state_at` can reach this index."""
        return index > 0 and any(index in stretch for stretch in self._stretches)

    def describe(self) -> str:
        """Return a sentence about the period that the log covers."""
        spans = " and ".join(f"{max(each[0], 1)} to {each[-1]}" for each in self._stretches)
        span = f"the log covers raft index {spans}"
        if self._first_time is None or self._last_time is None:
            return f"{span}, and has no times"
        return f"{span}, with times from {format_time(self._first_time)} to " + format_time(
            self._last_time
        )

    def gaps(self, after: int, last: int) -> list[str]:
        """Describe the gaps between the stretches that concern these entries."""
        return [
            f"this member's log lacks {format_span(earlier[-1] + 1, later[0])}; try another member"
            for earlier, later in pairwise(self._stretches)
            if after < later[0] and earlier[-1] < last
        ]

    def doubts(self, cutoff: Cutoff) -> list[str]:
        """Return the reasons why a cutoff may not have found the entries up to its time."""
        found = cutoff.doubts()
        if not cutoff.next_index:
            found.append(
                "warning: the log ends before that time. That is normal if the cluster was idle; "
                "if this member was stopped or behind, changes are missing, so try another member"
            )
        return found

    def unix_time_hint(self, moment: Moment | None) -> str:
        """Explain a number beyond the end of the log that looks like a Unix time; else empty."""
        if not isinstance(moment, int) or moment <= 2 * self.last or moment not in _UNIX_TIMES:
            return ""
        time = format_time(datetime.fromtimestamp(moment, UTC))
        return f"{moment} counts as a raft index; if it is a Unix time, write {time}"

    def check_index(self, flag: str, index: int) -> None:
        """Raise NotRetained unless `state_at` can reach an index."""
        first = max(self._stretches[0][0], 1)
        if index < first:
            time = "" if self._first_time is None else f" or time {format_time(self._first_time)}"
            raise NotRetained(
                f"{flag} is outside the retained log: the oldest moment available is raft index "
                f"{first}{time}; {self.describe()}"
            )
        if index > self.last:
            reasons = filter(None, (self.describe(), self.unix_time_hint(index)))
            raise NotRetained(f"{flag} is after the end of the log: {'; '.join(reasons)}")
        if not self.covers(index):
            later = next(each[0] for each in self._stretches if each[0] > index)
            raise NotRetained(
                f"{flag} is in a gap: {self.gaps(index, index)[0]}. Here, the next moment "
                f"available is raft index {later}"
            )

    def check_time(self, time: datetime, cutoff: Cutoff) -> None:
        """Raise NotRetained unless the log has the entries on both sides of a time, or ends."""
        self.check_index("--until", cutoff.index)
        if gaps := self.gaps(cutoff.index, cutoff.next_index or self.last):
            raise NotRetained(
                f"--until may be in a gap: {gaps[0]}. For the state before the gap, use --until "
                f"{cutoff.index}"
            )
        if not cutoff.next_index and time > datetime.now(UTC) + MAX_CLOCK_SKEW:
            raise NotRetained(f"--until is after the end of the log: {self.describe()}")

    def _read_end(self) -> tuple[wal.Identity, int, int]:
        """Validate the directory as a start would; return its ids, `last` and `last_request`."""
        files, paths = self._files, self._paths
        found = datadir_status.read(files, paths.data, paths.wal, evict=True)
        last = last_index(found)
        if found.hard_state.commit == last:
            return found.identity, last, last
        store = Store()
        if found.snapshot is not None:
            chunks = datadir_status.read_snapshot(files, paths.data, found.identity, found.snapshot)
            store = Store.restore(chunks)
        reader = partial(datadir_status.log_reader, files, paths.data, paths.wal)
        # An idle member does not record the commit of time stamps, so they do not count.
        requests = (each.index for each in found.entries if not is_stamp(each))
        return found.identity, committed_index(found, store, reader), max(requests, default=0)

    def _segments(self) -> list[wal.SegmentName]:
        return recover.consecutive_segments(
            wal.segment_names(self._files.list_dir(self._paths.wal))
        )

    def _read_all(self) -> Iterator[list[Entry]]:
        """Yield the committed entries of all segments, except for the corrupt ones."""
        files, directory, names = self._files, self._paths.wal, self._segments()
        while True:
            try:
                yield from recover.committed_entries(files, directory, names, self.last)
                return
            except Corrupt as error:
                paths = [f"{directory}/{name.file_name()}" for name in names]
                if error.path not in paths[:-1]:
                    raise
                self._skip_corrupt(error)
                names = names[paths.index(error.path) + 1 :]

    def _scan(self, cutoffs: list[Cutoff]) -> Iterator[Batch]:
        """Read the whole log, and yield the batches that belong to a stretch."""
        stamp, index = Stamp(), 0
        for entries in self._split_at_snapshots(self._read_all()):
            before = entries[0].index - 1
            if before != index:
                stamp = Stamp()
            if before in self._snapshots:
                self._stamps[before] = stamp
            batch = Batch(entries, stamp)
            self._progress(f"reading the log: raft index {batch.last} of {self.last}")
            for cutoff in cutoffs:
                cutoff.see(batch)
            if self._extend_stretches(before, batch.last):
                if self._first_time is None:
                    times = (stamp.time_of(entry) for entry, stamp in batch.stamped())
                    self._first_time = next(filter(None, times), None)
                yield batch
            stamp, index = batch.stamp_at(batch.last), batch.last
            self._last_time = stamp.time or self._last_time
        if not self._extend_stretches(self.last, self.last):
            raise self._no_snapshot_error()

    def _split_at_snapshots(self, pieces: Iterable[list[Entry]]) -> Iterator[list[Entry]]:
        for entries in pieces:
            first, last = entries[0].index, entries[-1].index
            cuts = sorted(index + 1 - first for index in self._snapshots if first <= index < last)
            for begin, end in pairwise((0, *cuts, len(entries))):
                yield entries[begin:end]

    def _extend_stretches(self, before: int, last: int) -> bool:
        """Add the entries after `before` to a stretch; False if no snapshot leads to them."""
        stretches = self._stretches
        if stretches and stretches[-1][-1] == before:
            before = stretches.pop()[0]
        elif not self._is_base(before):
            return False
        stretches.append(range(before, last + 1))
        return True

    def _is_base(self, index: int) -> bool:
        """True if the index is 0 or has an intact snapshot."""
        if name := self._snapshots.get(index):
            try:
                cluster_id = self.identity.cluster_id
                snapshots.verify_named(self._files, self._paths.snap, cluster_id, name)
            except Corrupt as error:
                self._skip_corrupt(error)
                del self._snapshots[index]
        return not index or index in self._snapshots

    def _skip_corrupt(self, error: Corrupt) -> None:
        # If the file is gone, a running member has purged it, and the caller retries.
        if not self._files.exists(error.path):
            raise error
        self.remarks.append(f"skipped the corrupt file {error.path}: {error.reason}")

    def _base_for(self, index: int) -> int:
        """Return the latest index from which a replay reaches this one."""
        (stretch,) = (each for each in self._stretches if index in each)
        for base in sorted((0, *self._snapshots), reverse=True):
            if stretch[0] <= base <= index and self._is_base(base):
                return base
        raise self._no_snapshot_error()

    def _no_snapshot_error(self) -> Corrupt:
        return Corrupt(self._paths.snap, 0, "no snapshot matches the log", "run kvraft verify")

    def _load(self, base: int) -> Replica:
        store, recovered = Store(), Recovered(self.identity, NO_STATE, None, [], [])
        if base:
            path = f"{self._paths.snap}/{self._snapshots[base].file_name()}"
            self._progress(f"loading the snapshot at raft index {base}")
            state = open_state(self._files, path)
            try:
                store, meta = Store.restore(state.chunks()), state.info.meta
            finally:
                state.close()
            recovered = recovered._replace(hard_state=HardState(meta.term, 0, base), snapshot=meta)
        return replay(recovered, store, base, machine=self._machine)

    def _with_replica(self, batches: Iterable[Batch]) -> Iterator[tuple[Replica, Batch]]:
        replica = None
        for batch in batches:
            if replica is None or replica.applied_index != batch.first - 1:
                replica = self._load(batch.first - 1)
            yield replica, batch
            _reclaim(replica.store)

    def _batches(self, base: int, last: int) -> Iterator[Batch]:
        """Yield the entries after a snapshot, up to an index of the same stretch."""
        if base >= last:
            return
        names = self._segments()
        names = names[max(0, recover.first_needed_segment(names, base)) :]
        stamp, index = self._stamps.get(base, Stamp()), base
        for entries in recover.committed_entries(self._files, self._paths.wal, names, last, base):
            if entries[0].index > index + 1:
                break
            if entries[-1].index > index:
                batch = Batch(entries[index + 1 - entries[0].index :], stamp)
                self._progress(f"replaying the log: raft index {batch.last} of {last}")
                yield batch
                stamp, index = batch.stamp_at(batch.last), batch.last
        if index < last:
            reason = f"entry {index + 1} was purged while the log was read"
            raise Corrupt(self._paths.wal, 0, reason, "try again")


def _reclaim(store: Store) -> None:
    while store.reclaim(RECLAIM_NODES):
        pass

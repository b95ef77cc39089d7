"""The committed entries that one lagging follower or observer has yet to receive.

A backlog has two effects. The log retains the entries after its position, so that one snapshot is
enough for its receiver (`replica/retention.py`). And it holds the next few of those that were
evicted from memory: the sender asks `source`, and if that returns None, the driver reads the
write-ahead log and calls `fill`.

A member that restarts from a long log reads it back in the same way, as its own receiver.

The write-ahead log also has entries that a later leader replaced. The log still knows the term of
each evicted entry, and index and term identify an entry (Paper 5.3), so `fill` skips the others.

    IDLE --source() misses--> WANTED --start_read()--> RUNNING --fill()--> IDLE

Invariants, which `invariants.py` checks: `position <= log.last` for a member's backlog; the loaded
entries are committed, and there are none while a read is wanted or running.
"""

from collections.abc import Callable
from enum import IntEnum

from kvraft.core.raft.entry import Entry
from kvraft.core.raft.log import RaftLog

type LogReader = Callable[[int], Callable[[], list[Entry]]]
"""Reads evicted entries back from the disk; see `Storage.log_reader`."""


class _Read(IntEnum):
    """The state of the read from the disk."""

    IDLE = 0
    WANTED = 1
    RUNNING = 2


class Backlog:
    """The position of one receiver that is catching up, and the entries read back for it."""

    def __init__(self, log: RaftLog, position: int) -> None:
        # The receiver no longer needs the entries up to `position`. It has them, or is being sent a
        # snapshot that covers them.
        self.position = position
        # The snapshot bytes sent to an observer so far. A large snapshot raises the lag at which
        # the backlog is dropped. A member is sent the stored snapshot, so its count stays 0.
        self.snapshot_bytes = 0
        # The next read from the disk must begin with the entry at `next_read`.
        self.next_read = 0
        self._log = log
        self._loaded: RaftLog | None = None
        self._read = _Read.IDLE
        self._reader: Callable[[], list[Entry]] | None = None  # continues at `next_read`
        self._has_advanced = False  # the receiver has received entries
        self._lowest_lag_bytes: int | None = None  # the lowest lag since it first advanced
        self._is_too_slow = False

    def needs_read(self) -> bool:
        """True if the driver has yet to call `start_read`."""
        return self._read is _Read.WANTED

    def is_waiting(self) -> bool:
        """True from a miss of `source` until `fill`."""
        return self._read is not _Read.IDLE

    def last_loaded(self) -> int:
        """The last entry that was read back and is still held; 0 if there is none."""
        return 0 if self._loaded is None else self._loaded.last

    def advance(self, position: int) -> None:
        """Record that the receiver no longer needs the entries up to `position`."""
        if position > self.position:
            self.position = position
            self._has_advanced = True

    def note_lag(self, lag_bytes: int, max_growth_bytes: int) -> bool:
        """Record the receiver's lag. True once, when it has grown too far above its lowest."""
        if not self._has_advanced or self._is_too_slow:
            return False
        if self._lowest_lag_bytes is None or lag_bytes < self._lowest_lag_bytes:
            self._lowest_lag_bytes = lag_bytes
        self._is_too_slow = lag_bytes - self._lowest_lag_bytes > max_growth_bytes
        return self._is_too_slow

    def source(self, first: int) -> RaftLog | None:
        """Return a log that has entry `first` in memory; None until it has been read back."""
        self.position = min(self.position, first - 1)
        if first >= self._log.first:
            self._loaded = None
            return self._log
        loaded = self._loaded
        if loaded is not None and loaded.first <= first <= loaded.last:
            return loaded
        self._loaded = None
        if self._read is _Read.IDLE:
            self._read = _Read.WANTED
            if first != self.next_read:
                self.next_read, self._reader = first, None
        return None

    def start_read(self, log_reader: LogReader) -> Callable[[], list[Entry]]:
        """Return the function that reads the entries for `fill`; it continues the last read."""
        assert self._read is _Read.WANTED, "a read that no receiver waits for"
        self._read = _Read.RUNNING
        if self._reader is None:
            self._reader = log_reader(self.next_read)
        return self._reader

    def fill(self, stored: list[Entry], commit: int) -> bool:
        """Take the entries that were read. False if they skip one that is needed."""
        log, first = self._log, self.next_read
        if first <= log.compacted:  # an acknowledgement has overtaken the read
            self._read, self._reader = _Read.IDLE, None
            return True
        entries: list[Entry] = []
        for entry in stored:
            expected = first + len(entries)
            if entry.index < expected or entry.term != log.term_at(entry.index):
                continue
            if entry.index > expected:
                return False
            if entry.index > commit:
                # An uncommitted entry may still be replaced. The reader cannot go back to this
                # entry, so the next read needs a new reader.
                self._reader = None
                break
            entries.append(entry)
        self._loaded = RaftLog(first - 1, log.term_at(first - 1), entries)
        self.next_read = first + len(entries)
        self._read = _Read.IDLE
        return True

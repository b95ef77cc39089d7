"""The committed entries that one lagging follower or observer has yet to receive.

A backlog has two effects. The log retains the entries after its position, so that one snapshot is
enough for its receiver (`replica/retention.py`). And it holds the next few of those that were
evicted from memory: the sender asks `source`, and if that returns None, the driver reads the
write-ahead log and calls `fill`.

A member that restarts from a long log reads it back in the same way, as its own receiver.

The write-ahead log also has entries that a later leader replaced. The log still knows the term of
each evicted entry, and index and term identify an entry (Paper 5.3), so `fill` skips the others.
"""

from __future__ import annotations

from collections.abc import Callable

from kvraft.core.raft.entry import Entry
from kvraft.core.raft.log import RaftLog

LogReader = Callable[[int], Callable[[], list[Entry]]]
"""Reads evicted entries back from the disk; see `Storage.log_reader`."""


class Backlog:
    """The position of one receiver that is catching up, and the entries read back for it."""

    def __init__(self, log: RaftLog, position: int, member: int = 0) -> None:
        self.member = member  # 0: an observer
        self.position = position  # the receiver has, or is being sent, the state up to this entry
        self.snapshot_bytes = 0  # sent to it so far, if that is not the snapshot on the disk
        self.lowest_lag_bytes: int | None = None  # since it receives entries
        self.has_advanced = False  # it has received entries
        self.is_too_slow = False  # its lag has grown since then

        self.next_read = 0  # the index that the next read must begin with
        self.needs_read = False  # the driver has yet to start that read
        self.reader: Callable[[], list[Entry]] | None = None  # the driver's; None: open a new one
        self.is_waiting = False  # for `fill`
        self._log = log
        self._loaded: RaftLog | None = None

    def advance(self, position: int) -> None:
        """Record that the receiver no longer needs the entries up to `position`."""
        if position > self.position:
            self.position = position
            self.has_advanced = True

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
        if not self.is_waiting:
            self.is_waiting = self.needs_read = True
            if first != self.next_read:
                self.next_read, self.reader = first, None
        return None

    def open_reader(self, log_reader: LogReader) -> Callable[[], list[Entry]]:
        """Return the function that reads the entries for `fill`; it continues the last read."""
        if self.reader is None:
            self.reader = log_reader(self.next_read)
        return self.reader

    def fill(self, stored: list[Entry], commit: int) -> bool:
        """Take the entries that `reader` returned. False if they skip one that is needed."""
        log, first = self._log, self.next_read
        if first <= log.compacted:  # an acknowledgement has overtaken the read
            self.is_waiting, self.reader = False, None
            return True
        entries: list[Entry] = []
        for entry in stored:
            expected = first + len(entries)
            if entry.index < expected or entry.term != log.term_at(entry.index):
                continue
            if entry.index > expected:
                return False
            if entry.index > commit:  # it may yet be replaced, and the reader cannot go back
                self.reader = None
                break
            entries.append(entry)
        self._loaded = RaftLog(first - 1, log.term_at(first - 1), entries)
        self.next_read = first + len(entries)
        self.is_waiting = False
        return True

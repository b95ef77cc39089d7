"""The in-memory part of the replicated log.

Tracks entries, their sizes and how far they are durable. It is independent of roles, peers and
commit rules, and does no I/O: its owner reports which entries are durable.

Old entries leave in two ways. *Compacted* entries are gone, because a snapshot replaces them.
*Evicted* entries are only on the disk: the log still knows their terms, and `backlog.py` reads them
back. So `compacted < first`, and the entries between the two are evicted.

Invariants:
- entries are contiguous: `entries[i].index == first + i`, `last == first + len(entries) - 1`,
  and their terms never decrease;
- `durable <= persisting_index <= last`: entries up to `durable` are on disk, those up to
  `persisting_index` are on disk or being written;
- `sizes[i]` is the running total of bytes before `entries[i]`, with one more item than
  entries, so that the size of any slice is one subtraction;
- `configs` holds the indexes of the CONFIG entries not yet applied, ascending.

Paper: 5.3 (log matching), section 7 (compaction).
"""

from bisect import bisect_left, bisect_right
from collections import deque
from itertools import accumulate, repeat
from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.core.raft import limits
from kvraft.core.raft.entry import Entry, EntryKind
from kvraft.core.raft.message import make_entry
from kvraft.lib.limits import ENTRY_OVERHEAD_BYTES

if TYPE_CHECKING:
    from collections.abc import Sequence

_NORMAL: Final = int(EntryKind.NORMAL)
UNKNOWN_TERM: Final = -1


def _term_of(entry: Entry) -> int:
    return entry[0]


class _Run(NamedTuple):
    """Consecutive evicted entries of one term."""

    last: int
    term: int
    offset: int  # `RaftLog.offset` at `last`


def _last_of_run(run: _Run) -> int:
    return run.last


class RaftLog:
    """Entries after a snapshot, with marks for the durable ones."""

    __slots__ = (
        "_evicted",
        "base_term",
        "compacted",
        "configs",
        "durable",
        "entries",
        "first",
        "persisting_index",
        "last",
        "sizes",
    )

    def __init__(self, base_index: int, base_term: int, entries: list[Entry]) -> None:
        """A log that starts after (base_index, base_term) and whose entries are durable."""
        self.compacted = base_index
        self.first = base_index + 1  # the first entry in memory
        self.base_term = base_term  # of the entry before `first`
        # `_evicted` describes the entries from `compacted` to `first - 1`. It may be empty if no
        # entry is evicted.
        self._evicted: list[_Run] = []
        self.entries: list[Entry] = []
        self.sizes = [0]
        self.last = base_index
        self.configs: deque[int] = deque()
        self.durable = self.persisting_index = base_index
        self.append_durable(entries)

    def term_at(self, index: int) -> int:
        """The term of the entry at `index`; UNKNOWN_TERM if it is compacted or not there."""
        first = self.first
        if first <= index <= self.last:
            return self.entries[index - first].term
        if index == first - 1:
            return self.base_term
        return self._run_of(index).term if self.compacted <= index < first else UNKNOWN_TERM

    def _run_of(self, index: int) -> _Run:
        return self._evicted[bisect_left(self._evicted, index, key=_last_of_run)]

    def offset(self, index: int) -> int:
        """The bytes of all entries up to `index` since the last `reset`.

        For an evicted or compacted entry, this is the offset of a later one that is known.
        """
        if index >= self.first - 1:
            return self.sizes[index - self.first + 1]
        return self._run_of(index).offset if self._evicted else self.sizes[0]

    def last_term(self) -> int:
        return self.entries[-1].term if self.entries else self.base_term

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """True if a log ending there is at least as up to date as this one (Paper 5.4.1)."""
        own_term = self.last_term()
        return last_term > own_term or (last_term == own_term and last_index >= self.last)

    def slice(self, first: int, last: int) -> list[Entry]:
        """The entries from `first` to `last`, both included."""
        offset = self.first
        return self.entries[first - offset : last - offset + 1]

    def size_between(self, after: int, last: int) -> int:
        """The bytes of the entries after `after`, up to `last`."""
        offset = self.first - 1
        return self.sizes[last - offset] - self.sizes[after - offset]

    def fit(self, first: int, last: int, max_bytes: int) -> int:
        """Return the last index up to `last` such that the entries from `first` fit `max_bytes`.

        Returns at least `first`, however large that entry is.
        """
        offset = self.first - 1
        sizes = self.sizes
        start = first - 1 - offset
        limit = sizes[start] + max_bytes
        end = last - offset
        if sizes[end] <= limit:
            return last
        return offset + max(bisect_right(sizes, limit, start + 1, end) - 1, start + 1)

    def index_before_tail(self, last: int, max_bytes: int) -> int:
        """The lowest index such that the entries after it, up to `last`, fit in `max_bytes`."""
        offset = self.first - 1
        return offset + bisect_left(self.sizes, self.sizes[last - offset] - max_bytes)

    def append_payloads(self, term: int, payloads: Sequence[bytes]) -> None:
        """Append one NORMAL entry of `term` per payload."""
        count = len(payloads)
        index = self.last + 1
        self.last += count
        sizes = self.sizes
        if count == 1:
            data = payloads[0]
            self.entries.append(make_entry((term, index, _NORMAL, data)))
            sizes.append(sizes[-1] + len(data) + ENTRY_OVERHEAD_BYTES)
            return
        self.entries.extend(
            map(
                make_entry,
                zip(repeat(term), range(index, index + count), repeat(_NORMAL), payloads),
            )
        )
        total = sizes.pop()
        sizes.extend(
            accumulate([len(data) + ENTRY_OVERHEAD_BYTES for data in payloads], initial=total)
        )

    def append(self, entries: list[Entry]) -> None:
        """Append entries that follow the last one."""
        if not entries:
            return
        assert entries[0].index == self.last + 1, "a gap in the log"
        self.entries.extend(entries)
        self.last += len(entries)
        sizes = self.sizes
        total = sizes.pop()
        sizes.extend(
            accumulate([len(entry[3]) + ENTRY_OVERHEAD_BYTES for entry in entries], initial=total)
        )
        configs = [entry[1] for entry in entries if entry[2]]
        if configs:
            self.configs.extend(configs)

    def append_durable(self, entries: list[Entry]) -> None:
        """Append entries that were read from the disk."""
        self.append(entries)
        self.durable = self.persisting_index = self.last

    def merge(self, prev_index: int, entries: list[Entry], commit: int) -> None:
        """Make the log hold `entries` after `prev_index`, which is known to match.

        Equal entries stay; from the first difference on the new entries replace
        the old (Paper 5.3). A difference at or below `commit` breaks Raft itself.
        """
        have = self.last - prev_index
        if have > 0 and entries:
            own = self.entries
            offset = prev_index + 1 - self.first
            overlap = min(have, len(entries))
            same = 0
            while same < overlap and own[offset + same][0] == entries[same][0]:
                same += 1
            if same < overlap:
                assert prev_index + same >= commit, "a committed entry would be overwritten"
                self.truncate(prev_index + same)
            entries = entries[same:]
        self.append(entries)

    def truncate(self, last: int) -> None:
        """Drop everything after `last`."""
        count = last - self.first + 1
        del self.entries[count:]
        del self.sizes[count + 1 :]
        self.last = last
        self.persisting_index = min(self.persisting_index, last)
        self.durable = min(self.durable, last)
        while self.configs and self.configs[-1] > last:
            self.configs.pop()

    def reset(self, base_index: int, base_term: int) -> None:
        """Restart the log after a snapshot."""
        self.first = base_index + 1
        self.base_term = base_term
        self.entries = []
        self.sizes = [0]
        self._evicted = []
        self.compacted = self.last = self.durable = self.persisting_index = base_index
        self.configs.clear()

    def compact(self, index: int) -> None:
        """Drop everything up to and including `index`."""
        if index >= self.first - 1:
            self._free(index)
            self._evicted = []
        else:
            del self._evicted[: bisect_left(self._evicted, index, key=_last_of_run)]
        self.compacted = max(self.compacted, index)

    def evict(self, index: int) -> None:
        """Drop the entries up to and including `index` from memory only."""
        last = self.first - 1
        if not self._evicted:
            self._evicted.append(_Run(last, self.base_term, self.sizes[0]))
        while last < index:
            term = self.term_at(last + 1)
            last = self.last_not_after_term(
                self.fit(last + 1, index, limits.EVICTED_RUN_BYTES), term
            )
            self._evicted.append(_Run(last, term, self.offset(last)))
        self._free(index)

    def _free(self, index: int) -> None:
        assert index <= self.durable, "compaction of entries that are not durable"
        self.base_term = self.term_at(index)
        count = index - self.first + 1
        del self.entries[:count]
        del self.sizes[:count]
        self.first = index + 1

    def applied(self, index: int) -> None:
        """Forget the CONFIG entries up to `index`, which are now applied."""
        configs = self.configs
        while configs and configs[0] <= index:
            configs.popleft()

    def last_not_after_term(self, index: int, term: int) -> int:
        """The last position up to `index` whose term is at most `term` (Paper 5.3, end).

        Compacted entries count as a match: they are committed.
        """
        end = min(index, self.last)
        if end >= self.first:
            count = bisect_right(self.entries, term, 0, end - self.first + 1, key=_term_of)
            end = self.first - 1 + count
        if self.compacted < end < self.first:
            ends = [run.last for run in self._evicted if run.term <= term]
            return min(end, ends[-1]) if ends else self.compacted
        return end

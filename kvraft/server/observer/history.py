"""The checksum by which a source verifies that an observer's log is a prefix of its own.

Cluster id, index and term do not identify a history: a cluster that is bootstrapped again, or
forced from a member that was behind, repeats all three. Most entries do identify it. They contain
a request id, a timestamp or a random number that no other process generates, and the leader that
appended such an entry had only one log before it. So the checksum covers the log from its last
unique entry on, and needs no stored state: it also works with data and leaders of any release.
"""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING, Final

from kvraft.core.raft.entry import EntryKind
from kvraft.core.store.request import Op, op_of

if TYPE_CHECKING:
    from kvraft.core.raft.entry import Entry
    from kvraft.core.replica.replica import Replica

UNKNOWN: Final = 0
_ORIGIN: Final = 1  # before the first entry that a checksum covers
_CHECKSUM_BYTES: Final = 8


def log_checksum(replica: Replica, index: int) -> int:
    """The checksum of the log up to `index`; UNKNOWN if the necessary entries are not in memory."""
    log = replica.core.log
    known = {0: _ORIGIN, **replica.snapshot_checksums}
    tail: list[Entry] = []
    while index not in known:
        if not log.first <= index <= log.last:
            return UNKNOWN
        tail += log.slice(index, index)
        index = 0 if _is_unique(tail[-1]) else index - 1
    checksum = known[index]
    if checksum == UNKNOWN:
        return UNKNOWN
    for entry in reversed(tail):
        digest = sha256(b"%d %d %d %d " % (checksum, entry.term, entry.index, entry.kind))
        digest.update(entry.data)
        checksum = int.from_bytes(digest.digest()[:_CHECKSUM_BYTES], "big")
    return checksum


def _is_unique(entry: Entry) -> bool:
    """False for a leader's empty first entry, and for the kinds of entries that bootstrapping and
    `--force-new-cluster` derive from their input alone."""
    return (
        entry.kind == EntryKind.NORMAL
        and bool(entry.data)
        and op_of(entry.data) != Op.DELETE_RECORD
    )

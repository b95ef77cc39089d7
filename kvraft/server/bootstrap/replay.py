"""Computes the state in a data directory offline, with the code of a running member.

A replica without ticks and peers only applies committed entries. So the tools see exactly the state
that a start would reach, and entries are interpreted in only one place.
"""

import random
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple

from kvraft.core.raft.backlog import Backlog, LogReader
from kvraft.core.raft.entry import Entry, EntryKind
from kvraft.core.replica import membership
from kvraft.core.replica.authorization import RECORD_OPS
from kvraft.core.replica.replica import Replica, ReplicaSettings
from kvraft.core.store.node import Directory
from kvraft.core.store.request import Request, decode_request, op_of
from kvraft.core.store.store import Store
from kvraft.errors import StorageError
from kvraft.lib.clock import ManualClock
from kvraft.lib.versions import CLUSTER_VERSION
from kvraft.server.bootstrap import replica_builder
lazy from kvraft.core.replica.outcomes import MemberInfo
lazy from kvraft.core.storage import Recovered
lazy from kvraft.core.store.machine import Machine

_ELECTION_TICKS: Final = 10  # arbitrary: replay never ticks
_CONFIG: Final = ReplicaSettings(
    name="",
    client_urls=(),
    tick_ms=100,
    election_ticks=_ELECTION_TICKS,
    request_timeout_ms=1000,
    snapshot_count=1 << 62,
    snapshot_keep_entries=0,
    cluster_version=CLUSTER_VERSION,
    publishes=False,
)


class StoreSummary(NamedTuple):
    """The number of nodes in a store, and its digest."""

    keys: int
    directories: int
    with_ttl: int
    digest: bytes  # equal for equal stores


class NoMachine:
    """Stands in for an application's state machine, whose code the tools do not have.

    Commands change no key, so every tool skips them. Detach it before the store is saved, or the
    snapshot would hold an empty state for the machine.
    """

    def __init__(self) -> None:
        # `skipped` names the first snapshot or entry that needed the machine, if any did.
        self.skipped = ""

    def apply(self, command: bytes, index: int) -> None:
        self.skipped = self.skipped or f"entry {index} of the log"

    def snapshot(self) -> Iterable[bytes]:
        return ()

    def restore(self, parts: Iterable[bytes]) -> None:
        self.skipped = self.skipped or "the snapshot"


def replay(
    recovered: Recovered,
    store: Store,
    commit: int,
    log_reader: LogReader | None = None,
    machine: Machine | None = None,
) -> Replica:
    """Apply the log to the store of its snapshot, up to an index that the log reaches.

    Evicted entries need a `log_reader`, and the replica takes over `recovered.evicted`.
    """
    hard_state = recovered.hard_state._replace(commit=commit)
    replica = replica_builder.build_replica(
        _CONFIG,
        replica_builder.raft_settings(recovered.identity.member_id, _ELECTION_TICKS),
        random.Random(0),
        ManualClock(),
        1,
        recovered._replace(hard_state=hard_state),
        store,
        machine,
    )
    while replica.applied_index < commit:
        work = replica.take_work()
        if replica.core.replay.needs_read():
            _read_back(replica.core.replay, commit, log_reader)
            if work is None:
                continue
        assert work is not None, "committed entries are missing"
        if work.persist is not None:
            replica.persisted(work.persist)
        replica.apply(work.committed)
    return replica


def apply_next(replica: Replica, entries: list[Entry]) -> None:
    """Continue a `replay` to the end of its log, and then with these further entries."""
    replica.core.append_committed(entries)
    while replica.applied_index < replica.core.commit:  # a large v3 command takes several slices
        replica.apply(replica.core.take_committed())


def members_at(
    recovered: Recovered, store: Store, commit: int, log_reader: LogReader | None = None
) -> Replica:
    """Like `replay`, but for membership changes only: fast, and `store` is not modified.

    The other entries are left out, so the replica's indices are not those of the log. Without a
    `log_reader`, so are the evicted entries that only change a member's records.
    """
    records = Store()
    for name, value in store.records().items():
        if name.startswith(membership.SERVER_RECORDS):
            records.apply(Request.put_record(name, value, new=True))
    evicted: Iterable[Entry] = replica_builder.evicted_configs(recovered)
    if log_reader is not None:
        evicted = _evicted_entries(recovered, log_reader)
    kept = (
        entry
        for entry in chain(evicted, recovered.entries)
        if entry.index <= commit and _concerns_members(entry)
    )
    first = 1 if recovered.snapshot is None else recovered.snapshot.index + 1
    entries = [entry._replace(index=index) for index, entry in enumerate(kept, first)]
    renumbered = recovered._replace(entries=entries)
    return replay(renumbered, records, last_index(renumbered))


def latest_members(recovered: Recovered, store: Store) -> list[MemberInfo]:
    """Return the members at the end of the log, whether committed or not, also after eviction."""
    return list(members_at(recovered, store, last_index(recovered)).members.values())


def last_index(recovered: Recovered) -> int:
    if recovered.entries:
        return recovered.entries[-1].index
    return recovered.snapshot.index if recovered.snapshot is not None else 0


def committed_index(recovered: Recovered, store: Store, log_reader: LogReader | None = None) -> int:
    """Return the index of the last entry that is known to be committed.

    The commit index on disk lags behind. A sole voter needs no other vote, so every durable entry
    is committed, up to and including the first membership change.
    """
    commit = recovered.hard_state.commit
    members = members_at(recovered, store, commit, log_reader)
    if members.core.membership.voters != (recovered.identity.member_id,):
        return commit
    for entry in recovered.entries:
        if entry.index > commit:
            commit = entry.index
            if entry.kind == EntryKind.CONFIG:
                break
    return commit


def summarize_store(store: Store, digest: bytes | None = None) -> StoreSummary:
    """Summarize a store. Pass its `digest` if that is already known."""
    keys = with_ttl = 0
    directories = [store.root]
    for directory in directories:  # grows during the walk
        for node in directory.children.values():
            with_ttl += node.expiration_ns != 0
            if isinstance(node, Directory):
                directories.append(node)
            else:
                keys += 1
    return StoreSummary(keys, len(directories) - 1, with_ttl, digest or store.digest())


def _evicted_entries(recovered: Recovered, log_reader: LogReader) -> Iterator[Entry]:
    """Yield the entries between the snapshot and `recovered.entries`."""
    if recovered.evicted is None:
        return
    log = recovered.evicted.log
    backlog = Backlog(log, log.compacted)
    index = log.compacted + 1
    while index < log.first:
        loaded = backlog.source(index)
        if loaded is None:
            _read_back(backlog, log.first - 1, log_reader)
        else:
            yield from loaded.entries
            index = loaded.last + 1


def _read_back(backlog: Backlog, commit: int, log_reader: LogReader | None) -> None:
    """Load the next evicted entries into a backlog that waits for them. Raises StorageError."""
    assert log_reader is not None, "evicted entries need a reader"
    if not backlog.fill(backlog.start_read(log_reader)(), commit):
        raise StorageError(
            f"entry {backlog.next_read} was purged while the log was read; try again"
        )


def _concerns_members(entry: Entry) -> bool:
    if entry.kind == EntryKind.CONFIG or not entry.data:
        return True
    if op_of(entry.data) not in RECORD_OPS:
        return False
    return decode_request(entry.data)[1].record_name.startswith(membership.SERVER_RECORDS)

"""Data directories made without running a member, as a stopped one would leave them."""

from collections.abc import Sequence
from pathlib import Path

from kvraft.core.raft.entry import Entry, EntryKind, HardState, SnapshotMeta
from kvraft.core.storage import Identity, PosixFiles, Recovered, Storage, wal
from kvraft.core.store import limits as store_limits
from kvraft.core.store.request import Op, Request, encode_request
from kvraft.core.store.store import Store
from kvraft.server.bootstrap import replica_builder
from kvraft.server.bootstrap.replay import replay
from tests.core.replica.replicas import infos

CLUSTER_ID = 0xC1
START_NS = 1_800_000_000 * 10**9


def requests(count: int) -> list[Request]:
    """A mix of requests: a time sync, keys, a key with a TTL, directories and an auth record."""
    keys = [Request(Op.SET, b"/dir/%d" % number, b"value %d" % number) for number in range(count)]
    return [
        Request(Op.SYNC, b"", time_ns=START_NS),
        Request(Op.SET, b"/ttl", b"soon", ttl_seconds=1000),
        Request(Op.SET, b"/empty", directory=True),
        Request(Op.PUT_RECORD, b"/2/users/root", b'{"user":"root"}', directory=True),
        *keys,
    ]


def log_of(member_count: int, written: Sequence[Request], commit: int | None = None) -> Recovered:
    """The log of member 1, which led in term 2."""
    entries, _ = replica_builder.initial_entries(infos(member_count))
    entries.append(Entry(2, len(entries) + 1, EntryKind.NORMAL, b""))
    for request in written:
        index = len(entries) + 1
        entries.append(Entry(2, index, EntryKind.NORMAL, encode_request(index, request)))
    state = HardState(2, 1, len(entries) if commit is None else commit)
    return Recovered(Identity(1, CLUSTER_ID), state, None, entries, [])


def make(
    path: Path,
    *,
    member_count: int = 1,
    keys: int = 20,
    commit: int | None = None,
    snapshots_at: Sequence[int] = (),
    segment_bytes: int = wal.WAL_SEGMENT_BYTES,
) -> Recovered:
    """Write a data directory; snapshots cover the log up to the given indices."""
    files = PosixFiles()
    log = log_of(member_count, requests(keys), commit)
    first = member_count + 1
    state = log.hard_state._replace(commit=0)
    storage = Storage.create(
        files, str(path), log.identity, log.entries[:first], state, segment_bytes=segment_bytes
    )
    for entry in log.entries[first:]:
        commit_now = min(entry.index - 1, log.hard_state.commit)
        storage.save(log.hard_state._replace(commit=commit_now), [entry], True)
        if entry.index in snapshots_at:
            storage.save(log.hard_state._replace(commit=entry.index), [], True)
            _snapshot(storage, log, entry.index)
    storage.save(log.hard_state, [], True)
    storage.close()
    return log


def _snapshot(storage: Storage, log: Recovered, index: int) -> None:
    replica = replay(log, Store(), index)
    meta = SnapshotMeta(index, replica.applied_term, replica.core.membership)
    writer = storage.snapshot_writer(meta)
    for chunk in replica.store.snapshot().chunks(store_limits.SNAPSHOT_CHUNK_NODES):
        writer.write(chunk)
    writer.commit()


def contents(path: Path) -> dict[str, bytes]:
    """All files below a directory."""
    return {str(file): file.read_bytes() for file in path.rglob("*") if file.is_file()}


class UnsyncedFiles(PosixFiles):
    def sync(self, handle: int) -> None:
        pass

    def sync_dir(self, path: str) -> bool:
        return True

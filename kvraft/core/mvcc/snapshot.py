"""The v3 part of a snapshot, as a sequence of sections, and back. `store.snapshot` encodes them.

    [0, revision, compacted revision, lease clock, [[member id, alarm], ...]]
    [1, [[deadline, id, TTL, epoch], ...]]                               leases, oldest first
    [2, [[key, create revision, mod revision, version, value, lease], ...]]
    [3, number of leases and records]

Records come in two runs: the keys that were last written before the compacted revision, in key
order, then the history from that revision on. The sections depend on the applied log alone.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final
from zlib import crc32

from msgpack import packb

from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.leases import Lease, LeaseClock, Leases
from kvraft.core.mvcc.messages import AlarmMember, KeyValue
from kvraft.core.mvcc.slices import BATCH, Meter, Steps
from kvraft.core.mvcc.store import MvccStore

SECTION_ROWS: Final = 500  # restoring one takes about 2 ms
SECTION_BYTES: Final = 1 << 20  # a section ends early at large values: 1 ms of copying

HEADER, LEASES, RECORDS, END = range(4)
_RECORD_TYPES: Final = [bytes, int, int, int, bytes, int]


class MvccView:
    """A store as of the moment of opening; it must be closed."""

    def __init__(self, store: MvccStore) -> None:
        keyspace = store.keyspace
        self._keyspace: KeySpace | None = keyspace
        self._revision, self._compacted = keyspace.revision, keyspace.compacted
        self._header = [
            HEADER,
            self._revision,
            self._compacted,
            store.leases.clock,
            [*store.alarms],
        ]
        self._leases = list(store.leases.by_id.values())
        keyspace.pin(self._compacted)

    def sections(self) -> Iterator[list[Any] | None]:
        """Yield the sections, and None after a slice of work that has not filled one."""
        assert self._keyspace is not None, "the view is closed"
        yield self._header
        for start in range(0, len(self._leases), SECTION_ROWS):
            yield [LEASES, self._leases[start : start + SECTION_ROWS]]
        count = len(self._leases)
        for records in _record_groups(self._keyspace, self._compacted, self._revision):
            count += len(records)
            yield [RECORDS, records] if records else None
        yield [END, count]

    def close(self) -> None:
        if self._keyspace is not None:
            self._keyspace.unpin(self._compacted)
            self._keyspace = None


def hash_keys(keyspace: KeySpace, revision: int) -> Steps[int]:
    """Return a checksum of the records up to a readable revision; equal on equal members."""
    compacted, checksum = keyspace.compacted, 0
    keyspace.pin(compacted)
    try:
        for records in _record_groups(keyspace, compacted, revision):
            if records:
                checksum = crc32(packb(records), checksum)
            yield
    finally:
        keyspace.unpin(compacted)
    return checksum


def _record_groups(keyspace: KeySpace, compacted: int, revision: int) -> Iterator[list[KeyValue]]:
    """Yield the records in groups. Empty groups are pauses, and differ between members."""
    group: list[KeyValue] = []
    size, meter = 0, Meter()
    for batch in _record_batches(keyspace, compacted, revision):
        for record in batch:
            group.append(record)
            size += len(record.key) + len(record.value)
            if len(group) >= SECTION_ROWS or size >= SECTION_BYTES:
                yield group
                group, size, meter = [], 0, Meter()
        if meter.spend(1 + BATCH // 8):
            yield []
    yield group


def _record_batches(keyspace: KeySpace, compacted: int, revision: int) -> Iterator[list[KeyValue]]:
    if compacted:
        for page, low, high in keyspace.index.spans(b"", None, BATCH):
            records = page.records(low, high, compacted)
            yield [record for record in records if record.mod_revision < compacted]
    yield from keyspace.changes(compacted, revision)


class MvccRestorer:
    """Builds a store from its sections. Corrupt ones may raise any exception."""

    def __init__(self, kind: int, revision: int, compacted: int, clock: Any, alarms: Any) -> None:
        _require(kind == HEADER and 0 <= compacted <= revision and revision > 0)
        leases = Leases(LeaseClock(*_integers(clock)))
        self.store = MvccStore(KeySpace(*_integers([revision, compacted])), leases)
        self.store.alarms = [AlarmMember(*_integers(alarm)) for alarm in alarms]
        self.is_complete = False
        self._last_revision = 0

    def feed(self, kind: int, rows: Any) -> None:
        _require(kind in (LEASES, RECORDS, END) and not self.is_complete)
        if kind == END:
            leases, keyspace = self.store.leases.by_id, self.store.keyspace
            _require(rows == len(leases) + keyspace.record_count)
            _require(all(lease_id in leases for lease_id in keyspace.lease_keys))
            self.is_complete = True
            return
        for row in rows:
            if kind == LEASES:
                lease = Lease(*_integers(row))
                _require(lease.id not in self.store.leases.by_id)
                self.store.leases.put(lease)
            else:
                self._add_record(row)

    def _add_record(self, row: list[Any]) -> None:
        _require([type(field) for field in row] == _RECORD_TYPES)
        record, keyspace = KeyValue(*row), self.store.keyspace
        _require(
            bool(record.key) and self._last_revision <= record.mod_revision <= keyspace.revision
        )
        # A deleted key on a lease could never be detached from it.
        _require(record.version > 0 or record == KeyValue(record.key, 0, record.mod_revision))
        if record.mod_revision >= keyspace.compacted:
            self._last_revision = record.mod_revision
        keyspace.append(record)


def _integers(row: list[Any]) -> list[int]:
    _require(all(type(field) is int for field in row))
    return row


def _require(consistent: bool) -> None:
    if not consistent:
        raise ValueError("inconsistent v3 data")

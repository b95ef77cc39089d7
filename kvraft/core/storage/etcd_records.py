"""The v3 records in etcd's bucket `key`, which has one item for each, in the order of revisions.

`etcd_snapshot` writes the items, and `tools.admin.etcd_database` reads them. This module has what
those two do for each record, so that it can be compiled.
"""

from bisect import bisect_right
from collections.abc import Callable, Container, Iterator
from heapq import heappop, heappush, heappushpop
from operator import attrgetter
from typing import Final

from kvraft.core.mvcc.index import MOD_REVISION
from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.messages import KeyValue
from kvraft.core.mvcc.snapshot import SECTION_ROWS
from kvraft.core.storage.etcd_buckets import REVISION_NAME, SEPARATOR, TOMBSTONE_MARK
from kvraft.lib.go.bbolt import FormatError, Item
from kvraft.lib.go.bbolt_writer import Items
from kvraft.lib.protobuf import DecodeError, Message, decode, encode

# The limit on fields in one protobuf message. A role at kvraft's size limit has about 16,000.
_MAX_FIELDS: Final = 100_000
# Key revisions, the auth revision and the consistent index must be below this limit.
# That leaves half of the positive int64 range for later writes.
MAX_REVISION: Final = 1 << 62

_NAME_BYTES: Final = REVISION_NAME.size
# Code compiled by mypyc looks up a method on each call. These aliases avoid the lookup.
_pack_name: Final = REVISION_NAME.pack
_unpack_name: Final = REVISION_NAME.unpack


# --- writing ---------------------------------------------------------------------------------


def record_items(runs: list[list[KeyValue]], store_revision: int) -> Items:
    """Yield the items for these runs of records, each of which is sorted by revision."""
    revision = position = 0
    for record in merge(runs, MOD_REVISION):
        if record is None:
            yield None
            continue
        position = position + 1 if record.mod_revision == revision else 0
        revision = record.mod_revision
        name = _pack_name(revision, SEPARATOR, position)
        if record.version:
            yield name, encode(record)
        else:
            yield name + TOMBSTONE_MARK, encode(KeyValue(record.key))
    if revision < store_revision:  # `etcdutl --bump-revision` counts from the last name
        yield _pack_name(store_revision, SEPARATOR, 0), b""


def merge[T](runs: list[list[T]], key: Callable[[T], int | bytes]) -> Iterator[T | None]:
    """Merge sorted runs stably. None is a pause: `heapq.merge` would visit all runs at once."""
    # Each item of the heap is a row's key, the number of its run, and its position in that run.
    heap: list[tuple[int | bytes, int, int]] = []
    for number, run in enumerate(runs):
        heappush(heap, (key(run[0]), number, 0))
        yield None
    while heap:
        _, number, position = heappop(heap)
        run = runs[number]
        while position + 1 < len(run):
            yield run[position]
            # This takes one comparison while the same run continues, as it does in a history.
            _, number, position = heappushpop(heap, (key(run[position + 1]), number, position + 1))
            run = runs[number]
        yield run[position]


# --- reading ---------------------------------------------------------------------------------


class History:
    """Collects the records that a compaction keeps, also if etcd has not finished it."""

    def __init__(self, compacted: int) -> None:
        self.compacted = compacted
        self.revision = max(1, compacted)
        self._older: dict[bytes, KeyValue] = {}  # each key's state before `compacted`
        self._newer: list[KeyValue] = []

    def add(self, items: list[Item]) -> None:
        """Add the next items of the bucket. Raises FormatError."""
        for offset, name, value in items:
            is_tombstone = name[_NAME_BYTES:] == TOMBSTONE_MARK
            revision = revision_of(offset, name[:-1] if is_tombstone else name)
            self.revision = max(self.revision, revision)
            # `etcdutl snapshot restore --bump-revision` writes an empty record.
            if not (value or is_tombstone):
                continue
            record = decode_item(KeyValue, offset, value)
            if is_tombstone:
                is_valid = not (record.version or record.value)
                record = KeyValue(record.key, mod_revision=revision)
            else:
                is_valid = record.version > 0 and 0 < record.create_revision <= revision
            if not (is_valid and record.key and record.mod_revision == revision > 0):
                raise FormatError(offset, f"the record of revision {revision} is invalid")
            if revision >= self.compacted:
                self._newer.append(record)
            elif is_tombstone:
                self._older.pop(record.key, None)
            else:
                self._older[record.key] = record

    def move_to(self, keyspace: KeySpace, leases: Container[int]) -> list[bytes]:
        """Fill an empty key space. Returns the keys whose missing lease was removed."""
        records = sorted(self._older.values(), key=attrgetter("key"))
        # The records from here on follow the compacted revision.
        end = len(records) + bisect_right(self._newer, self.compacted, key=MOD_REVISION)
        records += self._newer
        self._older, self._newer = {}, []
        detached = _detach_missing_leases(records, leases)
        for start in range(0, end, SECTION_ROWS):
            keyspace.extend(records[start : min(start + SECTION_ROWS, end)])
        del records[:end]
        keyspace.extend_history(records)
        return detached


def _detach_missing_leases(records: list[KeyValue], leases: Container[int]) -> list[bytes]:
    """Bugs of etcd leave keys without their lease. They never expire there either."""
    positions: dict[bytes, int] = {}
    for position, record in enumerate(records):
        if record.lease and record.lease not in leases:
            positions[record.key] = position
        elif positions:
            positions.pop(record.key, None)
    for position in positions.values():
        records[position] = records[position]._replace(lease=0)
    return list(positions)


def revision_of(offset: int, name: bytes) -> int:
    """Return the revision in a revision name. Raises FormatError."""
    if len(name) == _NAME_BYTES:
        fields: tuple[int, bytes, int] = _unpack_name(name)
        revision, separator, _ = fields
        if separator == SEPARATOR and 0 <= revision < MAX_REVISION:
            return revision
    raise FormatError(offset, "invalid revision")


def decode_item[M: Message](message: type[M], offset: int, data: bytes) -> M:
    """Decode a message of any bucket. Raises FormatError."""
    try:
        return decode(message, data, _MAX_FIELDS)
    except DecodeError as error:
        raise FormatError(offset, f"cannot decode a record: {error}") from None

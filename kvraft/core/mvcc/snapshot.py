"""The v3 part of a snapshot, as a sequence of sections, and back. `store.snapshot` encodes them.

    [0, revision, compacted revision, lease clock, [[member id, alarm], ...]]
    [1, [[deadline, id, TTL, epoch], ...]]                               leases, oldest first
    [4, [[auth is enabled, auth revision]]]                 4 to 7 only after the first auth change
    [5, [[name, password hash, password revision, [role, ...]], ...]]    users
    [6, [[name, [[access, key, range end], ...]], ...]]                  roles
    [7, [[digest, deadline, [user, password revision]], ...]]            tokens
    [2, [[key, create revision, mod revision, version, value, lease], ...]]
    [3, number of rows]

Records come in two runs: the keys that were last written before the compacted revision, in key
order, then the history from that revision on. For example:

    revision    2        3        4        5           6
    write       put b    put a    put c    delete c    put b      then: compact at revision 5

    first run   a@3, b@2            what a read at revision 5 sees of the older records
    second run  c@5 (deleted), b@6  what a watch from revision 5 receives; c@4 is gone

So each key's versions are in order, and a restore only appends them.

`MvccView` writes the sections, and `MvccRestorer` reads them. Invariant: they depend on the applied
log alone, not on how far compacted records have been freed, or on writes while they are read.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, Final

from msgpack import Packer
from zlib_ng.zlib_ng import crc32

from kvraft.core.mvcc.auth import ROOT, Role, Token, User
from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.leases import Lease, LeaseClock, Leases
from kvraft.core.mvcc.messages import AlarmMember, Caller, KeyValue, Permission
from kvraft.core.mvcc.slices import BATCH, Meter, Steps
from kvraft.core.mvcc.store import MvccStore
from kvraft.lib.protobuf import new_message

SECTION_ROWS: int = 500  # restoring one takes about 2 ms
SECTION_ROLES: Final = 4  # each role may have thousands of permissions
# A section with large values ends early at this size, which takes 1 ms to copy.
SECTION_BYTES: Final = 1 << 20

# The kinds of sections; part of format 2.
HEADER: Final = 0
LEASES: Final = 1
RECORDS: Final = 2
END: Final = 3
AUTH: Final = 4
USERS: Final = 5
ROLES: Final = 6
TOKENS: Final = 7

_RECORD_FIELDS: Final = len(KeyValue._fields)

type Section = list[object]
"""A kind, followed by its fields as the module's docstring lists them."""


class MvccView:
    """A store as of the moment of opening; it must be closed.

    The view reads its records from the key space, and pins the history for that. A pin also keeps
    all later records, so once a compaction waits for it, the view collects the records that it has
    not yielded yet, and unpins. However slow its reader, it keeps no more than it shows.
    """

    def __init__(self, store: MvccStore) -> None:
        """Freeze the last committed revision. Of leases and auth, only references are copied."""
        keyspace = store.keyspace
        self.is_open = True
        self._keyspace: KeySpace | None = keyspace  # while it is pinned
        self._compacted = keyspace.compacted
        self._uncollected = _record_groups(keyspace, keyspace.compacted, keyspace.revision)
        self._collected: deque[list[KeyValue]] = deque()  # they precede the uncollected groups
        self._header: Section = [
            HEADER,
            keyspace.revision,
            self._compacted,
            store.leases.clock,
            [*store.alarms],
        ]
        auth = store.auth
        self._tables: list[tuple[int, Sequence[object]]] = [
            (LEASES, list(store.leases.by_id.values())),
            (AUTH, [[auth.is_enabled, auth.revision]] if auth.revision > 1 else []),
            (USERS, list(auth.users.values())),
            (ROLES, list(auth.roles.values())),
            (TOKENS, list(auth.tokens.values())),
        ]
        keyspace.pin(self._compacted)
        store.views.append(self)

    def omit_users(self) -> None:
        """Leave out the users, and so their password hashes.

        Only while auth is disabled, and before the first section is read.
        """
        self._tables = [(kind, rows) for kind, rows in self._tables if kind != USERS]

    def sections(self) -> Iterator[Section | None]:
        """Yield the sections, and None after a slice of work that has not filled one.

        The store may change between two of them. A view can be read once.
        """
        assert self.is_open, "the view is closed"
        yield self._header
        count = 0
        for kind, rows in self._tables:
            count += len(rows)
            step = SECTION_ROLES if kind == ROLES else SECTION_ROWS
            for start in range(0, len(rows), step):
                yield [kind, rows[start : start + step]]
        while self._collected or self._collect_group():
            records = self._collected.popleft()
            count += len(records)
            yield [RECORDS, records] if records else None
        assert self.is_open, "the view is closed"
        yield [END, count]

    def reclaim(self, current: KeySpace) -> bool:
        """Do a slice of the work that lets memory be freed; False if there is none to do now.

        `current` is the store's key space, which a received snapshot may have replaced.
        """
        if not self.is_open:
            if not self._collected:
                return False
            self._collected.pop()
            return True
        is_overtaken = current is not self._keyspace or current.compacted > self._compacted
        return is_overtaken and self._collect_group()

    def close(self) -> None:
        """End the view; `reclaim` frees what it has collected. May be called again."""
        self.is_open = False
        self._tables = []
        self._unpin()

    def free_later(self, groups: list[list[KeyValue]]) -> None:
        """Take back the records that the reader has kept, so that `reclaim` frees them in slices.

        Call it just before `close`. It empties `groups`.
        """
        self._collected.extend(groups)
        groups.clear()

    def _collect_group(self) -> bool:
        """Take the next group from the key space; False if none was left."""
        records = next(self._uncollected, None)
        if records is None:
            self._unpin()
            return False
        self._collected.append(records)
        return True

    def _unpin(self) -> None:
        if self._keyspace is not None:
            self._keyspace.unpin(self._compacted)
            self._keyspace = None
            self._uncollected = iter(())


# This is etcd's hash of an empty store. It replaces a checksum of 0, which JSON would omit.
_EMPTY_HASH: Final = 1_084_519_789


def hash_keys(keyspace: KeySpace, revision: int) -> Steps[int]:
    """Return a checksum of the records up to a readable revision; equal on equal members.

    It covers the history too, so it changes with a compaction.
    """
    compacted, checksum, pack = keyspace.compacted, 0, Packer().pack
    keyspace.pin(compacted)
    try:
        for records in _record_groups(keyspace, compacted, revision):
            if records:
                checksum = crc32(pack(records), checksum)
            yield
    finally:
        keyspace.unpin(compacted)
    return checksum or _EMPTY_HASH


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
    """Yield both runs, visiting at most `BATCH` keys per batch. The caller pins `compacted`."""
    if compacted:
        for page, low, high in keyspace.index.spans(b"", None, BATCH):
            records = page.records(low, high, compacted)
            yield [record for record in records if record.mod_revision < compacted]
    yield from keyspace.changes(compacted, revision)


class MvccRestorer:
    """Builds a store from its sections; `store` may be used once `is_complete` is true.

    The sections come from a disk or a peer, so each field is validated. A corrupt section may raise
    any exception, which `store.snapshot.Restorer` turns into CorruptSnapshot.
    """

    def __init__(self, kind: int, revision: int, compacted: int, clock: Any, alarms: Any) -> None:
        """Begin with the fields of the header section."""
        _require(kind == HEADER and 0 <= compacted <= revision and revision > 0)
        leases = Leases(LeaseClock(*_integers(clock)))
        self.store = MvccStore(KeySpace(*_integers([revision, compacted])), leases)
        self.store.alarms = [AlarmMember(*_integers(alarm)) for alarm in alarms]
        self.is_complete = False
        # With `in_bulk`, the history is indexed when the last section arrives. That is faster
        # overall, but takes one long call.
        self.in_bulk = False
        self._is_discarding = False
        self._deferred: list[KeyValue] = []
        self._last_revision = 0  # of the second run so far
        self._row_count = 0

    def feed(self, kind: int, rows: Any) -> None:
        """Add the next section. In the last one, `rows` is the number of all rows before it."""
        _require(kind in range(LEASES, TOKENS + 1) and not self.is_complete)
        if kind == END:
            _require(rows == self._row_count)
            self.store.keyspace.extend_history(self._deferred)
            self._validate_references()
            self.is_complete = True
            return
        self._row_count += len(rows)
        if kind == RECORDS:
            keyspace = self.store.keyspace
            records = self._read_records(rows)
            if self._is_discarding:
                return
            if self.in_bulk and records and records[0].mod_revision > keyspace.compacted:
                self._deferred.extend(records)
            else:
                keyspace.extend(records)
            return
        for row in rows:
            if kind == LEASES:
                lease = Lease(*_integers(row))
                _require(lease.id not in self.store.leases.by_id)
                self.store.leases.put(lease)
            else:
                self._add_auth_row(kind, row)

    def discard(self) -> None:
        """Continue with a store that lacks the keys and leases so far, and keep no more keys."""
        keyspace, auth = self.store.keyspace, self.store.auth
        self.store = MvccStore(KeySpace(keyspace.revision, keyspace.compacted))
        self.store.auth = auth
        self._is_discarding = True

    def _validate_references(self) -> None:
        """Each role of a user, and each lease of a key, must exist."""
        auth, leases = self.store.auth, self.store.leases.by_id
        roles = {role for user in auth.users.values() for role in user.roles}
        _require(roles <= {ROOT, *auth.roles})
        _require(all(lease_id in leases for lease_id in self.store.keyspace.lease_keys))

    def _add_auth_row(self, kind: int, row: list[Any]) -> None:
        auth = self.store.auth
        if kind == AUTH:
            auth.is_enabled, auth.revision = _typed(row, bool, int)
        elif kind == USERS:
            name, password_hash, revision, roles = _typed(row, str, str, int, list)
            auth.put_user(User(name, password_hash, revision, tuple(roles)))
        elif kind == ROLES:
            name, rows = _typed(row, str, list)
            permissions = [Permission(*_typed(each, int, bytes, bytes)) for each in rows]
            auth.put_role(Role(name, tuple(permissions)))
        else:
            digest, deadline_ns, caller = _typed(row, bytes, int, list)
            auth.tokens[digest] = Token(digest, deadline_ns, Caller(*_typed(caller, str, int)))

    def _read_records(self, rows: Any) -> list[KeyValue]:
        """Equal revisions share one object, as before the snapshot, which saves memory."""
        keyspace, records = self.store.keyspace, []
        shared: object = None
        shared_revision = -1
        for untyped in rows:
            row: list[Any] = untyped
            _require(len(row) == _RECORD_FIELDS and type(row[0]) is type(row[4]) is bytes)
            _require(type(row[1]) is type(row[2]) is type(row[3]) is type(row[5]) is int)
            created: int = row[1]
            modified: int = row[2]
            _require(self._last_revision <= modified <= keyspace.revision)
            if modified != shared_revision:
                shared, shared_revision = row[2], modified
            row[2] = shared
            if created == modified:
                row[1] = shared
            record: KeyValue = new_message(KeyValue, row)
            _require(len(record.key) > 0)
            # A deleted key on a lease could never be detached from it.
            _require(record.version > 0 or record == KeyValue(record.key, 0, modified))
            if modified >= keyspace.compacted:
                self._last_revision = modified
            records.append(record)
        return records


def _integers(row: list[Any]) -> list[int]:
    _require(all(type(field) is int for field in row))
    return row


def _typed(row: list[Any], *types: type) -> list[Any]:
    """Return the row if its fields have exactly these types."""
    _require(tuple(map(type, row)) == types)
    return row


def _require(consistent: bool) -> None:
    if not consistent:
        raise ValueError("inconsistent v3 data")

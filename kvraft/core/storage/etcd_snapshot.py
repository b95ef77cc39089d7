"""A backup in the format of `etcdctl snapshot save`: etcd's database, then its SHA-256.

etcd's buckets hold the v3 data. The extra bucket `kvraft`, which etcd ignores, makes the file a
complete backup:

    format      FORMAT
    info        the header of a backup
    omitted     what its reader was not allowed to get, as text; absent if the backup is complete
    chunk/N     the chunks of a snapshot, without the v3 data that etcd's buckets have

So the chunks have no v3 records, password hashes or permissions. They keep what etcd lacks: the
deadlines of leases, the tokens, and the order of users and roles.

etcd never removes that bucket, so it is outdated in any database that etcd has written to.
"""

import hashlib
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, cast

from kvraft.core.mvcc import snapshot as sections
from kvraft.core.mvcc.auth import Role, User
from kvraft.core.mvcc.index import MOD_REVISION
from kvraft.core.mvcc.leases import Lease
from kvraft.core.mvcc.messages import AlarmMember, KeyValue
from kvraft.core.mvcc.slices import Steps
from kvraft.core.mvcc.snapshot import MvccView, Section
from kvraft.core.mvcc.store import MvccStore
from kvraft.core.storage import etcd_buckets as etcd
from kvraft.core.storage.backups import UNSUPPORTED, BackupInfo, decode_info, encode_info
from kvraft.core.storage.etcd_buckets import REVISION_NAME, SEPARATOR, UINT64
from kvraft.core.storage.etcd_records import merge, record_items
from kvraft.core.store.errors import CorruptSnapshot
from kvraft.core.store.limits import SNAPSHOT_CHUNK_NODES
from kvraft.core.store.snapshot import Restorer, SnapshotView
from kvraft.core.store.store import Store
from kvraft.lib.go.bbolt import FormatError, Reader
from kvraft.lib.go.bbolt_writer import Items, Writer
from kvraft.lib.protobuf import encode

FORMAT: Final = 1
# One message of the gRPC call `Snapshot` carries up to this many bytes, as in etcd.
BLOB_BYTES: Final = 32 << 10

EXTRA_BUCKET: Final = b"kvraft"
_CHUNK_PREFIX: Final = b"chunk/"
_FORMAT_KEY: Final = b"format"
_INFO_KEY: Final = b"info"
_OMITTED_KEY: Final = b"omitted"
_MEMBERSHIP_BUCKETS: Final = (etcd.MEMBERS, etcd.REMOVED_MEMBERS, etcd.CLUSTER)  # left empty


# --- writing ---------------------------------------------------------------------------------


class EtcdSnapshot:
    """Encodes one frozen view: run `prepare`, take the `blobs`, and `close` it in any case.

    It keeps references to the view's v3 records, and no copies. The view stays open meanwhile, so
    they count towards the limit of slow readers.
    """

    def __init__(self, info: BackupInfo, view: SnapshotView, omitted: str = "") -> None:
        self.remaining_bytes = 0
        """After `prepare`: how much of the database follows the last blob that was taken."""
        self._info = info
        self._view = view
        self._omitted = omitted
        self._is_measured = False
        self._v3 = _V3Buckets()
        self._writer = Writer({EXTRA_BUCKET: self._extra_items, **self._v3.buckets()})

    def prepare(self) -> Steps[None]:
        """Sort the v3 data, and compute the layout. Raises MachineNotSaved."""
        yield from self._v3.collect(self._view.v3 or MvccView(MvccStore()))
        yield from self._writer.measure()
        self._is_measured = True
        self.remaining_bytes = self._writer.size_bytes

    def blobs(self) -> Iterator[bytes]:
        """Yield the file in short steps; an empty blob is a pause, and the last is the SHA-256."""
        digest, buffer = hashlib.sha256(), bytearray()
        for piece in self._writer.pieces():
            buffer += piece
            if not piece:
                yield b""
            while buffer and len(buffer) >= min(BLOB_BYTES, self.remaining_bytes):
                blob = buffer.take_bytes(min(BLOB_BYTES, len(buffer)))
                digest.update(blob)
                self.remaining_bytes -= len(blob)
                yield blob
        yield digest.digest()

    def close(self) -> None:
        """Release the view. May be called again."""
        if self._view.v3 is not None:
            self._view.v3.free_later(self._v3.records)
        self._view.close()
        # The writer refers back to this object. Break that cycle, because the server excludes
        # long-lived objects from garbage collection (`gc.freeze`).
        self._writer = Writer({})

    def _extra_items(self) -> Items:
        details = self._v3.details() if self._view.has_v3 else ()
        chunks = self._view.read(SNAPSHOT_CHUNK_NODES, details, is_last=self._is_measured)
        for number, chunk in enumerate(chunks):
            yield _CHUNK_PREFIX + UINT64.pack(number), chunk
        yield _FORMAT_KEY, UINT64.pack(FORMAT)
        yield _INFO_KEY, encode_info(self._info)
        if self._omitted:
            yield _OMITTED_KEY, self._omitted.encode()


class _V3Buckets:
    """The content of a v3 view, in sorted runs that each bucket merges."""

    def __init__(self) -> None:
        self.records: list[list[KeyValue]] = []
        self._leases: list[list[Lease]] = []
        self._users: list[list[User]] = []
        self._roles: list[list[Role]] = []
        self._alarms: Sequence[AlarmMember] = ()
        self._revision = self._compacted = 0
        self._is_auth_enabled, self._auth_revision = False, 1
        self._header: Section = []
        # `_tables` holds all sections except the header, the records and the end, for `details`.
        self._tables: list[Section] = []

    def collect(self, view: MvccView) -> Steps[None]:
        """Read the view, and sort each of its sections."""
        for section in view.sections():
            if section is not None:
                self._add(section)
            yield

    def _add(self, section: Section) -> None:
        kind, rows = section[:2]
        if kind == sections.HEADER:
            self._header = section
            header = cast("tuple[int, int, int, object, list[AlarmMember]]", section)
            _, self._revision, self._compacted, _, self._alarms = header
        elif kind == sections.RECORDS:
            self.records.append(sorted(cast("list[KeyValue]", rows), key=MOD_REVISION))
        elif kind != sections.END:
            self._tables.append(section)
        if kind == sections.LEASES:
            self._leases.append(sorted(cast("list[Lease]", rows), key=_lease_key))
        elif kind == sections.USERS:
            self._users.append(sorted(cast("list[User]", rows), key=_name_key))
        elif kind == sections.ROLES:
            self._roles.append(sorted(cast("list[Role]", rows), key=_name_key))
        elif kind == sections.AUTH:
            [(self._is_auth_enabled, self._auth_revision)] = cast("list[tuple[bool, int]]", rows)

    def details(self) -> Iterator[Section]:
        """Yield the sections of a store that has only what etcd's buckets lack."""
        yield self._header
        count = 0
        for kind, rows in cast("list[tuple[int, list[object]]]", self._tables):
            count += len(rows)
            if kind == sections.USERS:
                users = cast("list[User]", rows)
                yield [kind, [User(user.name, "", user.password_revision, ()) for user in users]]
            elif kind == sections.ROLES:
                yield [kind, [Role(role.name, ()) for role in cast("list[Role]", rows)]]
            else:
                yield [kind, rows]
        yield [sections.END, count]

    def buckets(self) -> dict[bytes, Callable[[], Items]]:
        """Return etcd's buckets, which can be read after `collect`."""
        return {
            etcd.KEYS: lambda: record_items(self.records, self._revision),
            etcd.META: self._meta_items,
            etcd.LEASES: lambda: _table_items(self._leases, _lease_key, _encode_lease),
            etcd.AUTH: self._auth_items,
            etcd.USERS: lambda: _table_items(self._users, _name_key, _encode_user),
            etcd.ROLES: lambda: _table_items(self._roles, _name_key, _encode_role),
            etcd.ALARMS: lambda: sorted((encode(alarm), b"") for alarm in self._alarms),
            **dict.fromkeys(_MEMBERSHIP_BUCKETS, list),
        }

    def _meta_items(self) -> Items:
        if self._compacted:
            name = REVISION_NAME.pack(self._compacted, SEPARATOR, 0)
            yield etcd.FINISHED_COMPACTION, name
            yield etcd.SCHEDULED_COMPACTION, name

    def _auth_items(self) -> Items:
        yield etcd.AUTH_ENABLED, bytes([self._is_auth_enabled])
        yield etcd.AUTH_REVISION, UINT64.pack(self._auth_revision)


def _table_items[T](
    runs: list[list[T]], key: Callable[[T], bytes], value: Callable[[T], bytes]
) -> Items:
    return (None if row is None else (key(row), value(row)) for row in merge(runs, key))


def _lease_key(lease: Lease) -> bytes:
    return etcd.INT64.pack(lease.id)


def _name_key(row: User | Role) -> bytes:
    return row.name.encode()


def _encode_lease(lease: Lease) -> bytes:
    return encode(etcd.StoredLease(lease.id, lease.ttl_s))


def _encode_user(user: User) -> bytes:
    options = etcd.UserOptions(no_password=not user.password_hash)
    return encode(etcd.StoredUser(user.name, user.password_hash, user.roles, options))


def _encode_role(role: Role) -> bytes:
    return encode(etcd.StoredRole(role.name, role.permissions))


# --- reading ---------------------------------------------------------------------------------


class CompleteBackup(NamedTuple):
    """What kvraft has written to a file in etcd's format."""

    info: BackupInfo
    store: Store
    omitted: str


def read_backup(reader: Reader, v3: MvccStore, consistent_index: int) -> CompleteBackup | None:
    """Combine the extra bucket, which must exist, with what was read from etcd's buckets.

    Returns None if it is outdated: a restore by etcd adds an index and the members, and a running
    etcd also its cluster version. Raises FormatError.
    """
    if consistent_index or any(any(reader.items(name)) for name in _MEMBERSHIP_BUCKETS):
        return None
    offset, _ = reader.buckets[EXTRA_BUCKET]
    fields = {key: value for _, key, value in reader.items(EXTRA_BUCKET, _FORMAT_KEY)}
    if fields.get(_FORMAT_KEY) != UINT64.pack(FORMAT):
        raise FormatError(offset, UNSUPPORTED)
    restorer = Restorer()
    try:
        info = decode_info(fields.get(_INFO_KEY, b""))
        for offset, key, chunk in reader.items(EXTRA_BUCKET):  # noqa: B007  # for the error
            if key.startswith(_CHUNK_PREFIX):
                restorer.feed(chunk)
        store = Store(restorer.finish())
        if _outline(store.v3 or MvccStore()) != _outline(v3) or info.etcd_index != store.index:
            raise ValueError("it does not match the rest of the file")
    except (ValueError, CorruptSnapshot) as error:
        raise FormatError(offset, f"the bucket kvraft is invalid: {error}") from None
    if store.v3 is not None:
        _fill_in(store.v3, v3)
    return CompleteBackup(info, store, fields.get(_OMITTED_KEY, b"").decode(errors="replace"))


def _outline(v3: MvccStore) -> tuple[object, ...]:
    """Return what both parts of a file have."""
    names = v3.leases.by_id.keys(), v3.auth.users.keys(), v3.auth.roles.keys()
    return v3.keyspace.revision, v3.keyspace.compacted, v3.auth.is_enabled, names


def _fill_in(details: MvccStore, v3: MvccStore) -> None:
    """Add what `_V3Buckets.details` has left out."""
    details.keyspace = v3.keyspace
    for role in v3.auth.roles.values():
        details.auth.put_role(role)
    for name, user in v3.auth.users.items():
        password_revision = details.auth.users[name].password_revision
        details.auth.put_user(user._replace(password_revision=password_revision))

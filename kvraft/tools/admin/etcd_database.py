"""Reads etcd's v3 database: `member/snap/db`, or a file of `etcdctl snapshot save`.

The file is read in batches, and only the store that is built from it stays in memory.
Invariants: the file is only read; the result is one transaction's state, even while etcd runs, and
is valid input for a member; corruption raises Corrupt with its offset.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from kvraft.core.mvcc.auth import ROOT, Role, User
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.leases import MAX_TTL_S
from kvraft.core.mvcc.messages import READ, READWRITE, AlarmMember, Permission
from kvraft.core.mvcc.store import MvccStore
from kvraft.core.storage import etcd_buckets as etcd
from kvraft.core.storage.etcd_records import MAX_REVISION, History, decode_item, revision_of
from kvraft.core.storage.etcd_snapshot import EXTRA_BUCKET, CompleteBackup, read_backup
from kvraft.errors import Corrupt, ForeignData
from kvraft.lib.go import bbolt
from kvraft.lib.go.bbolt import FormatError, Item
from kvraft.lib.quoting import one_line
from kvraft.tools.admin.etcd_files import Progress

_ADVICE: Final = "nothing was changed; use another snapshot, or the data of another etcd member"
_OUTDATED: Final = (
    "this database began as a backup of kvraft, but etcd has used it since. That backup's v2 keys,"
    " v2 users and application state are outdated, and are not restored; they are still in the"
    " file that kvraft wrote"
)
_MIB: Final = 1 << 20
# The size limit of a batch of keys. A batch must be read between two commits of a running etcd,
# which are typically 100 ms apart. The file is also hashed in chunks of this size.
_BATCH_BYTES: Final = 4 * _MIB

_BATCH_ITEMS: Final = 4000
_MIN_BATCH_ITEMS: Final = 100
# The limit on attempts to read while etcd is running. A commit forces another attempt at the
# current batch, and a compaction forces another attempt at the whole file.
_MAX_ATTEMPTS: Final = 200

_HASH_BYTES: Final = 32
_AUTH_BUCKETS: Final = frozenset((etcd.AUTH, etcd.USERS, etcd.ROLES))
_TABLES: Final = (etcd.LEASES, etcd.ALARMS, *_AUTH_BUCKETS)


@dataclass
class Database:
    """The v3 state of an etcd member. Its alarms may be of any kind."""

    store: MvccStore = field(default_factory=MvccStore)
    # `consistent_index` is the last log entry that the database includes.
    consistent_index: int = 0
    # These users were created with the option `no_password`. They stay without a password, even if
    # etcd's log has a password change for them.
    passwordless: set[str] = field(default_factory=set)
    has_checksum: bool = False
    # bbolt records its last two transactions in two meta pages.
    # If one of them is invalid, the database may lack etcd's last transaction.
    has_invalid_meta: bool = False
    # `backup` is set if kvraft wrote the file and etcd has not used it since.
    backup: CompleteBackup | None = None
    notes: list[str] = field(default_factory=list)

    def is_empty(self) -> bool:
        """True if no client has left anything in it."""
        store = self.store
        tables = store.leases.by_id, store.auth.users, store.auth.roles
        return store.keyspace.revision == 1 and not any(tables)


class _Batch(NamedTuple):
    """Consecutive items of the bucket `key`, and what else the same transaction holds."""

    items: list[Item]
    meta: dict[bytes, Item]
    tables: dict[bytes, list[Item]] | None  # only with the last batch


class _RawUser(NamedTuple):
    """A `StoredUser` whose names need not be UTF-8: etcd does not check that."""

    name: bytes = b""
    password_hash: str = ""
    roles: Sequence[bytes] = ()
    options: etcd.UserOptions | None = None


class _RawRole(NamedTuple):
    name: bytes = b""
    permissions: Sequence[Permission] = ()


def is_database(name: str) -> bool:
    """True if this is a regular file that begins like a bbolt database, intact or not."""
    path = Path(name)
    try:
        if not path.is_file():
            return False
        with path.open("rb") as file:
            magic = file.read(bbolt.PAGE_HEADER.size + 4)[bbolt.PAGE_HEADER.size :]
            return magic == bbolt.MAGIC.to_bytes(4, "little") or bool(bbolt.read_metas(file))
    except OSError:
        # The caller then reads the file as a kvraft backup, which fails with its own error.
        return False


def read(path: Path, progress: Progress) -> Database:
    """Read and validate a database. Raises Corrupt, ForeignData or OSError."""
    # The file is unbuffered, because a buffer would hide the commits of a running etcd.
    with path.open("rb", buffering=0) as file:
        try:
            return _Loader(path, file, progress).load()
        except FormatError as error:
            raise Corrupt(str(path), error.offset, str(error), _ADVICE) from None
        except RpcError as error:
            raise ForeignData(f"cannot restore {path}: {error}") from None


class _Loader:
    """Reads one file. A running etcd reuses pages, so a batch counts only if no commit ends it.

    Batches of different transactions fit together: etcd only appends records, unless it compacts.
    """

    def __init__(self, path: Path, file: BinaryIO, progress: Progress) -> None:
        self._path = path
        self._file = file
        self._progress = progress
        self._reader = bbolt.Reader(file)

    def load(self) -> Database:
        self._check_buckets()
        has_checksum = self._check_hash()
        for _ in range(_MAX_ATTEMPTS):
            if database := self._read_all():
                database.has_checksum = has_checksum
                database.has_invalid_meta = self._reader.has_invalid_meta
                if EXTRA_BUCKET in self._reader.buckets:
                    self._read_extra_bucket(database)
                return database
        raise self._busy()

    def _read_extra_bucket(self, database: Database) -> None:
        self._progress(f"reading {self._path.name}: the v2 data")
        database.backup = read_backup(self._reader, database.store, database.consistent_index)
        if database.backup is None:
            database.notes.append(_OUTDATED)

    def _check_buckets(self) -> None:
        """No checksum covers the names, so a corrupt one would hide its bucket."""
        names = set(self._reader.buckets)
        # `etcdctl backup` writes a database with only `meta` and the members.
        required = {etcd.META, etcd.KEYS} if names & {etcd.KEYS, *_TABLES} else {etcd.META}
        if names & _AUTH_BUCKETS:
            required |= _AUTH_BUCKETS
        if missing := sorted(required - names):
            offset = self._reader.meta.root_page * self._reader.meta.page_bytes
            raise FormatError(offset, f"etcd's bucket {missing[0].decode()!r} is missing")

    def _check_hash(self) -> bool:
        """Verify the SHA-256 that follows the pages; False if there is none."""
        file, digest = self._file, hashlib.sha256()
        size = file.seek(0, 2)
        extra = size % self._reader.meta.page_bytes
        if not extra:
            return False
        end = size - extra
        if extra != _HASH_BYTES:
            raise FormatError(end, f"the file ends with {extra} bytes that are not a SHA-256")
        file.seek(0)
        for offset in range(0, end, _BATCH_BYTES):
            self._progress(f"checking {self._path.name}: {offset // _MIB} of {end // _MIB} MiB")
            digest.update(file.read(min(_BATCH_BYTES, end - offset)))
        if file.read(_HASH_BYTES) != digest.digest():
            raise FormatError(end, "checksum mismatch: the SHA-256 is not that of the content")
        return True

    def _read_all(self) -> Database | None:
        """Return None if etcd has compacted meanwhile."""
        batch = self._stable_batch(b"")
        reader, marks = self._reader, _compaction_marks(batch.meta)
        history = History(max(marks))
        while True:
            history.add(batch.items)
            if batch.tables is not None:
                return _build(history, batch.meta, batch.tables)
            self._progress(f"reading {self._path.name}: revision {history.revision}")
            _, last_name, _ = batch.items[-1]
            batch = self._stable_batch(last_name + b"\0")
            if self._reader is not reader and len({*marks, *_compaction_marks(batch.meta)}) > 1:
                return None

    def _stable_batch(self, start: bytes) -> _Batch:
        for attempt in range(_MAX_ATTEMPTS):
            try:
                if not self._is_current():
                    self._reader = bbolt.Reader(self._file)
                # On a busy machine, only a smaller batch fits between two commits.
                batch = self._read_batch(start, max(_BATCH_ITEMS >> attempt, _MIN_BATCH_ITEMS))
            except FormatError:
                if self._is_current():
                    raise
            else:
                if self._is_current():
                    return batch
        raise self._busy()

    def _read_batch(self, start: bytes, max_items: int) -> _Batch:
        reader, size = self._reader, 0
        meta = _by_key(list(reader.items(etcd.META)))
        items = []
        for item in reader.items(etcd.KEYS, start):
            items.append(item)
            size += len(item[-1])
            if size >= _BATCH_BYTES or len(items) == max_items:
                return _Batch(items, meta, None)
        return _Batch(items, meta, {name: list(reader.items(name)) for name in sorted(_TABLES)})

    def _is_current(self) -> bool:
        return bbolt.read_metas(self._file)[:1] == [self._reader.meta]

    def _busy(self) -> ForeignData:
        return ForeignData(
            f"{self._path} keeps changing while it is read; stop etcd, or try again when it has"
            " finished its compaction"
        )


def _build(history: History, meta: dict[bytes, Item], tables: dict[bytes, list[Item]]) -> Database:
    store = MvccStore(KeySpace(history.revision, history.compacted))
    database = Database(store, _integer(meta, etcd.CONSISTENT_INDEX, 8))
    for offset, name, value in tables[etcd.LEASES]:
        lease = decode_item(etcd.StoredLease, offset, value)
        is_named = name == etcd.INT64.pack(lease.id)
        if not (is_named and lease.id and lease.ttl_s <= MAX_TTL_S):
            raise FormatError(offset, "the record of a lease is invalid")
        store.leases.renew(lease.id, max(lease.ttl_s, 1))
    store.alarms = [
        decode_item(AlarmMember, offset, name) for offset, name, _ in tables[etcd.ALARMS]
    ]
    _load_auth(database, tables)
    if detached := history.move_to(store.keyspace, store.leases.by_id):
        database.notes.append(
            f"v3 keys whose lease is missing ({len(detached)}), such as {min(detached)!r}, are"
            " kept without a lease; as in etcd, they never expire"
        )
    return database


def _load_auth(database: Database, tables: dict[bytes, list[Item]]) -> None:
    auth, settings = database.store.auth, _by_key(tables[etcd.AUTH])
    for name, (offset, _, _) in settings.items():
        # Ignoring a setting with a corrupt name could silently disable auth.
        if name not in (etcd.AUTH_ENABLED, etcd.AUTH_REVISION):
            raise FormatError(offset, f"unknown auth setting {name[:40]!r}")
    auth.is_enabled = bool(_integer(settings, etcd.AUTH_ENABLED, 1))
    # A snapshot takes revision 1 to mean that auth was never used.
    auth.revision = max(_integer(settings, etcd.AUTH_REVISION, 8), 2 if tables[etcd.USERS] else 1)
    for offset, name, value in tables[etcd.ROLES]:
        role = decode_item(_RawRole, offset, value)
        is_known = all(READ <= each.access <= READWRITE for each in role.permissions)
        if role.name != name or not is_known:
            raise FormatError(offset, "the record of a role is invalid")
        text = _auth_name(database, "role", name)
        auth.put_role(Role(text, tuple(sorted(role.permissions, key=attrgetter("key")))))
    for offset, name, value in tables[etcd.USERS]:
        user = decode_item(_RawUser, offset, value)
        if user.name != name:
            raise FormatError(offset, "the record of a user is invalid")
        text = _auth_name(database, "user", name)
        if user.options is not None and user.options.no_password:
            database.passwordless.add(text)
            user = user._replace(password_hash="")
        granted = {role.decode(errors="backslashreplace") for role in user.roles}
        roles = {role for role in granted if role == ROOT or role in auth.roles}
        for missing in sorted(granted - roles):
            database.notes.append(f"the v3 user {text!r} loses the missing role {missing!r}")
        auth.put_user(User(text, user.password_hash, auth.revision, tuple(sorted(roles))))
    if auth.is_enabled and not (ROOT in auth.users and ROOT in auth.users[ROOT].roles):
        offset, _, _ = settings[etcd.AUTH_ENABLED]
        raise FormatError(offset, "auth is enabled, but there is no user root with the role root")


def _auth_name(database: Database, kind: str, name: bytes) -> str:
    """Return the name of a user or role, with an escape for each byte that is not UTF-8."""
    text, auth = name.decode(errors="backslashreplace"), database.store.auth
    if text in (auth.users if kind == "user" else auth.roles):
        raise ForeignData(
            f"cannot restore the v3 {kind} {one_line(text)}: the name of another {kind} is not"
            " UTF-8, and looks the same with escapes; delete one of them in etcd"
        )
    if text.encode() != name:
        database.notes.append(f"a v3 {kind} whose name is not UTF-8 is renamed to {one_line(text)}")
    return text


def _by_key(items: list[Item]) -> dict[bytes, Item]:
    return {key: (offset, key, value) for offset, key, value in items}


def _compaction_marks(meta: dict[bytes, Item]) -> list[int]:
    """Return the revisions of the scheduled and of the finished compaction; 0 for none."""
    items = map(meta.get, (etcd.SCHEDULED_COMPACTION, etcd.FINISHED_COMPACTION))
    return [0 if item is None else revision_of(item[0], item[-1]) for item in items]


def _integer(bucket: dict[bytes, Item], name: bytes, size: int) -> int:
    offset, _, value = bucket.get(name, (0, name, bytes(size)))
    number = int.from_bytes(value, "big")
    if len(value) != size or number >= MAX_REVISION:
        raise FormatError(offset, f"invalid {name.decode()}")
    return number

"""Applies the v3 requests of etcd's log to its database, which lags the log after a crash.

The log also has the requests that failed, and does not record any outcome. So each request is
authorized and executed again, by kvraft's own code, but with etcd's rules where the two differ.

Invariant: the result depends on the entries alone, so all members restore the same state.
"""

import base64
import hashlib
from collections.abc import Sequence
from typing import Annotated, Final, NamedTuple

lazy import bcrypt

from kvraft.core.mvcc import errors, messages
from kvraft.core.mvcc.auth import Role
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.index import interval_end
from kvraft.core.mvcc.leases import MAX_TTL_S
from kvraft.core.mvcc.messages import (
    AlarmMember,
    AlarmRequest,
    AuthChange,
    Caller,
    CompactionRequest,
    DeleteRangeRequest,
    EmptyRequest,
    LeaseGrantRequest,
    LeaseRef,
    Permission,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from kvraft.core.mvcc.slices import Meter, finish
from kvraft.core.mvcc.transaction import Transaction
from kvraft.core.mvcc.validation import all_operations
from kvraft.errors import ForeignData
from kvraft.lib import protobuf
from kvraft.lib.limits import MAX_PASSWORD_BYTES
from kvraft.lib.protobuf import Field
from kvraft.lib.quoting import one_line
from kvraft.server.api.password import BCRYPT_COST
from kvraft.server.v3 import messages as v3
from kvraft.tools.admin.etcd_database import Database
from kvraft.tools.admin.etcd_files import Entry, Uint64

_CORRUPT: Final = 2  # the kind of alarm
# With its default election timeout, etcd raises any shorter lease TTL to this value.
_MIN_TTL_S: Final = 2
# The limit on the nesting of protobuf messages.
# It exceeds the 256 levels of the 128 nested transactions that etcd allows by default.
_MAX_DEPTH: Final = 400

_BASE64: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_TO_BCRYPT_BASE64: Final = bytes.maketrans(_BASE64, b"./" + _BASE64[:-2])
_SALT_BYTES: Final = 16


class _Header(NamedTuple):
    id: Uint64 = 0
    user: str = ""
    # `auth_revision` is the auth revision at the member that proposed the request.
    auth_revision: Uint64 = 0


class _UserAdd(NamedTuple):
    name: str = ""
    password: bytes = b""  # before etcd 3.5
    options: v3.UserAddOptions | None = None
    hashed_password: bytes = b""  # in base64


class _PasswordChange(NamedTuple):
    name: str = ""
    password: bytes = b""
    hashed_password: bytes = b""


class Request(NamedTuple):
    """The members of etcd's InternalRaftRequest that change v3 data, and its header."""

    header: Annotated[_Header | None, Field(number=100)] = None
    put: Annotated[PutRequest | None, Field(number=4)] = None
    delete: Annotated[DeleteRangeRequest | None, Field(number=5)] = None
    txn: Annotated[TxnRequest | None, Field(number=6)] = None
    compaction: Annotated[CompactionRequest | None, Field(number=7)] = None
    lease_grant: Annotated[LeaseGrantRequest | None, Field(number=8)] = None
    lease_revoke: Annotated[LeaseRef | None, Field(number=9)] = None
    alarm: Annotated[AlarmRequest | None, Field(number=10)] = None
    auth_enable: Annotated[EmptyRequest | None, Field(number=1000)] = None
    auth_disable: Annotated[EmptyRequest | None, Field(number=1011)] = None
    user_add: Annotated[_UserAdd | None, Field(number=1100)] = None
    user_delete: Annotated[v3.UserRequest | None, Field(number=1101)] = None
    user_passwd: Annotated[_PasswordChange | None, Field(number=1103)] = None
    user_grant_role: Annotated[v3.GrantRoleRequest | None, Field(number=1104)] = None
    user_revoke_role: Annotated[v3.RevokeRoleRequest | None, Field(number=1105)] = None
    role_add: Annotated[v3.RoleAddRequest | None, Field(number=1200)] = None
    role_grant_permission: Annotated[v3.GrantRequest | None, Field(number=1203)] = None
    role_revoke_permission: Annotated[v3.RevokeRequest | None, Field(number=1204)] = None
    role_delete: Annotated[v3.RoleRequest | None, Field(number=1201)] = None

    def as_txn(self) -> TxnRequest | None:
        """Return a put, a delete or a transaction as a transaction."""
        if self.put is None and self.delete is None:
            return self.txn
        return TxnRequest(success=[RequestOp(None, self.put, self.delete)])

    def describe(self) -> str:
        """Return the kind of request, and the first key that it may change."""
        kind = next(name for name in self._fields[1:] if getattr(self, name) is not None)
        operations = all_operations(self.as_txn() or TxnRequest())
        writes: list[PutRequest | DeleteRangeRequest | None]
        writes = [op.request_put or op.request_delete_range for op in operations]
        key = next((write.key for write in writes if write), b"").decode(errors="surrogateescape")
        return f"v3 {kind.replace('_', ' ')} {one_line(key)}".rstrip()


def decode_request(entry: Entry) -> Request | None:
    """Return the request of an entry that has no v2 request, if it writes. Raises ForeignData."""
    try:
        request = protobuf.decode(Request, entry.data, len(entry.data), _MAX_DEPTH)
    except protobuf.DecodeError as error:
        # This also happens with an intact entry whose user name is not UTF-8.
        raise ForeignData(
            f"cannot apply entry {entry.raft_index} of etcd's log: {error}; start etcd, write a v3"
            " key as root, and stop it again, so that its database includes this entry"
        ) from None
    if request.alarm is not None and request.alarm.action == messages.ALARM_GET:
        return None
    return None if request._replace(header=None) == Request() else request


class V3Replay:
    """Changes a database as etcd would. `is_before_3_5`: the cluster's version is 3.4 or older."""

    def __init__(self, database: Database, is_before_3_5: bool) -> None:
        self.start_index = database.consistent_index  # only later entries may be applied
        self._database = database
        self._store = database.store
        self._is_before_3_5 = is_before_3_5

    def apply(self, entry: Entry, request: Request) -> None:
        """Raises RpcError if the request failed in etcd, and ForeignData at a limit of kvraft."""
        store, header = self._store, request.header or _Header()
        # The proposer cannot be ahead, so this corrects a change that was not counted here.
        store.auth.revision = max(store.auth.revision, header.auth_revision)
        transaction = Transaction(store.keyspace, store.leases.by_id, Meter(), responds=False)
        if (txn := request.as_txn()) is not None:
            # etcd's quota overlooks the puts of nested transactions.
            self._check_alarms(any(op.request_put for op in (*txn.success, *txn.failure)))
            if request.txn is None:
                self._authorize(header, txn)
            else:
                self._authorize_txn(entry, header, txn)
            finish(transaction.txn(txn))
        elif request.lease_revoke is not None:
            self._revoke(entry, header, request.lease_revoke.id, transaction)
        elif request.lease_grant is not None:
            self._grant(request.lease_grant)
        elif request.compaction is not None:
            # etcd does not check permissions when it applies a compaction or an alarm.
            self._check_alarms(False)
            store.keyspace.compact(request.compaction.revision)
        elif request.alarm is not None:
            self._change_alarm(request.alarm)
        else:
            store.rights(Caller(header.user)).require_root()
            try:
                self._change_auth(entry, header, request)
            except RpcError as error:
                if error.code != Code.RESOURCE_EXHAUSTED:
                    raise
                raise ForeignData(f"cannot apply entry {entry.raft_index}: {error}") from None
        store.keyspace.commit(transaction.revision)

    def _check_alarms(self, needs_space: bool) -> None:
        if any(needs_space or alarm.alarm == _CORRUPT for alarm in self._store.alarms):
            raise RpcError(*errors.NO_SPACE)

    def _change_alarm(self, request: AlarmRequest) -> None:
        alarms, alarm = self._store.alarms, AlarmMember(request.member_id, request.alarm)
        if alarm in alarms:
            if request.action == messages.ALARM_DEACTIVATE:
                alarms.remove(alarm)
        elif request.action == messages.ALARM_ACTIVATE:
            if alarm.alarm in (messages.NOSPACE, _CORRUPT):
                alarms.append(alarm)

    def _is_outdated(self, header: _Header) -> bool:
        """Whether users or roles have changed since the request was proposed."""
        return self._store.auth.is_enabled and header.auth_revision < self._store.auth.revision

    def _require_current(self, header: _Header) -> None:
        if self._is_outdated(header):
            raise RpcError(*errors.INVALID_TOKEN)

    def _authorize(self, header: _Header, txn: TxnRequest) -> None:
        # etcd checks the user once for each key, so an empty transaction is never checked.
        if any(txn):
            self._require_current(header)
            self._store.rights(Caller(header.user)).require_txn(txn)

    def _authorize_txn(self, entry: Entry, header: _Header, txn: TxnRequest) -> None:
        """Only recent patch releases check all of a transaction, and the log names none."""
        self._authorize(header, TxnRequest(txn.compare, _lax(txn.success), _lax(txn.failure)))
        try:
            self._authorize(header, txn)
        except RpcError:
            self._database.notes.append(
                f"entry {entry.raft_index} is {'applied' if self._is_before_3_5 else 'omitted'}:"
                f" the user {header.user!r} lacks a permission for this transaction, which only"
                " recent releases of etcd check"
            )
            if not self._is_before_3_5:
                raise

    def _grant(self, request: LeaseGrantRequest) -> None:
        self._check_alarms(True)
        if request.ttl > MAX_TTL_S:
            raise RpcError(*errors.TTL_TOO_LARGE)
        if not request.id or request.id in self._store.leases.by_id:
            raise RpcError(*errors.LEASE_EXISTS)
        self._store.leases.renew(request.id, max(request.ttl, _MIN_TTL_S))

    def _revoke(
        self, entry: Entry, header: _Header, lease_id: int, transaction: Transaction
    ) -> None:
        """An expiry is a revocation by root."""
        store = self._store
        self._check_alarms(False)
        if lease_id not in store.leases.by_id:
            raise RpcError(*errors.LEASE_NOT_FOUND)
        if lease_id in store.keyspace.lease_keys:
            rights = store.rights(Caller(header.user))
            if not rights.is_root:
                self._require_current(header)
                rights.require_lease(messages.WRITE, lease_id)
            elif self._is_outdated(header):
                outcome = "omitted" if self._is_before_3_5 else "applied"
                self._database.notes.append(
                    f"entry {entry.raft_index} is {outcome}:"
                    f" root revoked the lease {lease_id:x} while users or roles changed, which"
                    " only older releases of etcd reject"
                )
                if self._is_before_3_5:
                    raise RpcError(*errors.INVALID_TOKEN)
        finish(transaction.delete_lease_keys(lease_id))
        store.leases.remove(lease_id)

    def _change_auth(self, entry: Entry, header: _Header, request: Request) -> None:
        """The auth revision must count as etcd's does, or later requests would look outdated."""
        auth, passwordless = self._store.auth, self._database.passwordless
        if request.auth_enable is not None:
            auth.change(AuthChange(messages.AUTH_ENABLE))
            auth.revision -= 1
        elif request.auth_disable is not None and auth.is_enabled:
            auth.change(AuthChange(messages.AUTH_DISABLE))
        elif (added := request.user_add) is not None:
            has_none = added.options is not None and added.options.no_password
            password_hash = "" if has_none else self._password_hash(header, added)
            auth.change(AuthChange(messages.USER_ADD, added.name, password_hash=password_hash))
            (passwordless.add if has_none else passwordless.discard)(added.name)
        elif (changed := request.user_passwd) is not None:
            change = AuthChange(messages.USER_CHANGE_PASSWORD, changed.name)
            if changed.name not in passwordless:
                change = change._replace(password_hash=self._password_hash(header, changed))
            auth.change(change)
        elif (granted := request.user_grant_role) is not None:
            if granted.role not in auth.user(granted.user).roles:
                auth.change(AuthChange(messages.USER_GRANT_ROLE, granted.user, granted.role))
        elif request.role_grant_permission is not None:
            self._grant_permission(entry, *request.role_grant_permission)
        elif (revoked := request.role_revoke_permission) is not None:
            change = AuthChange(messages.ROLE_REVOKE_PERMISSION, role=revoked.role)
            permission = Permission(key=revoked.key, range_end=revoked.range_end)
            auth.change(change._replace(permission=permission))
        for action, fields in (
            (messages.USER_DELETE, request.user_delete),
            (messages.USER_REVOKE_ROLE, request.user_revoke_role),
            (messages.ROLE_ADD, request.role_add),
            (messages.ROLE_DELETE, request.role_delete),
        ):
            if fields is not None:
                auth.change(AuthChange(action, **fields._asdict()))

    def _grant_permission(self, entry: Entry, role: str, new: Permission | None) -> None:
        auth = self._store.auth
        if new is None:
            raise RpcError(*errors.PERMISSION_NOT_GIVEN)
        end = interval_end(new.key, new.range_end)
        # Only later patch releases reject such a range, so the next header settles the revision.
        is_valid = bool(new.key) and (end is None or new.key < end)
        if not (is_valid or self._is_before_3_5):
            raise RpcError(*errors.INVALID_AUTH_MANAGEMENT)
        permissions = list(auth.role(role).permissions)
        # etcd looks for the same range only in the first permission with that key. Its sort is
        # unstable, so in a large role, which one is first depends on the Go version of its build.
        same_key = [each for each in permissions if each.key == new.key]
        same_range = [each for each in same_key if each.range_end == new.range_end]
        if same_range != same_key and any(each != new for each in same_range):
            self._database.notes.append(
                f"check the permissions of the v3 role {role!r}: entry {entry.raft_index} grants a"
                " range again, and the log does not show whether etcd kept the earlier grant"
            )
        if same_key and same_key[0].range_end == new.range_end:
            permissions[permissions.index(same_key[0])] = new
        else:
            permissions.append(new)
        auth.put_role(Role(role, tuple(sorted(permissions, key=lambda each: each.key))))
        auth.revision += is_valid

    def _password_hash(self, header: _Header, request: _UserAdd | _PasswordChange) -> str:
        if request.hashed_password or not (request.password or self._is_before_3_5):
            try:
                return base64.b64decode(request.hashed_password, validate=True).decode()
            except ValueError:
                raise RpcError(*errors.AUTH_FAILED) from None
        # Derive the salt from the request, because all members must restore the same hash.
        seed = f"{header.id} {request.name}".encode()
        salt = base64.b64encode(hashlib.sha256(seed).digest()[:_SALT_BYTES]).rstrip(b"=")
        setting = b"$2a$%02d$%b" % (BCRYPT_COST, salt.translate(_TO_BCRYPT_BASE64))
        return bcrypt.hashpw(request.password[:MAX_PASSWORD_BYTES], setting).decode()


def _lax(operations: Sequence[RequestOp]) -> list[RequestOp]:
    """Return what all releases authorize: no nested transaction, and only the key of a put."""
    return [
        op if op.request_put is None else RequestOp(request_put=PutRequest(op.request_put.key))
        for op in operations
        if op.request_txn is None
    ]

"""The messages of etcd's rpc.proto and kv.proto that concern the key space, and the log's command.

`lib.protobuf` derives the encoding from these classes: the order of the attributes is part of the
protocol and of the log's format. This module is never compiled, since that would drop annotations.
"""

from collections.abc import Iterator, Sequence
from typing import Annotated, Final, NamedTuple, overload

from kvraft.lib.protobuf import Field, new_message

UInt64 = Annotated[int, Field(unsigned=True)]
LeaseId = Annotated[int, Field("ID")]
Ttl = Annotated[int, Field("TTL")]
MemberId = Annotated[int, Field("memberID", unsigned=True)]
AlarmType = Annotated[int, Field(enum=("NONE", "NOSPACE", "CORRUPT"))]

NO_ORDER, ASCEND, DESCEND = range(3)
BY_KEY, BY_VERSION, BY_CREATE, BY_MOD, BY_VALUE = range(5)
EQUAL, GREATER, LESS, NOT_EQUAL = range(4)
VERSION, CREATE, MOD, VALUE, LEASE = range(5)
# PUT and DELETE are the event types. The watch filters NOPUT and NODELETE have the same numbers.
PUT, DELETE = range(2)
ALARM_GET, ALARM_ACTIVATE, ALARM_DEACTIVATE = range(3)
NOSPACE: Final = 1
READ: Final = 0
WRITE: Final = 1
READWRITE: Final = 2
AUTH_ENABLE, AUTH_DISABLE = range(2)  # the actions of an `AuthChange`
USER_ADD, USER_DELETE, USER_CHANGE_PASSWORD, USER_GRANT_ROLE, USER_REVOKE_ROLE = range(2, 7)
ROLE_ADD, ROLE_DELETE, ROLE_GRANT_PERMISSION, ROLE_REVOKE_PERMISSION = range(7, 11)


class KeyValue(NamedTuple):
    """One version of a key. A deletion is a tombstone: only `key` and `mod_revision` are set."""

    key: bytes = b""
    # `create_revision` is the revision of the key's first put since its last deletion.
    create_revision: int = 0
    mod_revision: int = 0  # the revision that wrote this record
    version: int = 0  # the number of puts from `create_revision` on
    value: bytes = b""
    lease: int = 0  # 0: none


def without_value(record: KeyValue) -> KeyValue:
    """Return a record as `keys_only` shows it."""
    key, create_revision, mod_revision, version, _, lease = record
    return new_message(KeyValue, (key, create_revision, mod_revision, version, b"", lease))


class KeysOnly(Sequence[KeyValue]):  # noqa: PLW1641  # unhashable, as a list
    """A view of records without their values. Copies would take 13 times the memory."""

    def __init__(self, records: list[KeyValue]) -> None:
        self.records = records

    def __len__(self) -> int:
        return len(self.records)

    def __iter__(self) -> Iterator[KeyValue]:
        return map(without_value, self.records)

    @overload
    def __getitem__(self, at: int) -> KeyValue: ...
    @overload
    def __getitem__(self, at: slice) -> KeysOnly: ...
    def __getitem__(self, at: int | slice) -> KeyValue | KeysOnly:
        if isinstance(at, slice):
            return KeysOnly(self.records[at])
        return without_value(self.records[at])

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Sequence) and list(self) == list(other)

    def __repr__(self) -> str:
        return repr(list(self))


class ResponseHeader(NamedTuple):
    """The first field of every response. The core sets only `revision`."""

    cluster_id: UInt64 = 0
    member_id: UInt64 = 0
    revision: int = 0
    raft_term: UInt64 = 0


class EmptyResponse(NamedTuple):
    """Stands for all responses that have only a header."""

    header: ResponseHeader | None = None


def header_at(revision: int) -> ResponseHeader:
    """Return a header without the fields that the server fills in."""
    cluster_id = member_id = raft_term = 0
    return new_message(ResponseHeader, (cluster_id, member_id, revision, raft_term))


# --- keys ------------------------------------------------------------------------------------


class RangeRequest(NamedTuple):
    """Reads `key`, or the keys from it up to `range_end`. A number of 0 sets no condition."""

    key: bytes = b""
    range_end: bytes = b""
    limit: int = 0
    revision: int = 0
    sort_order: Annotated[int, Field(enum=("NONE", "ASCEND", "DESCEND"))] = NO_ORDER
    sort_target: Annotated[int, Field(enum=("KEY", "VERSION", "CREATE", "MOD", "VALUE"))] = BY_KEY
    serializable: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0


class RangeResponse(NamedTuple):
    header: ResponseHeader | None = None
    kvs: Sequence[KeyValue] = ()
    more: bool = False  # the limit has left out records
    # This is the number of keys in the interval, before the limit and the filters are applied.
    total: Annotated[int, Field("count")] = 0


class PutRequest(NamedTuple):
    """Writes a key. The `ignore_` flags keep that part of an existing key as it is."""

    key: bytes = b""
    value: bytes = b""
    lease: int = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


class PutResponse(NamedTuple):
    header: ResponseHeader | None = None
    prev_kv: KeyValue | None = None


class DeleteRangeRequest(NamedTuple):
    """Deletes `key`, or the keys from it up to `range_end`."""

    key: bytes = b""
    range_end: bytes = b""
    prev_kv: bool = False


class DeleteRangeResponse(NamedTuple):
    header: ResponseHeader | None = None
    deleted: int = 0
    prev_kvs: Sequence[KeyValue] = ()


class Compare(NamedTuple):
    """Holds if the `target` of each key stands in relation `result` to the field of that name."""

    result: Annotated[int, Field(enum=("EQUAL", "GREATER", "LESS", "NOT_EQUAL"))] = EQUAL
    target: Annotated[int, Field(enum=("VERSION", "CREATE", "MOD", "VALUE", "LEASE"))] = VERSION
    key: bytes = b""
    version: int = 0
    create_revision: int = 0
    mod_revision: int = 0
    value: bytes = b""
    lease: int = 0
    range_end: Annotated[bytes, Field(number=64)] = b""


class RequestOp(NamedTuple):
    """Exactly one field is set, after validation."""

    request_range: RangeRequest | None = None
    request_put: PutRequest | None = None
    request_delete_range: DeleteRangeRequest | None = None
    request_txn: TxnRequest | None = None


class ResponseOp(NamedTuple):
    """The response to a `RequestOp`; exactly one field is set."""

    response_range: RangeResponse | None = None
    response_put: PutResponse | None = None
    response_delete_range: DeleteRangeResponse | None = None
    response_txn: TxnResponse | None = None


class TxnRequest(NamedTuple):
    """Executes `success` if all compares hold, and otherwise `failure`, in one revision."""

    compare: Sequence[Compare] = ()
    success: Sequence[RequestOp] = ()
    failure: Sequence[RequestOp] = ()


class TxnResponse(NamedTuple):
    header: ResponseHeader | None = None
    succeeded: bool = False
    responses: Sequence[ResponseOp] = ()


class CompactionRequest(NamedTuple):
    """Discards the history before `revision`. `physical` waits until its memory is freed."""

    revision: int = 0
    physical: bool = False


# --- watches ---------------------------------------------------------------------------------


class WatchCreateRequest(NamedTuple):
    key: bytes = b""
    range_end: bytes = b""
    start_revision: int = 0
    progress_notify: bool = False
    filters: Annotated[Sequence[int], Field(enum=("NOPUT", "NODELETE"))] = ()
    prev_kv: bool = False
    watch_id: int = 0
    fragment: bool = False


class WatchCancelRequest(NamedTuple):
    watch_id: int = 0


class EmptyRequest(NamedTuple):
    """Stands for all requests that have no fields."""


class WatchRequest(NamedTuple):
    create_request: WatchCreateRequest | None = None
    cancel_request: WatchCancelRequest | None = None
    progress_request: EmptyRequest | None = None


class Event(NamedTuple):
    type: Annotated[int, Field(enum=("PUT", "DELETE"))] = PUT
    kv: KeyValue | None = None
    prev_kv: KeyValue | None = None


class WatchResponse(NamedTuple):
    header: ResponseHeader | None = None
    watch_id: int = 0
    created: bool = False
    canceled: bool = False
    compact_revision: int = 0
    cancel_reason: str = ""
    fragment: bool = False
    events: Annotated[Sequence[Event], Field(number=11)] = ()


# --- leases and alarms -----------------------------------------------------------------------


class LeaseGrantRequest(NamedTuple):
    ttl: Ttl = 0
    id: LeaseId = 0


class LeaseResponse(NamedTuple):
    """LeaseGrantResponse and LeaseKeepAliveResponse."""

    header: ResponseHeader | None = None
    id: LeaseId = 0
    ttl: Ttl = 0


class LeaseRef(NamedTuple):
    """LeaseRevokeRequest, LeaseKeepAliveRequest and LeaseStatus."""

    id: LeaseId = 0


class LeaseTimeToLiveRequest(NamedTuple):
    id: LeaseId = 0
    keys: bool = False


class LeaseTimeToLiveResponse(NamedTuple):
    header: ResponseHeader | None = None
    id: LeaseId = 0
    ttl: Ttl = 0
    granted_ttl: Annotated[int, Field("grantedTTL")] = 0
    keys: Sequence[bytes] = ()


class LeaseLeasesResponse(NamedTuple):
    header: ResponseHeader | None = None
    leases: Sequence[LeaseRef] = ()


class AlarmRequest(NamedTuple):
    action: Annotated[int, Field(enum=("GET", "ACTIVATE", "DEACTIVATE"))] = ALARM_GET
    member_id: MemberId = 0
    alarm: AlarmType = 0


class AlarmMember(NamedTuple):
    member_id: MemberId = 0
    alarm: AlarmType = 0


class AlarmResponse(NamedTuple):
    header: ResponseHeader | None = None
    alarms: Sequence[AlarmMember] = ()


# --- auth ------------------------------------------------------------------------------------


class Permission(NamedTuple):
    access: Annotated[int, Field("permType", enum=("READ", "WRITE", "READWRITE"))] = READ
    key: bytes = b""
    range_end: bytes = b""


class Caller(NamedTuple):
    """The user that a token or a client certificate names."""

    name: str = ""
    # The user's `password_revision` when the token was issued. It is 0 for a caller without a
    # token, and -1 for an unknown or expired token.
    password_revision: int = 0


ANONYMOUS: Final = Caller()


class AuthChange(NamedTuple):
    action: int = AUTH_ENABLE
    user: str = ""
    role: str = ""
    password_hash: str = ""
    permission: Permission | None = None


class TokenUse(NamedTuple):
    """Adds a token of the command's caller, or renews it."""

    digest: bytes = b""
    lifetime_ns: int = 0
    is_new: bool = False


# --- the log ---------------------------------------------------------------------------------


class Command(NamedTuple):
    """A v3 entry of the log: one validated request.

    It carries the proposer's quota, so that members with different flags decide alike.
    """

    quota_bytes: int = 0
    proposer: UInt64 = 0
    put: PutRequest | None = None
    delete_range: DeleteRangeRequest | None = None
    txn: TxnRequest | None = None
    compaction: CompactionRequest | None = None
    grant: LeaseGrantRequest | None = None
    revoke: LeaseRef | None = None
    keep_alive: LeaseRef | None = None
    expire: LeaseRef | None = None
    alarm: AlarmRequest | None = None
    caller: Caller | None = None
    auth: AuthChange | None = None
    token: TokenUse | None = None

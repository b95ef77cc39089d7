"""The errors of the v3 API: a gRPC status code and a message, which clients match exactly."""

from typing import Final, NamedTuple

from kvraft.errors import KvraftError
from kvraft.lib.grpc_codes import Code as Code


class Status(NamedTuple):
    """The arguments of an `RpcError`. Only kvraft's own messages begin with `kvraft:`."""

    code: Code
    message: str


class RpcError(KvraftError):
    """A call failed: `raise RpcError(*EMPTY_KEY)`."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


EMPTY_KEY: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: key not found")
VALUE_PROVIDED: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: lease is provided")
TOO_MANY_OPS: Final = Status(
    Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request"
)
DUPLICATE_KEY: Final = Status(
    Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"
)
INVALID_SORT: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")
INVALID_COMPARE: Final = Status(
    Code.INVALID_ARGUMENT, "kvraft: a compare has an unknown result or target"
)
REQUEST_TOO_LARGE: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: request is too large")
LEASE_NOT_FOUND: Final = Status(Code.NOT_FOUND, "etcdserver: requested lease not found")
NO_SPACE: Final = Status(Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
TOO_MANY_REQUESTS: Final = Status(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
LEASE_EXISTS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: lease already exists")
NOT_LEADER: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: not leader")
BAD_TRANSFEREE: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee")
AUTH_NOT_ENABLED: Final = Status(
    Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled"
)
CLOSED_BY_V2: Final = Status(
    Code.PERMISSION_DENIED,
    "kvraft: only v2 auth is enabled, so the v3 API is closed except to v2 administrators with "
    "their password; run `kvraftctl auth setup` and `auth grant`, or start the members with "
    "--enable-v2, which gives every client full access to v3",
)
COMPACTED: Final = Status(
    Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
)
FUTURE_REVISION: Final = Status(
    Code.OUT_OF_RANGE,
    "etcdserver: mvcc: required revision is a future revision",
)
TTL_TOO_LARGE: Final = Status(Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
# etcd's Go client repeats a write at its next endpoint only after this error of gRPC. So it must
# never end a call that may have been executed.
NOT_SENT: Final = Status(Code.UNAVAILABLE, "there is no connection available")
NO_LEADER: Final = Status(Code.UNAVAILABLE, "etcdserver: no leader")
STOPPED: Final = Status(Code.UNAVAILABLE, "etcdserver: server stopped")
TIMED_OUT: Final = Status(Code.UNAVAILABLE, "etcdserver: request timed out")
RESPONSE_TOO_LARGE: Final = Status(
    Code.RESOURCE_EXHAUSTED, "kvraft: response is too large; set a limit"
)
# After a change, RESOURCE_EXHAUSTED (HTTP 429) or UNAVAILABLE would invite clients to repeat it.
APPLIED_RESPONSE_TOO_LARGE: Final = Status(
    Code.INTERNAL,
    "kvraft: response is too large; set a limit; the request itself has been applied",
)
UNREAD_RESPONSES: Final = Status(
    Code.RESOURCE_EXHAUSTED,
    "kvraft: cannot send a large response while other clients do not read theirs",
)
APPLIED_UNREAD_RESPONSES: Final = Status(
    Code.INTERNAL, f"{UNREAD_RESPONSES.message}; the request itself has been applied"
)

BAD_MEMBER_URLS: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
MEMBER_EXISTS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: member ID already exist")
PEER_URL_EXISTS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists")
MEMBER_NOT_FOUND: Final = Status(Code.NOT_FOUND, "etcdserver: member not found")
UNHEALTHY: Final = Status(Code.UNAVAILABLE, "etcdserver: unhealthy cluster")
NOT_ENOUGH_STARTED: Final = Status(  # etcd declares FailedPrecondition, but sends Unknown
    Code.UNKNOWN, "etcdserver: re-configuration failed due to not enough started members"
)
TOO_MANY_LEARNERS: Final = Status(
    Code.FAILED_PRECONDITION, "etcdserver: too many learner members in cluster"
)
NOT_LEARNER: Final = Status(
    Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member"
)
LEARNER_NOT_READY: Final = Status(
    Code.FAILED_PRECONDITION,
    "etcdserver: can only promote a learner member which is in sync with leader",
)
NOT_FOR_LEARNER: Final = Status(Code.UNAVAILABLE, "etcdserver: rpc not supported for learner")

USER_EMPTY: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
ROLE_EMPTY: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: role name is empty")
PERMISSION_NOT_GIVEN: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: permission not given")
INVALID_AUTH_MANAGEMENT: Final = Status(
    Code.INVALID_ARGUMENT, "etcdserver: invalid auth management"
)
AUTH_FAILED: Final = Status(
    Code.INVALID_ARGUMENT,
    "etcdserver: authentication failed, invalid user ID or password",
)
PERMISSION_DENIED: Final = Status(Code.PERMISSION_DENIED, "etcdserver: permission denied")
NO_ROOT_USER: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: root user does not exist")
NO_ROOT_ROLE: Final = Status(
    Code.FAILED_PRECONDITION, "etcdserver: root user does not have root role"
)
USER_EXISTS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: user name already exists")
USER_NOT_FOUND: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: user name not found")
ROLE_EXISTS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: role name already exists")
ROLE_NOT_FOUND: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: role name not found")
ROLE_NOT_GRANTED: Final = Status(
    Code.FAILED_PRECONDITION, "etcdserver: role is not granted to the user"
)
PERMISSION_NOT_GRANTED: Final = Status(
    Code.FAILED_PRECONDITION,
    "etcdserver: permission is not granted to the role",
)
INVALID_TOKEN: Final = Status(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
WATCH_REVOKED: Final = Status(
    Code.UNAVAILABLE,
    "kvraft: a watcher has lost its permission, or its user's password has changed; watch again",
)
AUTH_RECORD_TOO_LARGE: Final = Status(
    Code.RESOURCE_EXHAUSTED,
    "kvraft: this user or role would be too large; use shorter names, and grant prefixes",
)
TOO_MANY_AUTH_RECORDS: Final = Status(
    Code.RESOURCE_EXHAUSTED,
    "kvraft: there are too many users, roles and permissions; delete some",
)

"""The messages of the v3 API that the key space does not need; see `core.mvcc.messages`."""

from collections.abc import Sequence
from typing import Annotated, NamedTuple

from kvraft.core.mvcc.messages import KeyValue, Permission, ResponseHeader, UInt64
from kvraft.lib.protobuf import Field

# --- cluster and maintenance -----------------------------------------------------------------


class MemberListRequest(NamedTuple):
    linearizable: bool = False


class MemberEntry(NamedTuple):
    id: Annotated[int, Field("ID", unsigned=True)] = 0
    name: str = ""
    peer_urls: Annotated[Sequence[str], Field("peerURLs")] = ()
    client_urls: Annotated[Sequence[str], Field("clientURLs")] = ()
    is_learner: Annotated[bool, Field("isLearner")] = False


class MemberListResponse(NamedTuple):
    """Also the response of MemberRemove, MemberUpdate and MemberPromote."""

    header: ResponseHeader | None = None
    members: Sequence[MemberEntry] = ()


class MemberAddRequest(NamedTuple):
    peer_urls: Annotated[Sequence[str], Field("peerURLs")] = ()
    is_learner: Annotated[bool, Field("isLearner")] = False


class MemberAddResponse(NamedTuple):
    header: ResponseHeader | None = None
    member: MemberEntry | None = None
    members: Sequence[MemberEntry] = ()


class MemberRef(NamedTuple):
    """The request of MemberRemove and MemberPromote."""

    id: Annotated[int, Field("ID", unsigned=True)] = 0


class MemberUpdateRequest(NamedTuple):
    id: Annotated[int, Field("ID", unsigned=True)] = 0
    peer_urls: Annotated[Sequence[str], Field("peerURLs")] = ()


class StatusResponse(NamedTuple):
    header: ResponseHeader | None = None
    version: str = ""
    db_size: Annotated[int, Field("dbSize")] = 0
    leader: UInt64 = 0
    raft_index: Annotated[int, Field("raftIndex", unsigned=True)] = 0
    raft_term: Annotated[int, Field("raftTerm", unsigned=True)] = 0
    raft_applied_index: Annotated[int, Field("raftAppliedIndex", unsigned=True)] = 0
    errors: Sequence[str] = ()
    db_size_in_use: Annotated[int, Field("dbSizeInUse")] = 0
    is_learner: Annotated[bool, Field("isLearner")] = False
    # etcd 3.6 added these.
    storage_version: Annotated[str, Field("storageVersion")] = ""
    db_size_quota: Annotated[int, Field("dbSizeQuota")] = 0


class HashResponse(NamedTuple):
    header: ResponseHeader | None = None
    checksum: Annotated[int, Field("hash", json_number=True)] = 0


class HashKvRequest(NamedTuple):
    revision: int = 0


class HashKvResponse(NamedTuple):
    header: ResponseHeader | None = None
    checksum: Annotated[int, Field("hash", json_number=True)] = 0
    compact_revision: int = 0


class SnapshotResponse(NamedTuple):
    header: ResponseHeader | None = None
    remaining_bytes: UInt64 = 0
    blob: bytes = b""


class MoveLeaderRequest(NamedTuple):
    target_id: Annotated[int, Field("targetID", unsigned=True)] = 0


class HealthRequest(NamedTuple):
    service: str = ""  # empty means the whole server


class HealthResponse(NamedTuple):
    """Of grpc.health.v1; the only response without a header."""

    status: Annotated[int, Field(enum=("UNKNOWN", "SERVING"))] = 0


# --- locks and elections ---------------------------------------------------------------------


class CampaignRequest(NamedTuple):
    """Also LockRequest, which has no value."""

    name: bytes = b""
    lease: int = 0
    value: bytes = b""


class LockResponse(NamedTuple):
    header: ResponseHeader | None = None
    key: bytes = b""


class UnlockRequest(NamedTuple):
    key: bytes = b""


class LeaderKey(NamedTuple):
    name: bytes = b""
    key: bytes = b""
    rev: int = 0
    lease: int = 0


class CampaignResponse(NamedTuple):
    header: ResponseHeader | None = None
    leader: LeaderKey | None = None


class ProclaimRequest(NamedTuple):
    """Also ResignRequest, which has no value."""

    leader: LeaderKey | None = None
    value: bytes = b""


class LeaderRequest(NamedTuple):
    name: bytes = b""


class LeaderResponse(NamedTuple):
    header: ResponseHeader | None = None
    kv: KeyValue | None = None


# --- auth ------------------------------------------------------------------------------------

Name = Annotated[str, Field("name")]
HashedPassword = Annotated[str, Field("hashedPassword")]


class AuthenticateRequest(NamedTuple):
    name: str = ""
    password: str = ""


class AuthenticateResponse(NamedTuple):
    header: ResponseHeader | None = None
    token: str = ""


class AuthStatusResponse(NamedTuple):
    header: ResponseHeader | None = None
    enabled: bool = False
    revision: Annotated[int, Field("authRevision", unsigned=True)] = 0


class UserAddOptions(NamedTuple):
    no_password: bool = False


class UserAddRequest(NamedTuple):
    name: str = ""
    password: str = ""
    options: UserAddOptions | None = None
    hashed_password: HashedPassword = ""


class PasswordRequest(NamedTuple):
    """AuthUserChangePasswordRequest."""

    name: str = ""
    password: str = ""
    hashed_password: HashedPassword = ""


class UserRequest(NamedTuple):
    """AuthUserGetRequest and AuthUserDeleteRequest."""

    user: Name = ""


class GrantRoleRequest(NamedTuple):
    user: str = ""
    role: str = ""


class RevokeRoleRequest(NamedTuple):
    user: Name = ""
    role: str = ""


class RoleAddRequest(NamedTuple):
    role: Name = ""


class RoleRequest(NamedTuple):
    """AuthRoleGetRequest and AuthRoleDeleteRequest."""

    role: str = ""


class GrantRequest(NamedTuple):
    role: Name = ""
    permission: Annotated[Permission | None, Field("perm")] = None


class RevokeRequest(NamedTuple):
    role: str = ""
    key: bytes = b""
    range_end: bytes = b""


class RolesResponse(NamedTuple):
    """AuthUserGetResponse and AuthRoleListResponse."""

    header: ResponseHeader | None = None
    roles: Sequence[str] = ()


class UserListResponse(NamedTuple):
    header: ResponseHeader | None = None
    users: Sequence[str] = ()


class RoleGetResponse(NamedTuple):
    header: ResponseHeader | None = None
    permissions: Annotated[Sequence[Permission], Field("perm")] = ()

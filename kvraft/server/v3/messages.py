"""The messages of the v3 API that the key space does not need; see `core.mvcc.messages`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, NamedTuple

from kvraft.core.mvcc.messages import KeyValue, ResponseHeader, UInt64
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
    header: ResponseHeader | None = None
    members: Sequence[MemberEntry] = ()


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


class HashKvRequest(NamedTuple):
    revision: int = 0


class HashKvResponse(NamedTuple):
    header: ResponseHeader | None = None
    checksum: Annotated[int, Field("hash", json_number=True)] = 0
    compact_revision: int = 0


class MoveLeaderRequest(NamedTuple):
    target_id: Annotated[int, Field("targetID", unsigned=True)] = 0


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

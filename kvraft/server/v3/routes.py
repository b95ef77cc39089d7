"""The table of the v3 API's methods: their names, requests and handlers.

A route's `read` handler needs only a store, so observers run it too. Its `member` handler needs a
member; observers forward such calls. A route with both, such as Txn, is a read for some requests.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from kvraft.core.mvcc import messages as mvcc
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.lib.protobuf import Message
from kvraft.server.v3 import messages
from kvraft.server.v3.auth import AuthReads, AuthWrites, ChangeRequest
from kvraft.server.v3.call import Handler, RequestStream, untyped
from kvraft.server.v3.cluster import ClusterService
from kvraft.server.v3.concurrency import Contenders, ElectionReads
from kvraft.server.v3.kv import KvReads, KvWrites
from kvraft.server.v3.maintenance import MaintenanceReads, MemberMaintenance
from kvraft.server.v3.snapshot import SnapshotService, reject_at_observer
from kvraft.server.v3.watch import WatchService
lazy from kvraft.server.api.client_port import ClientPort
lazy from kvraft.server.v3.backend import Backend
lazy from kvraft.server.v3.member_backend import MemberBackend


class ReadServices:
    """The handlers that members and observers have."""

    def __init__(self, backend: Backend) -> None:
        self.kv = KvReads(backend)
        self.watches = WatchService(backend)
        self.elections = ElectionReads(backend, self.kv, self.watches)
        self.maintenance = MaintenanceReads(backend)
        self.auth = AuthReads(backend)


class MemberServices:
    """The handlers that only members have."""

    def __init__(self, backend: MemberBackend, reads: ReadServices, port: ClientPort) -> None:
        self.kv = KvWrites(backend, reads.kv)
        self.contenders = Contenders(backend, self.kv, reads.elections, reads.watches)
        self.maintenance = MemberMaintenance(backend, reads.maintenance)
        self.cluster = ClusterService(backend)
        self.auth: AuthWrites = AuthWrites(backend, port.access.passwords)
        self.snapshots: SnapshotService = SnapshotService(backend, port.backup_slots)


class Route(NamedTuple):
    """One method of the API. It has at least one handler; the flags are those of `call.Method`."""

    name: str  # its gRPC path
    paths: str  # in the JSON gateway, separated by blanks
    request: type[Message]
    read: Callable[[ReadServices], Handler[object]] | None = None
    member: Callable[[MemberServices], Handler[object]] | None = None
    is_streaming: bool = False
    may_block: bool = False
    is_public: bool = False

    @property
    def uses_keys(self) -> bool:
        """Whether it uses keys or leases, or logs in to do so. Renewals need only the leader."""
        prefixes = KV, WATCH, LEASE, LOCK, ELECTION, AUTH + "Authenticate"
        return self.name.startswith(prefixes) and self.name != LEASE + "LeaseKeepAlive"

    @property
    def is_local(self) -> bool:
        """Whether it only describes the member, which an operator needs before a leader exists."""
        return self.name in (MAINTENANCE + "Status", CLUSTER + "MemberList")


def _unary[M: Message](
    name: str,
    paths: str,
    request: type[M],
    *,
    read: Callable[[ReadServices], Handler[M]] | None = None,
    member: Callable[[MemberServices], Handler[M]] | None = None,
    may_block: bool = False,
    is_public: bool = False,
) -> Route:
    """Return a route. The signature lets mypy check that its handlers take its request class."""
    return Route(
        name,
        paths,
        request,
        read=None if read is None else lambda services: untyped(read(services)),
        member=None if member is None else lambda services: untyped(member(services)),
        may_block=may_block,
        is_public=is_public,
    )


def _stream[M: Message](
    name: str,
    paths: str,
    request: type[M],
    *,
    read: Callable[[ReadServices], Handler[RequestStream[M]]] | None = None,
    member: Callable[[MemberServices], Handler[RequestStream[M]]] | None = None,
) -> Route:
    """As `_unary`, for a streaming method."""
    return Route(
        name,
        paths,
        request,
        read=None if read is None else lambda services: untyped(read(services)),
        member=None if member is None else lambda services: untyped(member(services)),
        is_streaming=True,
    )


def _auth_change(name: str, path: str, request: type[ChangeRequest], action: int) -> Route:
    return _unary(AUTH + name, path, request, member=lambda s: partial(s.auth.change, action))


def _not_served(name: str, path: str, advice: str) -> Route:
    async def fail(*_: object) -> None:
        method = name.partition("/")[2]
        raise RpcError(Code.UNIMPLEMENTED, f"kvraft does not serve {method}: {advice}")

    return _unary(name, path, mvcc.EmptyRequest, read=lambda _: fail, is_public=True)


KV: Final = "etcdserverpb.KV/"
WATCH: Final = "etcdserverpb.Watch/"
LEASE: Final = "etcdserverpb.Lease/"
LOCK: Final = "v3lockpb.Lock/"
ELECTION: Final = "v3electionpb.Election/"
MAINTENANCE: Final = "etcdserverpb.Maintenance/"
CLUSTER: Final = "etcdserverpb.Cluster/"
AUTH: Final = "etcdserverpb.Auth/"

# fmt: off
ROUTES: Final = (
    _unary(KV + "Range", "kv/range", mvcc.RangeRequest, read=lambda s: s.kv.range),
    _unary(KV + "Put", "kv/put", mvcc.PutRequest, member=lambda s: s.kv.put),
    _unary(KV + "DeleteRange", "kv/deleterange", mvcc.DeleteRangeRequest,
           member=lambda s: s.kv.delete_range),
    _unary(KV + "Txn", "kv/txn", mvcc.TxnRequest,
           read=lambda s: s.kv.read_only_txn, member=lambda s: s.kv.txn),
    _unary(KV + "Compact", "kv/compaction", mvcc.CompactionRequest, member=lambda s: s.kv.compact),
    _stream(WATCH + "Watch", "watch", mvcc.WatchRequest, read=lambda s: s.watches.watch),

    _unary(LEASE + "LeaseGrant", "lease/grant", mvcc.LeaseGrantRequest,
           member=lambda s: s.kv.grant),
    _unary(LEASE + "LeaseRevoke", "lease/revoke kv/lease/revoke", mvcc.LeaseRef,
           member=lambda s: s.kv.revoke),
    _stream(LEASE + "LeaseKeepAlive", "lease/keepalive", mvcc.LeaseRef,
            member=lambda s: s.kv.keep_alive),
    _unary(LEASE + "LeaseTimeToLive", "lease/timetolive kv/lease/timetolive",
           mvcc.LeaseTimeToLiveRequest, member=lambda s: s.kv.time_to_live),
    _unary(LEASE + "LeaseLeases", "lease/leases kv/lease/leases", mvcc.EmptyRequest,
           read=lambda s: s.kv.leases),

    _unary(LOCK + "Lock", "lock/lock", messages.CampaignRequest,
           member=lambda s: s.contenders.lock, may_block=True),
    _unary(LOCK + "Unlock", "lock/unlock", messages.UnlockRequest,
           member=lambda s: s.contenders.unlock),
    _unary(ELECTION + "Campaign", "election/campaign", messages.CampaignRequest,
           member=lambda s: s.contenders.campaign, may_block=True),
    _unary(ELECTION + "Proclaim", "election/proclaim", messages.ProclaimRequest,
           member=lambda s: s.contenders.proclaim),
    _unary(ELECTION + "Resign", "election/resign", messages.ProclaimRequest,
           member=lambda s: s.contenders.resign),
    _unary(ELECTION + "Leader", "election/leader", messages.LeaderRequest,
           read=lambda s: s.elections.leader),
    _stream(ELECTION + "Observe", "election/observe", messages.LeaderRequest,
            read=lambda s: s.elections.observe),

    _unary(MAINTENANCE + "Status", "maintenance/status", mvcc.EmptyRequest,
           member=lambda s: s.maintenance.status),
    _stream(MAINTENANCE + "Snapshot", "maintenance/snapshot", mvcc.EmptyRequest,
            read=lambda _: reject_at_observer, member=lambda s: s.snapshots.snapshot),
    _unary(MAINTENANCE + "Alarm", "maintenance/alarm", mvcc.AlarmRequest,
           read=lambda s: s.maintenance.alarms, member=lambda s: s.maintenance.alarm),
    _unary(MAINTENANCE + "Defragment", "maintenance/defragment", mvcc.EmptyRequest,
           member=lambda s: s.maintenance.defragment),
    _unary(MAINTENANCE + "Hash", "", mvcc.EmptyRequest, read=lambda s: s.maintenance.hash),
    _unary(MAINTENANCE + "HashKV", "maintenance/hashkv maintenance/hash", messages.HashKvRequest,
           read=lambda s: s.maintenance.hash_kv),
    _unary(MAINTENANCE + "MoveLeader", "maintenance/transfer-leadership",
           messages.MoveLeaderRequest,
           member=lambda s: s.maintenance.move_leader),
    _unary(CLUSTER + "MemberList", "cluster/member/list", messages.MemberListRequest,
           member=lambda s: s.cluster.list_members, is_public=True),
    _unary(CLUSTER + "MemberAdd", "cluster/member/add", messages.MemberAddRequest,
           member=lambda s: s.cluster.add),
    _unary(CLUSTER + "MemberRemove", "cluster/member/remove", messages.MemberRef,
           member=lambda s: s.cluster.remove),
    _unary(CLUSTER + "MemberUpdate", "cluster/member/update", messages.MemberUpdateRequest,
           member=lambda s: s.cluster.update),
    _unary(CLUSTER + "MemberPromote", "cluster/member/promote", messages.MemberRef,
           member=lambda s: s.cluster.promote),
    _unary("grpc.health.v1.Health/Check", "", messages.HealthRequest,
           read=lambda s: s.maintenance.health, is_public=True),

    _not_served(MAINTENANCE + "Downgrade", "maintenance/downgrade",
                "use `kvraft restore` with an old backup"),

    _unary(AUTH + "Authenticate", "auth/authenticate", messages.AuthenticateRequest,
           member=lambda s: s.auth.authenticate, is_public=True),
    _unary(AUTH + "AuthStatus", "auth/status", mvcc.EmptyRequest,
           read=lambda s: s.auth.status, is_public=True),
    _auth_change("AuthEnable", "auth/enable", mvcc.EmptyRequest, mvcc.AUTH_ENABLE),
    _auth_change("AuthDisable", "auth/disable", mvcc.EmptyRequest, mvcc.AUTH_DISABLE),
    _unary(AUTH + "UserAdd", "auth/user/add", messages.UserAddRequest,
           member=lambda s: s.auth.add_user),
    _unary(AUTH + "UserGet", "auth/user/get", messages.UserRequest, read=lambda s: s.auth.get_user),
    _unary(AUTH + "UserList", "auth/user/list", mvcc.EmptyRequest,
           read=lambda s: s.auth.list_users),
    _auth_change("UserDelete", "auth/user/delete", messages.UserRequest, mvcc.USER_DELETE),
    _unary(AUTH + "UserChangePassword", "auth/user/changepw", messages.PasswordRequest,
           member=lambda s: s.auth.change_password),
    _auth_change("UserGrantRole", "auth/user/grant",
                 messages.GrantRoleRequest, mvcc.USER_GRANT_ROLE),
    _auth_change("UserRevokeRole", "auth/user/revoke",
                 messages.RevokeRoleRequest, mvcc.USER_REVOKE_ROLE),
    _auth_change("RoleAdd", "auth/role/add", messages.RoleAddRequest, mvcc.ROLE_ADD),
    _unary(AUTH + "RoleGet", "auth/role/get", messages.RoleRequest, read=lambda s: s.auth.get_role),
    _unary(AUTH + "RoleList", "auth/role/list", mvcc.EmptyRequest,
           read=lambda s: s.auth.list_roles),
    _auth_change("RoleDelete", "auth/role/delete", messages.RoleRequest, mvcc.ROLE_DELETE),
    _unary(AUTH + "RoleGrantPermission", "auth/role/grant", messages.GrantRequest,
           member=lambda s: s.auth.grant_permission),
    _unary(AUTH + "RoleRevokePermission", "auth/role/revoke", messages.RevokeRequest,
           member=lambda s: s.auth.revoke_permission),
)
# fmt: on

"""The methods of the v3 API, and their place on the client port."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kvraft.core.mvcc import errors
from kvraft.core.mvcc import messages as mvcc
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.lib.go.json_encoding import go_json
from kvraft.lib.program.logs import logger
from kvraft.lib.program.process import report_failure
from kvraft.server.api.probes import add_probe_routes
from kvraft.server.api.v3_metrics import MethodMetrics, V3Metrics
from kvraft.server.http.response import JSON, PLAIN_ERROR, V3_PREFIXES, V3_READ_ONLY_PREFIX
from kvraft.server.http.router import NOT_FOUND, reject_method
from kvraft.server.v3 import messages
from kvraft.server.v3.auth import AuthService
from kvraft.server.v3.backend import Backend, Host, Upstream
from kvraft.server.v3.call import Method
from kvraft.server.v3.concurrency import ConcurrencyService
from kvraft.server.v3.gateway import GatewayCall
from kvraft.server.v3.grpc import open_call
from kvraft.server.v3.kv import KvService
from kvraft.server.v3.maintenance import (
    CLUSTER_VERSION,
    SERVER_VERSION,
    MaintenanceService,
    Upkeep,
)
from kvraft.server.v3.read_only import reject_writes
from kvraft.server.v3.watch import WatchService

if TYPE_CHECKING:
    from kvraft.core.replica.replica import Replica
    from kvraft.server.api.client_port import ClientPort
    from kvraft.server.bootstrap.settings import V3Config
    from kvraft.server.http.exchange import Exchange

READY_POLL_S: Final = 0.02  # adds little to a start, and costs little without a quorum
UPKEEP_INTERVAL_S: Final = 1.0  # as the port's own sweep of connections

# A method, its path in the gateway, and what to do instead.
_NOT_SERVED: Final = (
    ("Cluster/MemberAdd", "cluster/member/add", "use `kvraftctl member add`, or `kvraft --join`"),
    ("Cluster/MemberRemove", "cluster/member/remove", "use `kvraftctl member remove`"),
    ("Cluster/MemberUpdate", "cluster/member/update", "use `kvraftctl member update`"),
    (
        "Cluster/MemberPromote",
        "cluster/member/promote",
        "a learner from `kvraftctl member add` is promoted automatically",
    ),
    ("Maintenance/Snapshot", "maintenance/snapshot", "use `kvraft backup`"),
    ("Maintenance/Hash", "", "use HashKV, or `kvraft verify`"),
    ("Maintenance/Downgrade", "maintenance/downgrade", "use `kvraft restore` with an old backup"),
)

_log = logger("etcdserver")

_Row = tuple[str, str, Method]
"""The gRPC path of a method, its paths in the gateway (separated by blanks), and the method."""


class V3Api:
    """The v3 API of one member or observer, from its start to its stop."""

    def __init__(
        self,
        member: Host,
        replica: Replica,
        port: ClientPort,
        config: V3Config,
        upstream: Upstream | None = None,
    ) -> None:
        self.backend = backend = Backend(member, replica, port, config, upstream)
        self._watches = WatchService(backend)
        self._upkeep = Upkeep(backend)
        self._gateway_calls: set[GatewayCall] = set()
        self._tasks: list[asyncio.Task[None]] = []
        kv = KvService(backend)
        rows = [
            *_key_methods(kv, self._watches),
            *_concurrency_methods(ConcurrencyService(backend, kv, self._watches)),
            *_maintenance_methods(MaintenanceService(backend)),
            *_auth_methods(AuthService(backend, port.access.passwords)),
        ]
        counters = {name: MethodMetrics() for name, _, _ in rows}
        rows = [(name, paths, each._replace(metrics=counters[name])) for name, paths, each in rows]
        port.metrics.v3 = V3Metrics(counters, self._watches.counts, config.quota_bytes)
        if upstream is not None:
            rows = [(name, paths, upstream.adapt(name, paths, each)) for name, paths, each in rows]
        read_only = [(name, paths, reject_writes(name, each)) for name, paths, each in rows]
        port.open_call = partial(open_call, backend, _by_grpc_path(read_only), _by_grpc_path(rows))
        port.access.trusts_common_name = config.trusts_common_name
        port.max_call_bytes = backend.max_message_bytes
        port.serve_routes_over_http2()
        port.router.add(b"/version", (b"GET",), _serve_version)
        add_probe_routes(port.router, port.service, port.metrics, replica.awaits_v3)
        for prefix in (*V3_PREFIXES, V3_READ_ONLY_PREFIX):
            methods = _by_gateway_path(rows if prefix in V3_PREFIXES else read_only)
            port.router.add(prefix, (), partial(self.serve_gateway, methods))
            port.duplex_targets |= {prefix + path for path in methods if methods[path].is_streaming}
        replica.on_v3_change = self._watches.on_change

    def start(self) -> None:
        jobs: list[Coroutine[Any, Any, None]] = [
            self._watches.dispatch_forever(),
            self._watches.notify_forever(),
            self._check_calls_forever(),
            self._keep_up_forever(),
            self._log_readiness(),
        ]
        self._tasks = [asyncio.create_task(job, name="v3") for job in jobs]
        for task in self._tasks:  # without them, watchers would wait for events forever
            report_failure(task, self.backend.member.fail)

    async def stop(self) -> None:
        """Called after the port has been drained, which has ended all calls."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def serve_gateway(self, methods: dict[bytes, Method], exchange: Exchange) -> None:
        method = methods.get(exchange.path.split(b"/", 2)[2])
        if method is None:
            exchange.respond(404, PLAIN_ERROR, NOT_FOUND)
        elif exchange.method != b"POST":
            reject_method(exchange, (b"POST",))
        else:
            call = GatewayCall(self.backend, method, exchange, self._gateway_calls)
            call.start()
            if self.backend.port.draining:
                call.shut_down()

    def _check_gateway_deadlines(self) -> None:
        for call in list(self._gateway_calls):
            call.check_deadline(self.backend.port.now_s)

    async def _check_calls_forever(self) -> None:
        backend, auth_revision = self.backend, 0
        while True:
            await asyncio.sleep(UPKEEP_INTERVAL_S)
            self._check_gateway_deadlines()
            if backend.is_started() and auth_revision != backend.store.auth.revision:
                auth_revision = backend.store.auth.revision
                await self._watches.wake_all()  # idle watchers may have lost their permission

    async def _log_readiness(self) -> None:
        """Log etcd's line, for which launchers wait before they send their first request."""
        backend = self.backend
        while not (backend.is_started() and backend.has_leader()):  # noqa: ASYNC110
            await asyncio.sleep(READY_POLL_S)
        _log.info("ready to serve client requests")

    async def _keep_up_forever(self) -> None:
        has_warned = False
        while not self.backend.is_started():
            try:
                await self.backend.wait_until_started()
            except RpcError as error:
                if error.message != errors.TIMED_OUT[1] and not has_warned:
                    has_warned = True
                    _log.warning("%s", error.message.removeprefix("kvraft: "))
        _log.info("enabled capabilities for version 3.5")  # etcd's line, which tools wait for
        while self.backend.upstream is None:
            await self._upkeep.run_once()
            await asyncio.sleep(UPKEEP_INTERVAL_S)


def _by_grpc_path(rows: list[_Row]) -> dict[bytes, Method]:
    return {f"/{name}".encode(): method for name, _, method in rows}


def _by_gateway_path(rows: list[_Row]) -> dict[bytes, Method]:
    return {path.encode(): method for _, paths, method in rows for path in paths.split()}


def _serve_version(exchange: Exchange) -> None:
    document = {"etcdserver": SERVER_VERSION, "etcdcluster": CLUSTER_VERSION}
    exchange.respond(200, JSON, go_json(document))


def _key_methods(kv: KvService, watches: WatchService) -> Iterator[_Row]:
    service = "etcdserverpb.KV/"
    yield service + "Range", "kv/range", Method(mvcc.RangeRequest, kv.range)
    yield service + "Put", "kv/put", Method(mvcc.PutRequest, kv.put)
    yield (
        service + "DeleteRange",
        "kv/deleterange",
        Method(mvcc.DeleteRangeRequest, kv.delete_range),
    )
    yield service + "Txn", "kv/txn", Method(mvcc.TxnRequest, kv.txn)
    yield service + "Compact", "kv/compaction", Method(mvcc.CompactionRequest, kv.compact)
    watch = Method(mvcc.WatchRequest, watches.watch, is_streaming=True)
    yield "etcdserverpb.Watch/Watch", "watch", watch
    service = "etcdserverpb.Lease/Lease"
    keep_alive = Method(mvcc.LeaseRef, kv.keep_alive, is_streaming=True)
    time_to_live = Method(mvcc.LeaseTimeToLiveRequest, kv.time_to_live)
    yield service + "Grant", "lease/grant", Method(mvcc.LeaseGrantRequest, kv.grant)
    yield service + "Revoke", "lease/revoke kv/lease/revoke", Method(mvcc.LeaseRef, kv.revoke)
    yield service + "KeepAlive", "lease/keepalive", keep_alive
    yield service + "TimeToLive", "lease/timetolive kv/lease/timetolive", time_to_live
    yield service + "Leases", "lease/leases kv/lease/leases", Method(mvcc.EmptyRequest, kv.leases)


def _concurrency_methods(locks: ConcurrencyService) -> Iterator[_Row]:
    lock = Method(messages.CampaignRequest, locks.lock, may_block=True)
    yield "v3lockpb.Lock/Lock", "lock/lock", lock
    yield "v3lockpb.Lock/Unlock", "lock/unlock", Method(messages.UnlockRequest, locks.unlock)
    for name, method in (
        ("Campaign", Method(messages.CampaignRequest, locks.campaign, may_block=True)),
        ("Proclaim", Method(messages.ProclaimRequest, locks.proclaim)),
        ("Resign", Method(messages.ProclaimRequest, locks.resign)),
        ("Leader", Method(messages.LeaderRequest, locks.leader)),
        ("Observe", Method(messages.LeaderRequest, locks.observe, is_streaming=True)),
    ):
        yield f"v3electionpb.Election/{name}", f"election/{name.lower()}", method


def _maintenance_methods(admin: MaintenanceService) -> Iterator[_Row]:
    defragment = Method(mvcc.EmptyRequest, admin.defragment)
    hash_kv = Method(messages.HashKvRequest, admin.hash_kv)
    move_leader = Method(messages.MoveLeaderRequest, admin.move_leader)
    member_list = Method(messages.MemberListRequest, admin.member_list)
    for name, paths, method in (
        ("Maintenance/Status", "maintenance/status", Method(mvcc.EmptyRequest, admin.status)),
        ("Maintenance/Alarm", "maintenance/alarm", Method(mvcc.AlarmRequest, admin.alarm)),
        ("Maintenance/Defragment", "maintenance/defragment", defragment),
        ("Maintenance/HashKV", "maintenance/hashkv maintenance/hash", hash_kv),
        ("Maintenance/MoveLeader", "maintenance/transfer-leadership", move_leader),
        ("Cluster/MemberList", "cluster/member/list", member_list),
    ):
        yield f"etcdserverpb.{name}", paths, method
    health = Method(messages.HealthRequest, admin.health, is_public=True)
    yield "grpc.health.v1.Health/Check", "", health
    for name, path, advice in _NOT_SERVED:
        message = f"kvraft does not serve {name.partition('/')[2]}: {advice}"
        yield f"etcdserverpb.{name}", path, _failing(Code.UNIMPLEMENTED, message)


def _auth_methods(auth: AuthService) -> Iterator[_Row]:
    def change(request: type, action: int) -> Method:
        return Method(request, partial(auth.change, action))

    empty, m = mvcc.EmptyRequest, messages
    login = Method(m.AuthenticateRequest, auth.authenticate, is_public=True)
    for name, path, method in (
        ("Authenticate", "authenticate", login),
        ("AuthStatus", "status", Method(empty, auth.status, is_public=True)),
        ("AuthEnable", "enable", change(empty, mvcc.AUTH_ENABLE)),
        ("AuthDisable", "disable", change(empty, mvcc.AUTH_DISABLE)),
        ("UserAdd", "user/add", Method(m.UserAddRequest, auth.add_user)),
        ("UserGet", "user/get", Method(m.UserRequest, auth.get_user)),
        ("UserList", "user/list", Method(empty, auth.list_users)),
        ("UserDelete", "user/delete", change(m.UserRequest, mvcc.USER_DELETE)),
        ("UserChangePassword", "user/changepw", Method(m.PasswordRequest, auth.change_password)),
        ("UserGrantRole", "user/grant", change(m.GrantRoleRequest, mvcc.USER_GRANT_ROLE)),
        ("UserRevokeRole", "user/revoke", change(m.RevokeRoleRequest, mvcc.USER_REVOKE_ROLE)),
        ("RoleAdd", "role/add", change(m.RoleAddRequest, mvcc.ROLE_ADD)),
        ("RoleGet", "role/get", Method(m.RoleRequest, auth.get_role)),
        ("RoleList", "role/list", Method(empty, auth.list_roles)),
        ("RoleDelete", "role/delete", change(m.RoleRequest, mvcc.ROLE_DELETE)),
        ("RoleGrantPermission", "role/grant", Method(m.GrantRequest, auth.grant_permission)),
        ("RoleRevokePermission", "role/revoke", Method(m.RevokeRequest, auth.revoke_permission)),
    ):
        yield f"etcdserverpb.Auth/{name}", f"auth/{path}", method


def _failing(code: Code, message: str) -> Method:
    async def fail(*_: object) -> None:
        raise RpcError(code, message)

    return Method(mvcc.EmptyRequest, fail, is_public=True)

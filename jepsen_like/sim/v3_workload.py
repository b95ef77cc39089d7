"""The v3 clients: transactions, leases and compactions on few keys, and watches that resume.

Writes go to members; reads, hashes and watches also to observers. A client that is rejected by the
quota recovers as an operator would. With auth, permissions change while the clients write.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final

from jepsen_like.base import MILLISECOND_NS, SECOND_NS, Violation
from jepsen_like.check import v3_checkers
from jepsen_like.check.result import Verdict
from jepsen_like.check.ttls import drift_ns
from jepsen_like.check.v3_history import ALL_KEYS, Method, Watch
from jepsen_like.sim.excuses import Excuse
from jepsen_like.sim.v3_service import V3Service, WatchStream
from kvraft.core.mvcc import errors, messages, snapshot, validation
from kvraft.core.mvcc.auth import ROOT, AuthStore
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.messages import (
    AlarmRequest,
    AuthChange,
    Caller,
    Command,
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    EmptyRequest,
    KeyValue,
    LeaseGrantRequest,
    LeaseRef,
    LeaseResponse,
    Permission,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TokenUse,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
    header_at,
)
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.replica.renewals import LeaseOutcome
from kvraft.lib import protobuf
lazy from jepsen_like.sim.cluster import Cluster, Source

KEYS: Final = tuple(b"%c/%d" % (prefix, number) for prefix in b"abc" for number in range(7))
INTERVALS: Final = ((b"a/", b"a0"), (b"b/", b"b0"), (b"a/4", b"b/3"), (b"c/2", b"\0"), ALL_KEYS)
TTLS_S: Final = (1, 2)
MAX_RENEWAL_PAUSE_NS: Final = min(TTLS_S) * SECOND_NS * 11 // 10  # a few renewals are too late
# A lease may expire this early, because the leader's monotonic clock drifts.
EARLY_NS: Final = drift_ns(max(TTLS_S) * SECOND_NS)
FIELDS: Final[dict[Method, str]] = {
    "Put": "put", "DeleteRange": "delete_range", "Txn": "txn", "Compact": "compaction",
    "LeaseGrant": "grant", "LeaseRevoke": "revoke",
}  # fmt: skip
USER: Final = "app"  # and its role
AUTH_SETUP: Final = (
    AuthChange(messages.USER_ADD, ROOT),
    AuthChange(messages.USER_GRANT_ROLE, ROOT, ROOT),
    AuthChange(messages.USER_ADD, USER, password_hash="hash"),
    AuthChange(messages.ROLE_ADD, role=USER),
    AuthChange(messages.USER_GRANT_ROLE, USER, USER),
    AuthChange(messages.AUTH_ENABLE),
)
AUTH_ACTIONS: Final = (
    *range(messages.AUTH_DISABLE, messages.ROLE_REVOKE_PERMISSION + 1),  # each one
    *[messages.ROLE_GRANT_PERMISSION, messages.ROLE_REVOKE_PERMISSION] * 10,
    *[messages.USER_ADD, messages.ROLE_ADD, messages.USER_GRANT_ROLE] * 2,
)

type Done = Callable[[Any], None]


class V3Workload:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.audit = cluster.v3
        self.stopped = False
        self.written = 0  # acknowledged writes of keys
        self.unique = count(1)
        self._services: dict[int, V3Service] = {}
        self._watchers: list[WatchClient] = []

    def start(self) -> None:
        for number in range(self.cluster.config.v3_clients):
            V3Client(self, f"v3 client {number}").think()
            self._watchers.append(WatchClient(self, f"v3 watcher {number}"))
            self._watchers[-1].act()
        if self._watchers:
            LeaseHolder(self, "v3 holder").think()

    def services(self, *, observers: bool) -> list[V3Service]:
        """Those that accept clients now."""
        cluster = self.cluster
        sources: list[Source] = [*cluster.running()]
        sources += [one for one in cluster.observers.values() if observers and one.up]
        found = []
        for source in sources:
            if source.accepting() and source.replica.store.v3 is not None:
                service = self._services.get(source.number)
                if service is None or not service.is_running():
                    service = self._services[source.number] = V3Service(source)
                found.append(service)
        return found

    def check(self) -> None:
        for watcher in self._watchers:
            watcher.finish()
        excuse = partial(self.cluster.world.excuses.add, Excuse.PREV_KV_COMPACTED)
        history = self.audit.history
        results = v3_checkers.check(history, early_ns=EARLY_NS, on_missing_prev_kv=excuse)
        if failed := [result for result in results if result.verdict is not Verdict.PASSED]:
            raise Violation("; ".join(f"{result.checker}: {result.text}" for result in failed))


class V3Client:
    """One call at a time."""

    def __init__(self, workload: V3Workload, name: str) -> None:
        self._workload = workload
        self._name = name
        self._world = workload.cluster.world
        self._config = workload.cluster.config
        self._rng = self._world.rng(name)
        self._revision = 1  # the newest that it has seen
        self._known: dict[bytes, KeyValue] = {}
        self._leases: deque[int] = deque(maxlen=2)  # older ones are left to expire
        self._planned: deque[Callable[[], None]] = deque()
        self._last_response: object = None

    def think(self) -> None:
        mean_ns = self._workload.cluster.config.think_ms * MILLISECOND_NS
        self._world.after(self._rng.randint(mean_ns // 10, 2 * mean_ns), self._act)

    def _act(self) -> None:
        if self._workload.stopped:
            return
        rng, draw = self._rng, self._rng.random()
        if self._planned:
            self._planned.popleft()()
        elif self._config.v3_auth and rng.random() < 0.15:
            self._send(self._change_auth, _ignore)
        elif draw < 0.3:
            self._call("Txn", self._valid_txn())
        elif draw < 0.45:
            self._call("Put", self._put())
        elif draw < 0.5:
            self._call("DeleteRange", self._delete())
        elif draw < 0.72:
            self._call("Range", self._range(serializable=rng.random() < 0.4))
        elif draw < 0.77:
            reads = [RequestOp(self._range(serializable=draw < 0.75)) for _ in range(3)]
            self._call("Txn", TxnRequest([self._compare()], reads[:2], reads[2:]))
        elif draw < 0.8:
            self._send(self._hash, _ignore, observers=True)
        elif draw < 0.84:
            self._compact(rng.choice((0, 0, 3, 30)))
        elif draw < 0.89 or not self._leases:
            self._leases.append(next(self._workload.unique))
            self._call("LeaseGrant", LeaseGrantRequest(rng.choice(TTLS_S), self._leases[-1]))
        else:
            method: Method = "LeaseKeepAlive" if draw < 0.99 else "LeaseRevoke"
            self._call(method, LeaseRef(rng.choice(self._leases)))

    # --- requests --------------------------------------------------------------------------

    def _interval(self, share: float) -> tuple[bytes, bytes]:
        rng = self._rng
        return rng.choice(INTERVALS) if rng.random() < share else (rng.choice(KEYS), b"")

    def _put(self) -> PutRequest:
        rng = self._rng
        lease = rng.choice(self._leases) if self._leases and rng.random() < 0.3 else 0
        value = b"v%d" % next(self._workload.unique)
        return PutRequest(rng.choice(KEYS), value, lease, prev_kv=rng.random() < 0.5)

    def _delete(self) -> DeleteRangeRequest:
        return DeleteRangeRequest(*self._interval(0.3), prev_kv=self._rng.random() < 0.5)

    def _range(self, *, serializable: bool = False) -> RangeRequest:
        rng = self._rng
        past = max(1, self._revision - rng.randint(-1, 10)) if rng.random() < 0.2 else 0
        return RangeRequest(
            *self._interval(0.7), limit=rng.choice((0, 0, 1, 4)), revision=past,
            serializable=serializable, keys_only=rng.random() < 0.1, count_only=rng.random() < 0.1,
        )  # fmt: skip

    def _compare(self) -> Compare:
        key, end = self._interval(0.2)
        _, created, modified, version, value, lease = self._known.get(key, KeyValue())
        relation, target = self._rng.randrange(4), self._rng.randrange(5)
        operands: list[Any] = [0, 0, 0, b"", 0]
        operands[target] = (version, created, modified, value, lease)[target]
        return Compare(relation, target, key, *operands)._replace(range_end=end)

    def _txn(self, depth: int) -> TxnRequest:
        def operation() -> RequestOp:
            draw = rng.random()
            if draw < 0.2 and depth:
                return RequestOp(request_txn=self._txn(depth - 1))
            if draw < 0.45:
                return RequestOp(request_range=self._range())
            if draw < 0.6:
                return RequestOp(request_delete_range=self._delete())
            return RequestOp(request_put=self._put())

        rng = self._rng
        compares = [self._compare() for _ in range(rng.randint(0, 2))]
        return TxnRequest(
            compares, *([operation() for _ in range(rng.randint(1, n))] for n in (5, 2))
        )

    def _valid_txn(self) -> TxnRequest:
        while True:
            with suppress(RpcError):  # it changes a key twice
                validation.validate_txn(request := self._txn(2), 128)
                return request

    def _compact(self, kept: int = 0) -> None:
        self._call("Compact", CompactionRequest(max(1, self._revision - kept)))

    def _disarm(self) -> None:
        def serve(service: V3Service, done: Done) -> None:
            alarm = next(iter(service.store.alarms), (0, messages.NOSPACE))
            self._submit("alarm", AlarmRequest(messages.ALARM_DEACTIVATE, *alarm), service, done)

        self._send(serve, _ignore)

    def _change_auth(self, service: V3Service, done: Done) -> None:
        rng, auth = self._rng, service.store.auth
        if not auth.is_enabled:
            for change in AUTH_SETUP[:-1]:
                self._submit("auth", change, service, _ignore)
            self._submit("auth", AUTH_SETUP[-1], service, done)
        elif rng.random() < 0.1:
            self._submit("token", TokenUse(rng.randbytes(4), SECOND_NS, True), service, done)
        else:
            permission = Permission(rng.choice((0, 1, 2, 2, 2)), *rng.choice(INTERVALS))
            change = AuthChange(rng.choice(AUTH_ACTIONS), USER, USER, "hash", permission)
            self._submit("auth", change, service, done)

    def _caller(self, field: str, auth: AuthStore) -> Caller:
        """A token of the password that this member knows, which may have changed since."""
        if USER not in auth.users or field in ("auth", "alarm", "compaction"):
            return Caller(ROOT)
        return self._rng.choice((Caller(ROOT), Caller(USER, auth.users[USER].password_revision)))

    # --- calls -----------------------------------------------------------------------------

    def _call(self, method: Method, request: Any) -> None:
        call = self._workload.audit.history.invoke(self._name, method, request, self._world.now_ns)
        self._world.note(self._name, request)

        def received(outcome: Any) -> None:
            self._last_response = outcome
            if isinstance(outcome, RpcError):
                call.reject(self._world.now_ns, outcome.message)
                if outcome.message == errors.NO_SPACE[1]:
                    delete = partial(self._call, "DeleteRange", self._delete())
                    self._planned += delete, self._compact, self._disarm
            elif not isinstance(outcome, Unavailable):
                call.complete(self._world.now_ns, outcome)
                self._workload.written += any(
                    isinstance(op, (PutRequest, DeleteRangeRequest))
                    for op in v3_checkers.operations(request)
                )
                self._revision = max(self._revision, outcome.header.revision)
                if isinstance(outcome, RangeResponse):
                    self._known.update((record.key, record) for record in outcome.kvs)
            elif outcome.definite:
                call.reject(self._world.now_ns, outcome[0])

        if all(isinstance(op, RangeRequest) for op in v3_checkers.operations(request)):
            local = not v3_checkers.is_linearizable(request)
            self._send(partial(self._read, request, local), received, observers=True)
        elif method == "LeaseKeepAlive":
            self._send(partial(self._renew, request.id), received)
        else:
            self._send(partial(self._submit, FIELDS[method], request), received)

    def _send(
        self, serve: Callable[[V3Service, Done], None], received: Done, *, observers: bool = False
    ) -> None:
        """Have any process serve a request; think again after its outcome, or the timeout."""
        services = self._workload.services(observers=observers)
        pending = [received]

        def end(outcome: Any) -> None:
            if pending:
                pending.pop()(outcome)
                self.think()

        def respond(outcome: Any) -> None:
            if service.source.number not in self._workload.cluster.without_clients:
                self._world.after(self._rng.randint(1, MILLISECOND_NS), partial(end, outcome))

        if not services:
            end(Unavailable("connection refused", definite=True))
            return
        service = self._rng.choice(services)
        service.after(1, partial(serve, service, respond))
        timeout = partial(end, Unavailable("timeout", definite=False))
        self._world.after(self._config.client_timeout_ms * MILLISECOND_NS, timeout)

    def _submit(self, field: str, request: Any, service: V3Service, done: Done) -> None:
        def applied(outcome: Any) -> None:
            result = outcome if isinstance(outcome, Unavailable) else outcome.result
            if isinstance(result, RpcError) and result.message == errors.NO_SPACE[1]:
                if not service.store.alarms:
                    raise Violation("the quota rejects a write without an alarm")
            elif isinstance(result, RpcError) and result.message == errors.PERMISSION_DENIED[1]:
                self._world.faults["v3 permission denied"] += 1
            done(result)

        command = Command(self._config.v3_quota_bytes, service.source.number, **{field: request})
        command = command._replace(caller=self._caller(field, service.store.auth))
        service.replica.submit_v3(protobuf.encode(command), applied, timed=field == "grant")

    def _renew(self, lease_id: int, service: V3Service, done: Done) -> None:
        def replied(outcome: LeaseOutcome) -> None:
            renewed()
            if isinstance(outcome, Unavailable):
                done(outcome)
            elif outcome.error_code:
                done(RpcError(Code(outcome.error_code), outcome.error_message.decode()))
            else:
                header = header_at(service.store.keyspace.revision)
                done(LeaseResponse(header, lease_id, *outcome.ttls_s))

        timeout_ns = self._config.request_timeout_ms * MILLISECOND_NS
        renewed = self._workload.audit.begin_renewal(lease_id, timeout_ns)
        user, password_revision = self._caller("keep_alive", service.store.auth)
        may_wait = self._rng.random() < 0.5
        service.replica.renewals.renew(
            [lease_id], user, password_revision, replied, may_wait=may_wait
        )

    def _read(self, request: Any, local: bool, service: V3Service, done: Done) -> None:
        def read(failure: Unavailable | None = None) -> None:
            if failure is not None:
                done(failure)
            elif isinstance(request, RangeRequest):
                service.after(0, lambda: service.run(service.store.range(request), done))
            else:
                service.after(0, lambda: service.run(service.store.read_only_txn(request), done))

        if local:
            read()
        else:
            service.read_barrier(read)

    def _hash(self, service: V3Service, done: Done) -> None:
        keyspace = service.store.keyspace
        revisions = keyspace.compacted, keyspace.revision

        def hashed(value: int) -> None:
            self._workload.audit.check_hash(service.source.number, *revisions, value)
            done(value)

        service.run(snapshot.hash_keys(keyspace, keyspace.revision), hashed)


class LeaseHolder(V3Client):
    """Only keeps a lease alive, so that faults find a deadline that is not in the log."""

    def think(self) -> None:
        self._world.after(self._rng.randint(1, MAX_RENEWAL_PAUSE_NS), self._act)

    def _act(self) -> None:
        if self._workload.stopped:
            return
        draw, last = self._rng.random(), self._last_response
        if not self._leases or (isinstance(last, LeaseResponse) and not last.ttl):
            self._leases.append(next(self._workload.unique))
            self._call("LeaseGrant", LeaseGrantRequest(min(TTLS_S), self._leases[-1]))
        else:
            method: Method = "LeaseKeepAlive" if draw < 0.95 else "LeaseRevoke"
            self._call(method, LeaseRef(self._leases[-1]))


class WatchClient:
    """Two watches on one stream. It resumes them elsewhere after a failure, or at random."""

    def __init__(self, workload: V3Workload, name: str) -> None:
        self._workload = workload
        self._name = name
        self._world = workload.cluster.world
        self._rng = self._world.rng(name)
        self._requests = {watch_id: self._draw(watch_id) for watch_id in (1, 2)}
        self._watches: dict[int, Watch] = {}
        self._stream: WatchStream | None = None

    def _draw(self, watch_id: int, start_revision: int = 0) -> WatchCreateRequest:
        rng = self._rng
        return WatchCreateRequest(
            *rng.choice((*INTERVALS, (rng.choice(KEYS), b""), (rng.choice(KEYS), b""))),
            start_revision=start_revision, progress_notify=rng.random() < 0.7,
            filters=rng.choice(((), (), (), (messages.PUT,), (messages.DELETE,))),
            prev_kv=rng.random() < 0.5, watch_id=watch_id, fragment=rng.random() < 0.3,
        )  # fmt: skip

    def act(self) -> None:
        if self._workload.stopped:
            return
        stream, draw = self._stream, self._rng.random()
        if stream is None or not stream.service.is_running() or draw < 0.1:
            self._connect()
        elif draw < 0.55:
            stream.send(WatchRequest(progress_request=EmptyRequest()))
        else:
            stream.notify()
        self._world.after(self._rng.randint(1, 200) * MILLISECOND_NS, self.act)

    def _connect(self) -> None:
        if services := self._workload.services(observers=True):
            if self._stream is not None:
                self._stream.close()
            self._watches = {}
            read_ms = self._rng.choice((0, 0, 0, 20, 300))
            self._stream = WatchStream(self._rng.choice(services), self._receive, read_ms)
            for request in self._requests.values():
                self._stream.send(WatchRequest(request))

    def _receive(self, response: WatchResponse) -> None:
        assert response.header is not None and self._stream is not None
        watch_id = response.watch_id
        if response.created:
            history = self._workload.audit.history
            self._watches[watch_id] = history.watch(self._name, self._requests[watch_id])
        for id_ in [watch_id] if watch_id > 0 else self._watches:
            self._watches[id_].responses.append((self._world.now_ns, response))
            request, last = self._requests[id_], response.header.revision
            if response.events:
                last = (response.events[-1].kv or KeyValue()).mod_revision
            if not (response.fragment or (response.created and request.start_revision)):
                self._requests[id_] = request._replace(start_revision=last + 1)
        if response.canceled:
            self._world.faults["v3 watch canceled by compaction"] += 1
            del self._watches[watch_id]
            start = self._rng.choice((0, response.compact_revision))
            self._requests[watch_id] = self._draw(watch_id, start)
            self._stream.send(WatchRequest(self._requests[watch_id]))

    def finish(self) -> None:
        """A stream that has nothing to do must have sent all events of its process."""
        stream = self._stream
        if stream is None or not stream.service.is_running():
            return
        if stream.is_idle and not stream.service.dispatching:
            for watch in self._watches.values():
                watch.reached_revision = stream.service.store.keyspace.revision
        stream.close()


def _ignore(_: object) -> None:
    """For an outcome that is not part of the history."""

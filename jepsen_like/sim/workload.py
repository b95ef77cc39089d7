"""The clients: a mix of all kinds of writes, reads and watches, with unique values, on few keys.

Each client waits for a response or its timeout, then pauses before the next operation. The history
records each response exactly as it arrived. A request to a stopped member is `failed`, since
nothing was sent. A timeout is `unknown`, as is every outcome that production marks as indefinite;
some clients then send the same request again.
"""

import json
import random
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from jepsen_like.base import MILLISECOND_NS
from jepsen_like.check.history import History, Operation, Outcome
from jepsen_like.check.replay import nodes_of
from jepsen_like.sim.client_watches import ClientWatches
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.store.errors import ErrorKind, StoreError
from kvraft.core.store.request import Op, Request
lazy from jepsen_like.sim.cluster import Cluster, Source
lazy from jepsen_like.sim.member import Member
lazy from jepsen_like.sim.observer import Observer
lazy from kvraft.core.store.event import Event
lazy from kvraft.core.store.machine import Applied

REGISTERS = tuple(b"/r/k%d" % number for number in range(6))
TREE = (b"/d/a", b"/d/b", b"/d/s/a", b"/d/s/b", b"/d/_h", b"/_x/y")
TIMED = (b"/t/a", b"/t/b", b"/t/c")
QUEUE = b"/q"
DIRECTORIES = (b"/", b"/d", b"/d/s", b"/r", QUEUE)
READ = REGISTERS + REGISTERS + TREE + TIMED + DIRECTORIES
# If a member does not accept clients yet, the request is retried after this time.
RETRY_MS = 20
READ_SHARE: Final = 0.5
# This share of the reads is quorum reads, which go to a member instead of the observer.
QUORUM_SHARE: Final = 0.2

type Seen = dict[bytes, tuple[bytes, int]]
"""Path -> value and modified index, as a client knows them."""


def draw_request(rng: random.Random, seen: Seen, tag: bytes) -> Request:
    """A random write; `tag` is its value, or identifies it if it has none."""
    kind = rng.random()
    path = rng.choice(REGISTERS)
    if kind < 0.30:
        return Request(Op.SET, path, tag)
    if kind < 0.36:
        return Request(Op.CREATE, path, tag)
    if kind < 0.42:
        return Request(Op.UPDATE, path, tag)
    if kind < 0.60:
        return _draw_compare(rng, seen, path, tag)
    if kind < 0.66:
        return Request(Op.DELETE, path, tag)
    if kind < 0.74:
        ttl = rng.choice((None, None, None, 2))
        return Request(Op.CREATE_IN_ORDER, QUEUE, tag, ttl_seconds=ttl)
    if kind < 0.88:
        return _draw_tree(rng, tag)
    return _draw_timed(rng, tag)


def _draw_timed(rng: random.Random, tag: bytes) -> Request:
    path = rng.choice(TIMED)
    ttl = rng.choice((1, 2, 5))
    kind = rng.random()
    if kind < 0.2:
        return Request(Op.SET, path, tag, refresh=True, ttl_seconds=ttl)
    if kind < 0.3:
        return Request(Op.UPDATE, path, tag, refresh=True, ttl_seconds=ttl)
    if kind < 0.35:
        return Request(Op.UPDATE, path, tag)  # removes the TTL
    return Request(Op.SET, path, tag, ttl_seconds=ttl)


def _draw_compare(rng: random.Random, seen: Seen, path: bytes, tag: bytes) -> Request:
    value, modified = seen.get(path, (b"nothing", 0))
    by_index = modified if rng.random() < 0.5 else 0
    by_value = b"" if by_index else value
    if rng.random() < 0.25:
        return Request(Op.COMPARE_AND_DELETE, path, tag, prev_value=by_value, prev_index=by_index)
    return Request(Op.COMPARE_AND_SWAP, path, tag, prev_value=by_value, prev_index=by_index)


def _draw_tree(rng: random.Random, tag: bytes) -> Request:
    path = rng.choice(TREE)
    kind = rng.random()
    if kind < 0.6:
        return Request(Op.SET, path, tag)
    if kind < 0.75:
        return Request(Op.DELETE, rng.choice((b"/d/s", b"/d", b"/q")), tag, recursive=True)
    if kind < 0.85:
        return Request(Op.DELETE, path.rpartition(b"/")[0], tag, directory=True)
    if kind < 0.91:
        return Request(Op.SET, b"/d/s", tag, directory=True, ttl_seconds=rng.choice((1, 3)))
    if kind < 0.97:
        # A directory takes no value, so the tag goes into `prev_value`, which an update ignores.
        path, ttl = rng.choice((b"/d", b"/d/s")), rng.choice((None, 1, 3, 5))
        return Request(Op.UPDATE, path, directory=True, prev_value=tag, ttl_seconds=ttl)
    return Request(Op.SET, path + b"/below", tag)


class Workload:
    def __init__(self, cluster: Cluster, history: History) -> None:
        self.cluster = cluster
        self.history = history
        self.world = cluster.world
        self.stopped = False
        self.written = 0  # acknowledged changes
        self._tags = 0

    def start(self) -> None:
        for number in range(self.cluster.config.clients):
            SimulatedClient(self, number).start()

    def clients_for(self, members: list[Member]) -> list[PinnedClient]:
        """Start one `PinnedClient` for each of these members."""
        first = self.cluster.config.clients + self.cluster.config.observers
        clients = [PinnedClient(self, first + place, one) for place, one in enumerate(members)]
        for client in clients:
            client.start()
        return clients

    def tag(self) -> bytes:
        self._tags += 1
        return b"v%06d" % self._tags


class SimulatedClient:
    """One client, one operation at a time."""

    def __init__(self, workload: Workload, number: int) -> None:
        self._workload = workload
        self._cluster = workload.cluster
        self._world = workload.world
        self._number = number
        self._rng: random.Random = workload.world.rng(f"client {number}")
        self._seen: Seen = {}
        self._watching = ClientWatches(
            workload.cluster, workload.history, workload.world.rng(f"watches {number}")
        )
        self._watching.stopped = lambda: workload.stopped

    def start(self) -> None:
        self._think()

    def _think(self) -> None:
        if self._workload.stopped:
            return
        mean_ns = self._cluster.config.think_ms * MILLISECOND_NS
        self._world.after(self._rng.randint(mean_ns // 10, 2 * mean_ns), self._act)

    def _act(self) -> None:
        if self._workload.stopped:
            return
        member, config = self._any_member(), self._cluster.config
        if self._rng.random() < config.command_share:
            self._command(member)
            return
        draw = self._rng.random()
        if draw < config.watch_share:
            self._watching.begin(member)
            self._think()
        elif draw < 0.45:
            self._read(member)
        else:
            self._write(member)

    def _any_member(self) -> Member:
        rng = self._rng
        members = self._cluster.staying() or list(self._cluster.members.values())
        member = rng.choice(members)
        if not member.up and rng.random() < 0.8 and self._cluster.running():
            member = rng.choice(self._cluster.running())
        return member

    # --- requests and responses -----------------------------------------------------------

    def _begin(self, member: Source, operations: list[Operation]) -> Operation:
        incarnation = self._process_id(member)
        operation = Operation(len(operations), self._number, incarnation, self._world.now_ns)
        operations.append(operation)
        return operation

    def _process_id(self, member: Source) -> int:
        return member.number * 1_000_000 + member.incarnation

    def _send(self, member: Source, operation: Operation, action: Callable[[], None]) -> None:
        """Carry a request to the member; it is held there until clients are accepted."""
        timeout_ns = self._cluster.config.client_timeout_ms * MILLISECOND_NS
        incarnation = member.incarnation

        def arrive() -> None:
            if operation.outcome is not Outcome.PENDING or self._cut_off(member):
                return
            if not member.is_running(incarnation):
                # No process listens there: the request was never sent.
                self._respond(member, operation, lambda: _set_outcome(operation, Outcome.FAILED))
            elif not member.accepting():
                self._world.after(RETRY_MS * MILLISECOND_NS, arrive)
            else:
                member.deliver(incarnation, action)

        def time_out() -> None:
            self._ended(operation, lambda: _set_outcome(operation, Outcome.UNKNOWN))

        self._world.after(self._delay_ns(), arrive)
        self._world.after(timeout_ns, time_out)

    def _respond(self, member: Source, operation: Operation, fill: Callable[[], None]) -> None:

        def arrive() -> None:
            if not self._cut_off(member):
                self._ended(operation, fill)

        self._world.after(self._delay_ns(), arrive)

    def _cut_off(self, member: Source) -> bool:
        return member.number in self._cluster.without_clients

    def _ended(self, operation: Operation, fill: Callable[[], None]) -> None:
        if operation.ended_ns >= 0:
            return
        fill()
        operation.ended_ns = self._world.now_ns
        self._world.note("client", self._number, "op", operation.number, operation.outcome.value)
        request = operation.request
        if (
            operation.outcome is Outcome.UNKNOWN
            and request is not None
            and self._may_repeat(request)
        ):
            self._world.faults["request retried"] += 1
            self._propose(self._any_member(), request, operation.tag)
        elif operation.outcome is Outcome.OK and request is not None and self._reads_back(request):
            self._read_written(operation)
        else:
            self._think()

    def _read_written(self, operation: Operation) -> None:
        self._get(self._any_member(), operation.node_path, quorum=True)

    def _may_repeat(self, request: Request) -> bool:
        """A command is not repeated: docs/guarantees.md allows only harmless repetitions."""
        if self._workload.stopped or request.op == Op.COMMAND:
            return False
        return self._rng.random() < self._cluster.config.repeat_share

    def _reads_back(self, request: Request) -> bool:
        """Whether to read at once, from any member, what was written."""
        share = self._cluster.config.proof_share
        if self._workload.stopped or request.op == Op.COMMAND or not share:
            return False
        return self._rng.random() < share

    def _delay_ns(self) -> int:
        return self._rng.randint(MILLISECOND_NS // 20, MILLISECOND_NS)

    # --- writes -------------------------------------------------------------------------

    def _write(self, member: Member) -> None:
        tag = self._workload.tag()
        self._propose(member, draw_request(self._rng, self._seen, tag), tag)

    def _propose(self, member: Member, request: Request, tag: bytes) -> None:
        operation = self._begin(member, self._workload.history.operations)
        operation.tag = tag
        operation.request = request
        self._world.note("client", self._number, "op", operation.number, member.number, request)
        auth = self._cluster.auth

        def done(outcome: Event | StoreError | Unavailable) -> None:
            if isinstance(outcome, Unavailable):
                known = _outcome_of(outcome)
                self._respond(member, operation, lambda: _set_outcome(operation, known))
            elif isinstance(outcome, StoreError):
                self._respond(member, operation, partial(_rejected, operation, outcome))
            else:
                document = json.loads(outcome.body())
                self._respond(member, operation, lambda: self._written(operation, document))

        self._send(member, operation, lambda: auth.propose(member, request, done))

    def _written(self, operation: Operation, document: Any) -> None:
        node, previous = document["node"], document.get("prevNode")
        operation.outcome = Outcome.OK
        self._workload.written += 1
        operation.action = document["action"]
        operation.index = operation.node_modified = node["modifiedIndex"]
        operation.node_path = node["key"].encode()
        operation.node_value = node["value"].encode() if "value" in node else None
        if previous is not None:
            value = previous["value"].encode() if "value" in previous else None
            operation.previous = (value, previous["modifiedIndex"])
        if operation.node_value is not None:
            self._seen[operation.node_path] = (operation.node_value, operation.index)

    # --- commands to the application's state machine ----------------------------------------

    def _command(self, member: Member) -> None:
        operation = self._begin(member, self._workload.history.commands)
        operation.tag = self._workload.tag()
        operation.request = Request.command(operation.tag)

        def done(outcome: Applied | Unavailable) -> None:
            if isinstance(outcome, Unavailable):
                known = _outcome_of(outcome)
                self._respond(member, operation, lambda: _set_outcome(operation, known))
            else:
                applied = outcome
                self._respond(member, operation, lambda: _applied(operation, applied))

        self._send(member, operation, lambda: member.replica.submit(operation.tag, done))

    # --- reads --------------------------------------------------------------------------

    def _read(self, member: Member) -> None:
        path = self._rng.choice(READ)
        self._get(member, path, quorum=self._rng.random() < 0.6)

    def _get(self, member: Source, path: bytes, *, quorum: bool) -> None:
        operation = self._begin(member, self._workload.history.operations)
        operation.node_path = path
        operation.quorum = quorum
        recursive = self._rng.random() < 0.5
        incarnation = member.incarnation

        def read_store() -> None:
            member.serve()
            response = _looked_up(member, path, recursive)
            self._respond(
                member, operation, lambda: self._read_done(operation, response, recursive)
            )

        def ready(failure: Unavailable | None) -> None:
            if failure is not None:
                self._respond(member, operation, lambda: _set_outcome(operation, Outcome.FAILED))
            elif member.is_running(incarnation):
                read_store()

        def read() -> None:
            if operation.quorum:
                member.replica.read_barrier(ready)
            else:
                read_store()

        self._send(member, operation, read)

    def _read_done(self, operation: Operation, response: tuple[int, Any], recursive: bool) -> None:
        index, document = response
        operation.index = index
        if document is None:
            operation.outcome = Outcome.REFUSED
            return
        node = document["node"]
        operation.outcome = Outcome.OK
        operation.node_modified = node.get("modifiedIndex", 0)
        if node.get("dir") and recursive:
            below = nodes_of(document)
            # Keep only the descendants. `nodes_of` includes the directory, unless it is the root.
            below.pop(operation.node_path, None)
            operation.tree = {path: (one.value, one.modified) for path, one in below.items()}
        elif node.get("dir"):
            operation.listing = sorted(child["key"].encode() for child in node.get("nodes", ()))
        else:
            operation.node_value = node["value"].encode()
            self._seen[operation.node_path] = (operation.node_value, operation.node_modified)


class PinnedClient(SimulatedClient):
    """Retries at one member until it has served a write and a quorum read.

    Other clients use any member, and would not notice one that is stuck.
    """

    def __init__(self, workload: Workload, number: int, member: Member) -> None:
        super().__init__(workload, number)
        self._member = member
        self._to_do = [self._write_one, self._read_one]

    def served(self) -> bool:
        """Whether both operations have succeeded; a removed member need not respond."""
        return not self._to_do or self._cluster.is_removed(self._member.number)

    def _think(self) -> None:
        if not self.served():
            self._world.after(RETRY_MS * MILLISECOND_NS, self._to_do[0])

    def _write_one(self) -> None:
        tag = self._workload.tag()
        self._propose(self._member, Request(Op.SET, REGISTERS[0], tag), tag)

    def _read_one(self) -> None:
        self._get(self._member, REGISTERS[0], quorum=True)

    def _ended(self, operation: Operation, fill: Callable[[], None]) -> None:
        def filled() -> None:
            fill()
            if operation.outcome in (Outcome.OK, Outcome.REFUSED):
                self._to_do.pop(0)

        super()._ended(operation, filled)


def _looked_up(member: Source, path: bytes, recursive: bool) -> tuple[int, Any]:
    store = member.replica.store
    try:
        body = store.get_body(path, recursive, recursive, member.replica.log_time.now_ns())
    except StoreError as error:
        return error.index, None
    assert isinstance(body, bytes)
    return store.index, json.loads(body)


def _set_outcome(operation: Operation, outcome: Outcome) -> None:
    operation.outcome = outcome


def _outcome_of(outcome: Unavailable) -> Outcome:
    return Outcome.FAILED if outcome.definite else Outcome.UNKNOWN


def _applied(operation: Operation, applied: Applied) -> None:
    assert applied.error is None, applied
    operation.outcome = Outcome.OK
    operation.index = applied.log_index
    operation.action = repr(applied.result)


def _rejected(operation: Operation, error: StoreError) -> None:
    # A write that exceeds the quota must not reach the log.
    is_evaluated = error.kind is not ErrorKind.QUOTA_EXCEEDED
    operation.outcome = Outcome.REFUSED if is_evaluated else Outcome.FAILED
    operation.error = error.kind.name
    operation.index = error.index


class ObserverClient(SimulatedClient):
    """A client of one observer: it reads and watches there, and writes through it.

    Its later reads reflect everything that it has written or read. The history attributes all its
    operations to the observer, so `check_local_reads` checks them like the local reads of one
    member.
    """

    def __init__(self, workload: Workload, observer: Observer) -> None:
        super().__init__(workload, workload.cluster.config.clients + observer.ordinal)
        self._observer = observer

    def _act(self) -> None:
        if self._workload.stopped:
            return
        draw = self._rng.random()
        if draw < self._cluster.config.watch_share:
            self._watching.begin(self._observer)
            self._think()
        elif draw < READ_SHARE:
            quorum = self._rng.random() < QUORUM_SHARE
            source = self._any_member() if quorum else self._observer
            self._get(source, self._rng.choice(READ), quorum=quorum)
        else:
            self._write(self._any_member())

    def _read_written(self, operation: Operation) -> None:
        self._get(self._observer, operation.node_path, quorum=False)

    def _process_id(self, source: Source) -> int:
        return super()._process_id(self._observer)

    def _respond(self, source: Source, operation: Operation, fill: Callable[[], None]) -> None:
        """Hold a member's response back until the observer has applied as much."""
        observer = self._observer
        respond = partial(super()._respond, observer, operation, fill)
        if source is observer:
            respond()
            return
        applied_index = source.replica.applied_index if source.up else 0
        hold = partial(self._hold, operation, applied_index, respond)
        observer.deliver_after(self._delay_ns(), hold)

    def _hold(self, operation: Operation, applied_index: int, respond: Callable[[], None]) -> None:
        if operation.member == self._process_id(self._observer):  # else its connection has gone
            self._observer.state.once_applied(applied_index, respond)

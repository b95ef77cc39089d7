"""Generates a correct history: clients, watchers and a store without bugs.

Time is virtual. A request takes effect between its invocation and its response, or after its client
has timed out, or never. Members lag, watches disconnect and resume, and keys expire.
"""

import json
import random
from typing import Any

from jepsen_like.base import MILLISECOND_NS
from jepsen_like.check.committed_log import execute
from jepsen_like.check.coverage import ReceivedEvent, Session
from jepsen_like.check.explain import ACTIONS
from jepsen_like.check.history import Delivered, Evidence, FinalRead, Operation, Outcome, Watch
from jepsen_like.check.model import Change, Model, Node, Rejection
from jepsen_like.check.watches import owed
from kvraft.core.store.request import Op, Request

ROOT = b"/c"
KEYS = [b"/c/a", b"/c/b", b"/c/d"]
TTL_KEYS = [b"/c/x", b"/c/y"]
TREE = [b"/c/t", b"/c/t/u", b"/c/t/u/v", b"/c/t/w"]
QUEUE = b"/c/q"
MEMBERS = 3


class PerfectRun:
    """A simulated correct store with its clients. `evidence` is complete after `finish`."""

    def __init__(self, rng: random.Random, clients: int = 4) -> None:
        self.rng = rng
        self.now_ns = 1_000
        self.model = Model()
        self.evidence = Evidence(server="perfect", writes_expected=0)
        self.reached = [0] * MEMBERS
        self.busy: dict[int, Operation] = {}
        self.given_up: list[Operation] = []
        self.done: set[int] = set()
        self.clients = clients
        self.expired_ns: dict[int, int] = {}
        for _ in range(3):
            self.model.put_record(b"member%d" % self.model.index, b"", create=False)

    def step(self) -> None:
        rng = self.rng
        self.now_ns += rng.randrange(1, 40) * MILLISECOND_NS
        self.expire()
        if rng.random() < 0.02:
            self.model.put_record(b"version", b"%d" % self.model.index, create=False)
        if self.given_up and rng.random() < 0.05:
            late = self.given_up.pop(rng.randrange(len(self.given_up)))
            self.execute(late)
        lagging = rng.randrange(MEMBERS)
        self.reached[lagging] = rng.randint(self.reached[lagging], self.model.index)
        client = rng.randrange(self.clients)
        operation = self.busy.get(client)
        if operation is None:
            self.begin(client)
        elif rng.random() < 0.08:
            self.give_up(operation)
        elif operation.number in self.done:
            self.end(operation)
        else:
            self.execute(operation)

    def expire(self) -> None:
        for change in self.model.sync(self.now_ns):
            self.expired_ns[change.index] = self.now_ns

    def begin(self, client: int) -> None:
        operation = Operation(
            len(self.evidence.operations), client, self.rng.randrange(MEMBERS), self.now_ns
        )
        self.evidence.operations.append(operation)
        self.busy[client] = operation
        request = self.draw(b"v%d" % operation.number)
        if isinstance(request, Request):
            operation.request, operation.node_path = request, request.path
            operation.tag = request.value or b"#%d" % operation.number
        else:
            operation.node_path = request
            operation.quorum = self.rng.random() < 0.5

    def draw(self, value: bytes) -> Request | bytes:
        """A request, or the path of a read."""
        rng = self.rng
        path = rng.choice(KEYS)
        node = self.model.nodes.get(path)
        present = node.value if node is not None and node.value is not None else b"nobody's"
        version = node.modified if node is not None else 1
        ttl_key, branch = rng.choice(TTL_KEYS), rng.choice(TREE)
        reads: list[Request | bytes] = [path, ttl_key, branch, b"/c/t", QUEUE, ROOT]
        return rng.choice(
            [
                *reads,
                Request(Op.SET, path, value),
                Request(Op.CREATE, path, value),
                Request(Op.UPDATE, path, value),
                Request(Op.COMPARE_AND_SWAP, path, value, prev_value=present),
                Request(Op.COMPARE_AND_SWAP, path, value, prev_index=version),
                Request(Op.DELETE, path),
                Request(Op.COMPARE_AND_DELETE, path, prev_value=present),
                Request(Op.CREATE_IN_ORDER, QUEUE, value),
                Request(Op.SET, ttl_key, value, ttl_seconds=rng.randint(1, 3)),
                Request(Op.UPDATE, ttl_key, refresh=True, ttl_seconds=rng.randint(1, 3)),
                Request(Op.CREATE, branch, directory=True, ttl_seconds=rng.choice([None, 1])),
                Request(Op.SET, branch + b"/leaf", value),
                Request(Op.DELETE, branch, directory=True, recursive=True),
            ]
        )

    def execute(self, operation: Operation) -> None:
        self.done.add(operation.number)
        if operation.request is None:
            self.read(operation)
            return
        result = execute(self.model, operation.request)
        assert isinstance(result, Change | Rejection)
        operation.index = result.index
        if isinstance(result, Rejection):
            operation.error = result.kind
            return
        operation.action = ACTIONS[Op(operation.request.op)]
        operation.node_path = result.path
        operation.node_modified = result.index
        operation.node_value = result.node.value if result.node is not None else None
        if result.previous is not None:
            operation.previous = (result.previous.value, result.previous.modified)

    def read(self, operation: Operation) -> None:
        """A read of the current state, or of a member's local state."""
        model, path = self.model, operation.node_path
        index = model.index if operation.quorum else self.reached[operation.member]
        operation.index = index
        node = model.at(path, index)
        if node is None:
            operation.error = "KEY_NOT_FOUND"
            return
        operation.node_value, operation.node_modified = node.value, node.modified
        if node.value is None:
            below = model.tree(path, index)
            if operation.number % 2:
                operation.tree = {key: (one.value, one.modified) for key, one in below.items()}
            else:
                operation.listing = model.listing(path, index)

    def end(self, operation: Operation) -> None:
        operation.ended_ns = self.now_ns
        operation.outcome = Outcome.REFUSED if operation.error else Outcome.OK
        member = operation.member
        if operation.request is not None or operation.quorum:
            self.reached[member] = max(self.reached[member], operation.index)
        if operation.index < self.reached[member]:  # a local read whose response was long delayed
            operation.outcome = Outcome.UNKNOWN
        del self.busy[operation.client]

    def give_up(self, operation: Operation) -> None:
        """The client times out; the request may still take effect, or was never sent."""
        operation.ended_ns = self.now_ns
        operation.outcome = Outcome.UNKNOWN
        del self.busy[operation.client]
        if operation.number in self.done or operation.request is None:
            return
        if self.rng.random() < 0.3:
            operation.outcome = Outcome.FAILED
        elif self.rng.random() < 0.5:
            self.given_up.append(operation)

    # --- the end ------------------------------------------------------------------------

    def finish(self) -> Evidence:
        """Complete all operations, make a last write, and read the final state at all members."""
        for operation in list(self.busy.values()):
            self.give_up(operation)
        for _ in range(50):
            self.now_ns += 100 * MILLISECOND_NS
            self.expire()
        self.reached = [self.model.index] * MEMBERS
        self.begin(self.clients)
        last = self.busy[self.clients]
        last.request = Request(Op.SET, b"/c/last", b"last")
        last.node_path, last.tag, last.quorum = b"/c/last", b"last", False
        self.execute(last)
        self.now_ns += 1
        self.end(last)
        self.watch()
        for member in range(MEMBERS):
            self.evidence.sessions += self.sessions_of(member)
            final_tree = document(self.model, ROOT)
            self.evidence.finals.append(
                FinalRead(member, ROOT, self.model.index, self.now_ns, {"node": final_tree})
            )
        return self.evidence

    def sessions_of(self, member: int) -> list[Session]:
        """Sessions that disconnect now and then."""
        session = Session(member, 1, ROOT)
        found = [session]
        for change in self.model.changes:
            if change.silent or not change.path.startswith(ROOT):
                continue
            if self.rng.random() < 0.05:
                session = Session(member, session.last_index + 1, ROOT)
                found.append(session)
            session.events.append(event(change, self.expired_ns.get(change.index, -1)))
        return found

    def watch(self) -> None:
        """Watches of single keys and of trees, from anywhere to the end or to the first event."""
        for number in range(4):
            path = self.rng.choice([*KEYS, *TREE, *TTL_KEYS, ROOT])
            watch = Watch(number, self.rng.randrange(MEMBERS), path)
            watch.recursive = self.rng.random() < 0.5
            watch.stream = self.rng.random() < 0.7
            watch.first_index = watch.registered_index = self.rng.randint(1, self.model.index)
            watch.reached_index = self.model.index
            events = owed(watch, self.model.changes, self.model.index)
            for change, must in events if watch.stream else events[:1]:
                if must or self.rng.random() < 0.5 or not watch.stream:
                    before = change.previous.value if change.previous is not None else None
                    sent = Delivered(change.index, change.action, change.path, before)
                    watch.events.append(sent)
            self.evidence.watches.append(watch)


def perfect(seed: int, steps: int = 400) -> Evidence:
    run = PerfectRun(random.Random(seed))
    for _ in range(steps):
        run.step()
    return run.finish()


def hide(evidence: Evidence, first: int, last: int) -> None:
    """Split the sessions, so that none covers the indexes from `first` to `last`."""
    for session in list(evidence.sessions):
        later = Session(session.member, max(session.first_index, last + 1), session.root)
        later.events = [seen for seen in session.events if seen.change_index > last]
        session.events = [seen for seen in session.events if seen.change_index < first]
        evidence.sessions.append(later)


def event(change: Change, at_ns: int) -> ReceivedEvent:
    node: dict[str, Any] = {"key": change.path.decode(), "modifiedIndex": change.index}
    if change.node is not None:
        node |= shown(change.node) | {"modifiedIndex": change.index}
    else:
        assert change.previous is not None
        node |= {"createdIndex": change.previous.created}
    sent: dict[str, Any] = {"action": change.action, "node": node}
    if change.previous is not None and change.action != "create":
        sent["prevNode"] = shown(change.previous) | {"key": change.path.decode()}
    return ReceivedEvent(change.index, json.dumps(sent).encode(), sent, at_ns)


def shown(node: Node) -> dict[str, Any]:
    found: dict[str, Any] = {"createdIndex": node.created, "modifiedIndex": node.modified}
    found |= {"dir": True} if node.value is None else {"value": node.value.decode()}
    if node.expiration_ns:
        found["expiration"] = str(node.expiration_ns)
    return found


def document(model: Model, path: bytes) -> dict[str, Any]:
    node = model.nodes[path]
    found = shown(node) | {"key": path.decode()}
    if node.value is None:
        found["nodes"] = [document(model, key) for key in model.listing(path, model.index)]
    return found

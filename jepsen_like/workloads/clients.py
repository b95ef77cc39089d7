"""Recording clients, which add every request and its response to the history.

Each written value is unique within the run, so it can be recognized in events and responses even if
its own response is lost. An operation is `failed` only if nothing was sent. Any other missing
response makes it `unknown`, and so does a response in which the server reports no definite outcome.
"""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from jepsen_like.check.coverage import ReceivedEvent, Session
from jepsen_like.check.explain import previous_of, value_of
from jepsen_like.check.history import History, Operation, Outcome
from jepsen_like.cluster.connection import (
    CONNECT_TIMEOUT_S,
    Connection,
    ConnectionLostError,
    NotSentError,
    Response,
)
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.process_cluster import ProcessCluster
from kvraft.core.store.request import Op, Request
lazy from jepsen_like.workloads.watch_client import Watcher

ROOT: Final = b"/c"
TIMEOUT_S: Final = 2.0
REFUSED_PAUSE_S: Final = 0.02  # between attempts while no member listens
MAX_TIMEOUT_FACTOR: Final = 16.0  # a client without responses waits up to this many timeouts
MAX_TIMEOUT_S: Final = 3.0  # but no longer than this, or its timeout
FINAL_TIMEOUT_S: Final = 10.0  # a final response may be large, and the machine busy
LAST_LIMIT_S: Final = 60.0  # for one of a series of attempts to get a response

KEY_ERRORS: Final = {
    100: "KEY_NOT_FOUND",
    101: "COMPARE_FAILED",
    102: "NOT_A_FILE",
    104: "NOT_A_DIRECTORY",
    105: "KEY_EXISTS",
    108: "DIRECTORY_NOT_EMPTY",
}


class Recorder:
    """The history of the run, and how much of it has succeeded so far."""

    def __init__(self) -> None:
        self.history = History()
        self.acknowledged = 0
        self.highest_index = 0
        self.server_watchers: dict[int, Watcher] = {}
        """The watcher of everything at each server, by the server's number."""
        self.sessions: list[Session] = []
        """The events that these watchers received."""
        self.events: dict[bytes, ReceivedEvent] = {}
        """Every distinct event that any watcher received, by its text."""
        self._clients: list[Client] = []

    def add_client(self, client: Client) -> int:
        """A number that no other client of the run has."""
        self._clients.append(client)
        return len(self._clients) - 1

    def close_clients(self) -> None:
        """Close the connections of all clients: the run is over."""
        for client in self._clients:
            client.hang_up()

    def begin(self, client: int) -> Operation:
        operations = self.history.operations
        operation = Operation(len(operations), client, 0, time.monotonic_ns())
        operations.append(operation)
        return operation

    def end(self, operation: Operation, outcome: Outcome) -> None:
        operation.ended_ns = time.monotonic_ns()
        operation.outcome = outcome
        if outcome in (Outcome.OK, Outcome.REFUSED):
            self.highest_index = max(self.highest_index, operation.index)
        if outcome is Outcome.OK and operation.request is not None:
            self.acknowledged += 1


class Client:
    """Sends one operation at a time, to one member or observer while that responds."""

    def __init__(
        self,
        cluster: ProcessCluster,
        recorder: Recorder,
        rng: random.Random,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self.number = recorder.add_client(self)
        self._cluster = cluster
        self._recorder = recorder
        self._rng = rng
        self._timeout_s = timeout_s
        self._timeout_factor = 1.0  # times the timeout
        self._connection: Connection | None = None
        self._member = cluster.pick_server(rng)
        self._incarnation = 0
        self._count = 0

    def value(self) -> bytes:
        """A value that no client writes twice."""
        self._count += 1
        return b"c%d-%d" % (self.number, self._count)

    def pin_to(self, member: int) -> None:
        """Send to this member from now on, while it responds."""
        self.change_member()
        self._member = member

    def hang_up(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def change_member(self) -> None:
        """Disconnect, and choose a member at random for the next request, perhaps the same one."""
        self.hang_up()
        self._member = self._cluster.pick_server(self._rng)

    async def write(self, request: Request) -> Operation:
        operation, _ = await self._execute(request, request.path, _http(request))
        return operation

    async def read(self, path: bytes, *, quorum: bool = False) -> Operation:
        operation, _ = await self._execute(None, path, _http_of_read(path, quorum, {}), quorum)
        return operation

    async def read_directory(
        self, path: bytes, *, quorum: bool = True, recursive: bool = False
    ) -> Operation:
        """Read a directory into the operation's `listing`, or recursively into its `tree`."""
        query = {"sorted": "true"} | ({"recursive": "true"} if recursive else {})
        http = _http_of_read(path, quorum, query)
        operation, document = await self._execute(None, path, http, quorum)
        if operation.outcome is Outcome.OK and "value" not in document["node"]:
            nodes: list[dict[str, Any]] = document["node"].get("nodes", [])
            if recursive:
                operation.tree = flat(nodes)
            else:
                operation.listing = [node["key"].encode() for node in nodes]
        return operation

    async def last_read(self, path: bytes) -> Operation:
        """A quorum read after all faults. Raises Violation if no member responds."""
        return await self._retry(partial(self.read, path, quorum=True))

    async def final_tree(self, path: bytes) -> dict[bytes, tuple[bytes | None, int]]:
        """Read a directory recursively after all faults, as `Operation.tree`.

        Empty if there is no such directory. Raises Violation if no member responds.
        """
        operation = await self._retry(partial(self.read_directory, path, recursive=True))
        return operation.tree or {}

    async def last_write(self, make: Callable[[], Request]) -> Operation:
        """Retry a write until its outcome is definite. Raises Violation.

        Each attempt is a separate request with a unique value.
        """
        return await self._retry(lambda: self.write(make()))

    async def _retry(self, attempt: Callable[[], Awaitable[Operation]]) -> Operation:
        """Retry until there is a response; all faults are over."""
        usual_s, self._timeout_s = self._timeout_s, FINAL_TIMEOUT_S
        deadline = Deadline(LAST_LIMIT_S, 0.0)
        try:
            while True:
                operation = await attempt()
                if operation.outcome in (Outcome.OK, Outcome.REFUSED):
                    return operation
                what = f"no response after all faults ended: {operation.describe()}"
                await deadline.wait(what)
        finally:
            self._timeout_s = usual_s
            self.change_member()

    async def _execute(
        self,
        request: Request | None,
        path: bytes,
        http: tuple[str, str, dict[str, str] | None],
        quorum: bool = False,
    ) -> tuple[Operation, dict[str, Any]]:
        """Send and record one operation; also return the response's document."""
        operation = self._recorder.begin(self.number)
        operation.request, operation.node_path, operation.quorum = request, path, quorum
        if request is not None:
            operation.tag = request.value or b"%d" % operation.number
        document: dict[str, Any] = {}
        try:
            connection = await self._connected()
            operation.member = self._incarnation
            wait_s = min(
                self._timeout_s * self._timeout_factor, max(self._timeout_s, MAX_TIMEOUT_S)
            )
            response = await connection.request(*http, wait_s)
            document = response.document()
            outcome = read_response(operation, response, document)
        except NotSentError:
            self._recorder.end(operation, Outcome.FAILED)
            self.change_member()
            await asyncio.sleep(REFUSED_PAUSE_S)
            return operation, document
        except ConnectionLostError, ValueError:  # a member's response is always JSON
            outcome = Outcome.UNKNOWN
        self._recorder.end(operation, outcome)
        if outcome is Outcome.UNKNOWN:
            # Otherwise a temporarily slow machine would serve only clients that have timed out.
            self._timeout_factor = min(2 * self._timeout_factor, MAX_TIMEOUT_FACTOR)
            self.change_member()
        else:
            self._timeout_factor = max(self._timeout_factor / 2, 1.0)
        return operation, document

    async def _connected(self) -> Connection:
        if self._connection is not None and self._connection.ended:
            self.hang_up()
        if self._connection is None:
            self._incarnation = self._cluster.incarnation(self._member)
            address = self._cluster.address(self._member)
            connection = await Connection.open(address, min(CONNECT_TIMEOUT_S, self._timeout_s))
            if self._incarnation != self._cluster.incarnation(self._member):
                connection.close()
                raise NotSentError("the member has just restarted")
            self._connection = connection
        return self._connection


def _http_of_read(
    path: bytes, quorum: bool, query: dict[str, str]
) -> tuple[str, str, dict[str, str] | None]:
    if quorum:
        query = query | {"quorum": "true"}
    return "GET", _target(path, query), None


def _http(request: Request) -> tuple[str, str, dict[str, str] | None]:
    op = Op(request.op)
    conditions = {}
    if request.prev_value:
        conditions["prevValue"] = request.prev_value.decode()
    if request.prev_index:
        conditions["prevIndex"] = str(request.prev_index)
    if request.directory:
        conditions["dir"] = "true"
    if op in (Op.DELETE, Op.COMPARE_AND_DELETE):
        if request.recursive:
            conditions["recursive"] = "true"
        return "DELETE", _target(request.path, conditions), None
    form = {} if request.directory or request.refresh else {"value": request.value.decode()}
    if request.ttl_seconds is not None:
        form["ttl"] = str(request.ttl_seconds)
    if request.refresh:
        form["refresh"] = "true"
    if op in (Op.CREATE, Op.UPDATE):
        conditions["prevExist"] = "false" if op is Op.CREATE else "true"
    method = "POST" if op is Op.CREATE_IN_ORDER else "PUT"
    return method, _target(request.path, {}), form | conditions


def _target(path: bytes, query: dict[str, str]) -> str:
    text = "&".join(f"{name}={value.replace(' ', '%20')}" for name, value in query.items())
    return f"/v2/keys{path.decode()}" + (f"?{text}" if text else "")


def read_response(operation: Operation, response: Response, document: dict[str, Any]) -> Outcome:
    """Copy a response into the operation, and return its outcome."""
    if response.status in (200, 201):
        node = document["node"]
        operation.action = document["action"]
        operation.node_path = node["key"].encode()
        operation.node_value = value_of(node)
        operation.node_modified = node["modifiedIndex"]
        operation.previous = previous_of(document)
        if operation.request is None:
            operation.index = int(response.headers["x-etcd-index"])
        else:
            operation.index = operation.node_modified
        return Outcome.OK
    code = document.get("errorCode", 0)
    if code in KEY_ERRORS:
        operation.error = KEY_ERRORS[code]
        operation.index = document["index"]
        return Outcome.REFUSED
    operation.error = response.body.decode(errors="replace")
    return Outcome.UNKNOWN


def flat(nodes: list[dict[str, Any]]) -> dict[bytes, tuple[bytes | None, int]]:
    """All nodes of a recursive read: path -> value (None for a directory) and version."""
    found = {}
    waiting = list(nodes)
    while waiting:
        node = waiting.pop()
        found[node["key"].encode()] = value_of(node), node["modifiedIndex"]
        waiting += node.get("nodes", ())
    return found

"""A closed-loop load generator for v2 servers, over persistent connections.

Each loop sends a request when the previous response is complete, so the number of loops is the
number of requests in flight. It measures the time from sending a request to its response.
"""

import asyncio
import random
import time
from array import array
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from urllib.parse import quote

from kvraft.client.http import basic_authorization
from kvraft.lib.http.message import MAX_RESPONSE_BYTES, ConnectError, ConnectionLost
from kvraft.lib.http.pool import Pool
from kvraft.lib.net.addresses import host_header, path_prefix
lazy from kvraft.lib.http.client_connection import Connection

KINDS: Final = ("put", "get", "quorum", "watch")
KIND_LABELS: Final = {"put": "PUT", "get": "GET", "quorum": "quorum GET", "watch": "watch"}
BAR_WIDTH: Final = 40
PERCENTILES: Final = (50, 90, 99, 99.9)
# The timeout of the version request that opens a connection before the measured requests.
CONNECT_TIMEOUT_S: Final = 5
# A server that takes longer counts as hung. By default, it reports its own timeout after 7 s.
RESPONSE_TIMEOUT_S: Final = 10

# Receives the latency in seconds, the status, and the first piece of the body.
type OnResponse = Callable[[float, int, bytes], None]


class Server(NamedTuple):
    """The URL of a server, the path and headers that each request needs, and connections."""

    url: str
    path: bytes
    headers: bytes
    pool: Pool


def make_server(url: str, user: tuple[str | None, str | None], pool: Pool) -> Server:
    headers = f"Host: {host_header(url)}\r\n"
    if user[0] is not None:
        headers += f"Authorization: {basic_authorization(user[0], user[1] or '')}\r\n"
    return Server(url, path_prefix(url).encode(), headers.encode(), pool)


@dataclass(slots=True)
class Measurement:
    """The result of one part of a run; times in seconds."""

    kind: str
    seconds: float = 0.0
    times: array[float] = field(default_factory=lambda: array("d"))
    failed: int = 0
    problem: str = ""  # the first failure
    # `cpu_share` is the fraction of one CPU that the load generator itself used.
    cpu_share: float = 0.0


class Workload(NamedTuple):
    """Keys below a prefix, with one value, and how many connections use them for how long."""

    prefix: str
    keys: int
    value: bytes
    connections: int
    seconds: float


class RequestFactory:
    """Builds requests of one kind for random keys."""

    def __init__(self, kind: str, workload: Workload) -> None:
        self._kind = kind
        self._prefix = quote(workload.prefix)
        self._keys = workload.keys
        self._form = b"value=" + workload.value
        self._random = random.Random(0)

    def make(self, server: Server) -> bytes:
        number = self._random.randrange(self._keys)
        if self._kind == "put":
            return self.put(server, number)
        return encode_get(
            server, self._target(number) + ("?quorum=true" if self._kind == "quorum" else "")
        )

    def put(self, server: Server, number: int) -> bytes:
        return write(server, self._target(number), self._form)

    def _target(self, number: int) -> str:
        return f"/v2/keys{self._prefix}/{number:07d}"


def encode_get(server: Server, target: str) -> bytes:
    return b"GET %b%b HTTP/1.1\r\n%b\r\n" % (server.path, target.encode(), server.headers)


def write(server: Server, target: str, form: bytes, method: str = "PUT") -> bytes:
    return (
        b"%b %b%b HTTP/1.1\r\n%bContent-Type: application/x-www-form-urlencoded\r\n"
        b"Content-Length: %d\r\n\r\n%b"
    ) % (method.encode(), server.path, target.encode(), server.headers, len(form), form)


class RequestLoop:
    """A `ResponseHandler` that sends requests until `next_request` returns None."""

    def __init__(
        self,
        server: Server,
        next_request: Callable[[], bytes | None],
        on_response: OnResponse,
    ) -> None:
        self.connection: Connection | None = None
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._server = server
        self._next_request = next_request
        self._on_response = on_response
        self._sent_s = 0.0
        self._status = 0
        self._first_piece = b""

    def stop(self) -> None:
        """Send no further request."""
        self._next_request = lambda: None

    async def wait(self) -> None:
        """Wait for the last response. Raises ConnectError or ConnectionLost."""
        while not self.done.done():
            remaining_s = self._sent_s + RESPONSE_TIMEOUT_S - time.perf_counter()
            if remaining_s <= 0:
                self._server.pool.cancel(self)
                raise ConnectionLost(f"{self._server.url} does not respond")
            await asyncio.wait((self.done,), timeout=remaining_s)
        self.done.result()

    def send(self) -> None:
        request = self._next_request()
        if request is None:
            self.done.set_result(None)
            return
        self._sent_s = time.perf_counter()
        self._server.pool.send(self._server.url, self, request)

    def on_headers(
        self, status: bytes, _headers: bytes, _has_length: bool, body: bytes, complete: bool
    ) -> None:
        self._status = int(status[:3])
        self._first_piece = body
        self.on_body(body, complete)

    def on_body(self, _data: bytes, complete: bool) -> None:
        if complete:
            self._on_response(time.perf_counter() - self._sent_s, self._status, self._first_piece)
            self.send()

    def on_error(self, error: ConnectError | ConnectionLost) -> None:
        self.done.set_exception(error)


async def run_load(servers: Sequence[Server], kind: str, workload: Workload) -> Measurement:
    """Send requests of one kind, with the connections spread over all servers."""
    measured = Measurement(kind)
    requests = RequestFactory(kind, workload)
    cpu_s, began_s = time.process_time(), time.perf_counter()
    end_s = began_s + workload.seconds

    def on_response(took_s: float, status: int, _body: bytes) -> None:
        if status < 300:
            measured.times.append(took_s)
        else:
            measured.failed += 1
            measured.problem = measured.problem or f"status {status}"

    async def loop(server: Server) -> None:
        def next_request() -> bytes | None:
            return requests.make(server) if time.perf_counter() < end_s else None

        await run_loop(server, next_request, on_response)

    used = [servers[number % len(servers)] for number in range(workload.connections)]
    for result in await asyncio.gather(*map(loop, used), return_exceptions=True):
        if isinstance(result, BaseException):
            measured.failed += 1
            measured.problem = measured.problem or str(result)
    measured.seconds = time.perf_counter() - began_s
    measured.cpu_share = (time.process_time() - cpu_s) / measured.seconds
    return measured


async def run_loop(
    server: Server,
    next_request: Callable[[], bytes | None],
    on_response: OnResponse,
) -> None:
    """Run one loop to its end. Raises ConnectError or ConnectionLost."""
    # Connect first, so that connecting does not count as latency.
    request = encode_get(server, "/version")
    await server.pool.exchange(
        server.url, request, timeout_s=CONNECT_TIMEOUT_S, max_bytes=MAX_RESPONSE_BYTES
    )
    loop = RequestLoop(server, next_request, on_response)
    loop.send()
    try:
        await loop.wait()
    except asyncio.CancelledError:
        # A write in flight could recreate a key after the caller has removed it.
        loop.stop()
        with suppress(ConnectError, ConnectionLost):
            await loop.wait()
        raise


# --- watches ----------------------------------------------------------------------------


class EventStream:
    """A `ResponseHandler` for a watch stream; the value of each event is its send time."""

    def __init__(self, on_latency: Callable[[float], None]) -> None:
        self.connection: Connection | None = None
        self.ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._on_latency = on_latency
        self._partial_line = b""

    def on_headers(
        self, _status: bytes, _headers: bytes, _has_length: bool, body: bytes, complete: bool
    ) -> None:
        self.ready.set_result(None)
        self.on_body(body, complete)

    def on_body(self, data: bytes, _complete: bool) -> None:
        """Record the latency of each complete event; events end with a line feed."""
        now_s = time.perf_counter()
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            _, _, value = line.partition(b'"value":"')
            stamp = value.partition(b"-")[0]
            if stamp.isdigit():
                self._on_latency(now_s - int(stamp) / 1e9)

    def on_error(self, error: ConnectError | ConnectionLost) -> None:
        if not self.ready.done():
            self.ready.set_exception(error)


async def run_watch(servers: Sequence[Server], workload: Workload) -> Measurement:
    """Measure event latency: many streams watch one key, which is set continuously."""
    connections = workload.connections
    measured = Measurement("watch")
    target = f"/v2/keys{quote(workload.prefix)}/watched"
    watchers = [EventStream(measured.times.append) for _ in range(connections)]
    for number, watcher in enumerate(watchers):
        server = servers[number % len(servers)]
        server.pool.send(server.url, watcher, encode_get(server, f"{target}?wait=true&stream=true"))
    opened, hung = await asyncio.wait([each.ready for each in watchers], timeout=RESPONSE_TIMEOUT_S)
    if sum(each.exception() is not None for each in opened) or hung:
        measured.problem = "a server does not accept watches"
    cpu_s, began_s = time.process_time(), time.perf_counter()
    sent = 0

    def next_request() -> bytes | None:
        nonlocal sent
        if time.perf_counter() >= began_s + workload.seconds:
            return None
        sent += 1
        stamp = b"%d-" % time.perf_counter_ns()
        return write(servers[0], target, b"value=" + stamp.ljust(len(workload.value), b"v"))

    try:
        await run_loop(servers[0], next_request, lambda *_response: None)
    except (ConnectError, ConnectionLost) as error:
        measured.failed, measured.problem = 1, str(error)
    measured.seconds = time.perf_counter() - began_s
    await _wait_for_events(measured, sent * connections)
    measured.failed += max(0, sent * connections - len(measured.times))
    if measured.failed and not measured.problem:
        measured.problem = "events were lost: the server closes watches that are read too slowly"
    measured.cpu_share = (time.process_time() - cpu_s) / measured.seconds
    for number, watcher in enumerate(watchers):
        servers[number % len(servers)].pool.cancel(watcher)
    return measured


async def _wait_for_events(measured: Measurement, expected: int) -> None:
    """Wait for the remaining events, until all have arrived or no more do."""
    while len(measured.times) < expected:
        before = len(measured.times)
        await asyncio.sleep(0.3)
        if len(measured.times) == before:
            return


# --- results ----------------------------------------------------------------------------


def percentile(ordered: Sequence[float], share: float) -> float:
    """Return the `share`th percentile of sorted values; 0 if there are none."""
    if not ordered:
        return 0.0
    return ordered[min(len(ordered) - 1, int(len(ordered) * share / 100))]


def histogram(ordered: Sequence[float]) -> list[str]:
    """Draw a bar for each latency bucket; the upper limit doubles from line to line."""
    if not ordered:
        return []
    bound_s = 0.000_05
    while bound_s < ordered[0]:
        bound_s *= 2
    counts: list[tuple[float, int]] = []
    at = 0
    while at < len(ordered):
        start = at
        while at < len(ordered) and ordered[at] <= bound_s:
            at += 1
        counts.append((bound_s, at - start))
        bound_s *= 2
    most = max(count for _, count in counts)
    return [
        f"  <= {bound * 1000:9.2f} ms  {count:8d}  {'#' * round(BAR_WIDTH * count / most)}".rstrip()
        for bound, count in counts
    ]

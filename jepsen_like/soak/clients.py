"""The untidy clients: each runs one case on a connection of its own.

A client that keeps reading must get a complete response, or an error that asks it to retry.
"""

import itertools
import json
import random
import socket
import ssl
import struct
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from enum import StrEnum
from typing import Final, NamedTuple

from jepsen_like.base import Violation
from jepsen_like.soak import operations
from jepsen_like.soak.operations import Operation, Rpc
from jepsen_like.soak.servers import Servers
from jepsen_like.soak.wire import GRPC, JSON, READ_BYTES, SILENCE_S, Http1, Http2, Request, Response

HTTP1, HTTP2, OVER_GRPC = PROTOCOLS = ("HTTP/1.1", "HTTP/2", "gRPC")
OK, REJECTED, ABANDONED, INTERRUPTED = OUTCOMES = ("ok", "rejected", "abandoned", "interrupted")
# Overload, a lost leader or a deadline. The v2 API reports these with status 500.
RETRIABLE: Final = (
    *(f"HTTP {status}" for status in (429, 500, 502, 503, 504)),
    *(f"gRPC {code}" for code in (4, 8, 14)),
)
MAX_IN_FLIGHT: Final = 3  # requests of a connection: one is served while others are queued
SLOW_S: Final = 4.0  # of reading slowly or not at all: longer than a server waits for a close
SLOW_READ_BYTES, SLOW_READ_PAUSE_S = 16 << 10, 0.3  # one TLS record at a time, at 440 kbit/s
PATIENCE_MS: Final = (1, 5, 20, 100, 400)  # to leave before, during and after the server's work
LOCK_TTL_S: Final = 45  # a lease whose grant was interrupted expires within `usage.SETTLE_S`


class Behavior(StrEnum):
    FINISH = "finishes"
    CANCEL = "cancels"
    TIME_OUT = "times out"
    RESET = "resets"
    HALF_CLOSE = "half-closes"
    READ_SLOWLY = "reads slowly"
    STOP_READING = "stops reading"


class Case(NamedTuple):
    operation: Operation
    role: str
    protocol: str
    tls: bool
    behavior: Behavior

    def __str__(self) -> str:
        protocol = self.protocol + (" with TLS" if self.tls else "")
        return f"{self.operation.name} over {protocol}, client {self.behavior}, at the {self.role}"


def combinations(
    chosen: Sequence[Operation], roles: Sequence[str], protocols: Sequence[str], tls: Sequence[bool]
) -> list[Case]:
    """All cases that the servers support. Without gRPC, a v3 call uses the gateway."""
    return [
        case
        for case in map(Case._make, itertools.product(chosen, roles, protocols, tls, Behavior))
        if case.protocol != OVER_GRPC or isinstance(case.operation.request, Rpc)
        if (case.operation, case.role) != (operations.SNAPSHOT, "observer")
        if (case.role, case.protocol, case.tls) != ("proxy", HTTP2, False)  # it relays only gRPC
    ]


def classify(operation: Operation, response: Response) -> str:
    """The outcome of a response that was read to its end. Raises ValueError for a wrong one."""
    error, size, kind = response.error(), len(response.body), response.headers.get("content-type")
    if not error and response.is_complete:
        if kind == JSON:
            for document in map(json.loads, response.body.splitlines()):
                if "error" in document:  # a stream of the gateway has already sent its status
                    error = f"gRPC {document['error']['grpc_code']}"
        elif kind == GRPC and (not response.take_messages() or response.body):
            raise ValueError("a gRPC message is missing or truncated")
    if error in RETRIABLE:
        return REJECTED
    if error:
        raise ValueError(f"{error}: {response.headers.get('grpc-message', response.body[:200])}")
    if size < operation.min_bytes:
        raise ValueError(f"the response is shorter than {operation.min_bytes} bytes")
    return OK


class UntidyClient:
    def __init__(self, servers: Servers, name: str, case: Case, rng: random.Random) -> None:
        self._servers, self._name, self._case, self._rng = servers, name, case, rng
        self._responses: list[Response] = []

    def run(self) -> str:
        """Return the outcome. Raises Violation."""
        began_s, is_grpc = time.monotonic(), self._case.protocol == OVER_GRPC
        had_outage = self._servers.track_outages(self._name, is_grpc=is_grpc)
        port = 0
        try:
            with ExitStack() as stack:
                request = self._prepare(stack)
                self._connect(stack)
                port = self._connection.socket.getsockname()[1]
                return self._behave(request)
        except (OSError, ValueError) as error:
            is_disconnect = not isinstance(error, TimeoutError | ValueError)
            if is_disconnect and had_outage(port):
                return INTERRUPTED
            sizes = [len(response.body) for response in self._responses]
            progress = f"after {time.monotonic() - began_s:.1f} s and {sizes} bytes"
            raise Violation(f"{self._name}: {self._case}: {error}, {progress}") from None

    def _prepare(self, stack: ExitStack) -> Request:
        case, servers = self._case, self._servers
        request = case.operation.request
        if case.operation is operations.LOCK:
            lease = servers.grant(LOCK_TTL_S)
            stack.callback(servers.revoke, lease)
            request = operations.lock(lease)
        if isinstance(request, Rpc):
            request = request.grpc() if case.protocol == OVER_GRPC else request.gateway()
        return servers.authorized(request)

    def _connect(self, stack: ExitStack) -> None:
        case, servers = self._case, self._servers
        self._connection = (Http1 if case.protocol == HTTP1 else Http2)(
            servers.all[self._name].ports[case.tls],
            servers.certificates.ca if case.tls else "",
            small_buffers=case.behavior in (Behavior.READ_SLOWLY, Behavior.STOP_READING),
        )
        stack.enter_context(self._connection)
        if isinstance(self._connection, Http2) and self._rng.random() < 0.5:
            self._connection.open_windows()

    def _behave(self, request: Request) -> str:
        behavior = self._case.behavior
        if behavior in (Behavior.CANCEL, Behavior.TIME_OUT, Behavior.RESET):
            self._abandon(request)
            return ABANDONED
        self._send(request)
        if behavior is Behavior.HALF_CLOSE and not self._half_close(request):
            return ABANDONED
        if behavior is Behavior.READ_SLOWLY:
            end_s = time.monotonic() + SLOW_S
            while time.monotonic() < end_s and not self._has_finished():
                self._connection.receive(SLOW_READ_BYTES)
                time.sleep(SLOW_READ_PAUSE_S)
        elif behavior is Behavior.STOP_READING:
            time.sleep(self._rng.uniform(0, SLOW_S))
            if self._rng.random() < 0.5:
                return ABANDONED
        while not self._has_finished():
            self._connection.receive()
        outcomes = [classify(self._case.operation, response) for response in self._responses]
        return OK if OK in outcomes else REJECTED

    def _send(self, request: Request, *, partial: bool = False) -> None:
        case, rng = self._case, self._rng
        if not case.operation.waits and rng.random() < 0.2:
            self._responses += [self._connection.send(request) for _ in range(MAX_IN_FLIGHT - 1)]
        # The server then closes while a part of the response is still unsent.
        if case.protocol == HTTP1 and (case.behavior is Behavior.READ_SLOWLY or rng.random() < 0.5):
            request = request.with_header("connection", "close")
        self._responses.append(self._connection.send(request, partial=partial))

    def _has_finished(self) -> bool:
        operation, last = self._case.operation, self._responses[-1]
        if operation.is_endless and ":status" in last.headers and not last.error():
            return last.is_complete or len(last.body) >= operation.min_bytes
        return all(response.is_complete for response in self._responses)

    def _abandon(self, request: Request) -> None:
        connection, behavior = self._connection, self._case.behavior
        patience_ms = self._rng.choice(PATIENCE_MS)
        if behavior is Behavior.TIME_OUT:
            request = request.with_header("grpc-timeout", f"{patience_ms}m")
        self._send(request, partial=self._rng.random() < 0.2)
        end_s = time.monotonic() + patience_ms / 1000
        # Even a client that would see the end of the response leaves in its middle.
        limit = self._rng.randint(0, self._case.operation.min_bytes)
        first = self._responses[0]
        with suppress(TimeoutError):
            while len(first.body) <= limit and not first.is_complete:
                connection.socket.settimeout(max(end_s - time.monotonic(), 1e-3))
                connection.receive()
        connection.socket.settimeout(SILENCE_S)
        if behavior is Behavior.RESET:
            no_linger = struct.pack("ii", 1, 0)
            connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, no_linger)
        elif behavior is Behavior.CANCEL and isinstance(connection, Http2):
            connection.cancel()
            connection.call(Rpc("Check").grpc())  # the connection must remain usable
        elif self._rng.random() < 0.5 and isinstance(connection.socket, ssl.SSLSocket):
            connection.socket.setblocking(False)
            with suppress(OSError):  # as Go does: send close_notify, and do not wait for the reply
                connection.socket.unwrap()

    def _half_close(self, request: Request) -> bool:
        """Return True if the server owes a response. Otherwise, wait until it closes."""
        case, sock = self._case, self._connection.socket
        with suppress(OSError):  # the server may have responded and closed already
            socket.socket.shutdown(sock, socket.SHUT_WR)  # that of `SSLSocket` would also end TLS
        is_plain_v2 = case.protocol == HTTP1 and not case.tls and request.path.startswith("/v2/")
        if is_plain_v2 and not case.operation.waits:
            return True
        end_s = time.monotonic() + SILENCE_S
        with suppress(ConnectionError, ssl.SSLError):
            while sock.recv(READ_BYTES):
                if time.monotonic() > end_s:
                    raise TimeoutError("the response does not end")
        return False

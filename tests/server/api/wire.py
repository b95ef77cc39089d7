"""A client port without sockets, on an event loop and a transport that the test controls."""

import asyncio
from collections.abc import Callable
from typing import Any, cast

from kvraft.lib.http.guards import Guards
from kvraft.server.api.client_port import ClientPort
from kvraft.server.http.connection import HttpConnection
from tests.server.api.fakes import FakeService
from tests.support.raw_http import Response, parse_response, request


class FakeLoop:
    """An event loop whose time and callbacks the test drives."""

    def __init__(self) -> None:
        self.now = 1_800_000_000.0  # also the members' clock
        self.soon: list[tuple[Callable[..., object], tuple[object, ...]]] = []
        self.later: list[tuple[float, Callable[..., object], tuple[object, ...]]] = []

    def time(self) -> float:
        return self.now

    def call_soon(self, callback: Callable[..., object], *args: object) -> None:
        self.soon.append((callback, args))

    def call_later(self, delay: float, callback: Callable[..., object], *args: object) -> None:
        self.later.append((self.now + delay, callback, args))

    def run_in_executor(
        self, _executor: object, work: Callable[..., object], *args: object
    ) -> FakeFuture:
        """Run the job inline in the next event loop iteration."""
        future = FakeFuture()
        self.call_soon(lambda: future.finish(work(*args)))
        return future

    def run(self, rounds: int = 1_000_000) -> int:
        """Run what is due now; returns how many callbacks there were."""
        count = 0
        while self.soon and count < rounds:
            callback, args = self.soon.pop(0)
            callback(*args)
            count += 1
        return count

    def advance(self, seconds: float) -> None:
        """Let time pass, a tenth of a second at a time."""
        end = self.now + seconds
        while self.now < end - 1e-9:
            self.now = min(end, self.now + 0.1)
            due = [entry for entry in self.later if entry[0] <= self.now + 1e-9]
            self.later = [entry for entry in self.later if entry[0] > self.now + 1e-9]
            for _, callback, args in due:
                callback(*args)
            self.run()


class FakeFuture:
    """The result of a thread."""

    def __init__(self) -> None:
        self._result: object = None
        self._callbacks: list[Callable[[FakeFuture], object]] = []

    def add_done_callback(self, callback: Callable[[FakeFuture], object]) -> None:
        self._callbacks.append(callback)

    def cancelled(self) -> bool:
        return False

    def result(self) -> object:
        return self._result

    def finish(self, result: object) -> None:
        self._result = result
        for callback in self._callbacks:
            callback(self)


class FakeTransport:
    """Collects what is written."""

    def __init__(self) -> None:
        self.sent = bytearray()
        self.writes = 0
        self.closed = False
        self.aborted = False
        self.eof_sent = False
        self.reading = True
        self.unsent = 0

    def write(self, data: bytes) -> None:
        assert not self.closed, data
        assert not self.eof_sent, data
        self.writes += 1
        self.sent += data

    def write_eof(self) -> None:
        self.eof_sent = True

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.closed = self.aborted = True

    def pause_reading(self) -> None:
        assert self.reading
        self.reading = False

    def resume_reading(self) -> None:
        assert not self.reading
        self.reading = True

    def get_extra_info(self, name: str) -> object:
        return ("192.0.2.1", 50000) if name == "peername" else None

    def get_write_buffer_size(self) -> int:
        return self.unsent


class Client:
    """One connection, and what it has received."""

    def __init__(self, connection: HttpConnection) -> None:
        self.connection = connection
        self.transport = FakeTransport()
        connection.connection_made(cast(asyncio.Transport, self.transport))

    def send(self, data: bytes) -> None:
        """Deliver bytes, and run the event loop until they are parsed."""
        self.connection.data_received(data)
        while self.connection._parsing_deferred:
            cast(FakeLoop, self.connection.port.loop).run(1)

    def take(self) -> bytes:
        """Flush, and return everything received since the last call."""
        self.connection.port.outbox.flush()
        sent = bytes(self.transport.sent)
        self.transport.sent.clear()
        return sent

    def round_trip(self, data: bytes) -> bytes:
        """Send bytes, and take what comes back immediately."""
        self.send(data)
        return self.take()

    def response(self) -> Response:
        return parse_response(self.take())

    def request(self, data: bytes) -> Response:
        """Send one request, whose response must come immediately."""
        return parse_response(self.round_trip(data), head=data.startswith(b"HEAD "))

    def hang_up(self) -> None:
        self.connection.connection_lost(None)

    @property
    def closed(self) -> bool:
        """Whether the server has ended the connection."""
        return self.transport.closed or self.transport.eof_sent


class Wire:
    """A port over a fake member."""

    def __init__(self, guards: Guards | None = None, *, enable_v2: bool | None = None) -> None:
        self.loop = FakeLoop()
        self.service = FakeService(clock=lambda: int(self.loop.now * 1e9))
        self.port = ClientPort(self.service, cast(Any, self.loop), guards, enable_v2=enable_v2)

    def client(self) -> Client:
        connection = self.port.connection()
        assert isinstance(connection, HttpConnection)
        return Client(connection)

    def request(
        self,
        method: bytes,
        target: bytes,
        body: bytes | None = None,
        *headers: bytes,
        client: Client | None = None,
    ) -> Response:
        """One request, and its response once the loop and the threads have finished."""
        client = client or self.client()
        client.send(request(method, target, body, *headers))
        self.loop.run()
        return parse_response(client.take(), head=method == b"HEAD")

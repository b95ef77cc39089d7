"""The load generator of the benchmark `workloads`: gRPC and HTTP/1.1 over TLS.

h2load can send only one body, and wrk has no HTTP/2. This client prepares its requests in advance,
and checks each response without decoding it. Any failed request ends the benchmark.
"""

import asyncio
import contextlib
import math
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple, cast

import httptools

from benchmarks.bare_tls import BareTls
from benchmarks.grpc_client import Channel
from benchmarks.workload_rows import GRPC, Request
from jepsen_like.cluster.members import FORM, LOCALHOST

CHANNELS: Final = 4  # gRPC callers share connections, as the threads of an application do

type Caller = Callable[[Request], Awaitable[bytes]]


def tls_context(protocol: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Verifying the benchmark's own certificate would only take CPU time from the servers.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    # What Go's and OpenSSL's clients offer first, unless the host's configuration changes it.
    context.set_ecdh_curve("X25519")
    context.set_alpn_protocols([protocol])
    return context


HTTP1_TLS: Final = tls_context("http/1.1")
HTTP2_TLS: Final = tls_context("h2")


class HttpConnection(asyncio.Protocol):
    """A connection with one request at a time."""

    accepted: tuple[int, ...] = (200, 201)

    def __init__(self, client: Client) -> None:
        self._client = client
        self._is_lost = False
        self._parts: list[bytes] = []
        self.on_body = self._parts.append
        self._parser = httptools.HttpResponseParser(self)
        self._loop = asyncio.get_running_loop()
        self._response: asyncio.Future[bytes] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def call(self, request: Request) -> asyncio.Future[bytes]:
        """Return the response's body; an error status raises ConnectionError."""
        if self._is_lost:
            raise ConnectionError("the connection is closed")
        self._response = self._loop.create_future()
        self._transport.write(self._client.http(request))
        return self._response

    def data_received(self, data: bytes) -> None:
        self._parser.feed_data(data)

    def on_message_complete(self) -> None:
        status, body = self._parser.get_status_code(), b"".join(self._parts)
        self._parts.clear()
        if status not in self.accepted:
            self._fail(f"status {status}: {body[:300]!r}")
        elif self._response and not self._response.done():
            self._response.set_result(body)

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_lost = True
        self._fail("the server has closed the connection")

    def _fail(self, reason: str) -> None:
        if self._response and not self._response.done():
            self._response.set_exception(ConnectionError(reason))

    def close(self) -> None:
        """Send close_notify, but do not wait for the reply: the event loop may end first."""
        self._transport.close()
        self._transport.abort()


class Client(NamedTuple):
    """One user of one member."""

    port: int
    token: str = ""

    def http(self, request: Request) -> bytes:
        head = f"{request.method} {request.path} HTTP/1.1\r\nHost: {LOCALHOST}:{self.port}\r\n"
        if request.body:
            is_v3 = request.path.startswith("/v3/")
            head += f"Content-Type: {'application/json' if is_v3 else FORM}\r\n"
            head += f"Content-Length: {len(request.body)}\r\n"
            if is_v3 and self.token:
                head += f"Authorization: {self.token}\r\n"
        return f"{head}\r\n".encode() + request.body

    async def _connect(self) -> HttpConnection:
        _, connection = await asyncio.get_running_loop().create_connection(
            lambda: HttpConnection(self), LOCALHOST, self.port, ssl=HTTP1_TLS
        )
        return connection

    async def call(self, request: Request) -> bytes:
        """Send an HTTP request on a new connection, with a full handshake."""
        connection = HttpConnection(self)
        await asyncio.get_running_loop().create_connection(
            lambda: BareTls(HTTP1_TLS, connection), LOCALHOST, self.port
        )
        with contextlib.closing(connection):
            return await connection.call(request)

    @contextlib.asynccontextmanager
    async def callers(self, count: int, like: Request) -> AsyncIterator[list[Caller]]:
        """Yield connected callers for the protocol of this request."""
        with contextlib.ExitStack() as stack:
            callers: list[Caller] = []
            for _ in range(min(count, CHANNELS) if like.method == GRPC else count):
                if like.method == GRPC:
                    url = f"https://{LOCALHOST}:{self.port}"
                    channel = await Channel.open(url, HTTP2_TLS, self.token)
                    stack.callback(channel.close)
                    callers.append(partial(call_grpc, channel))
                else:
                    connection = await self._connect()
                    stack.callback(connection.close)
                    callers.append(connection.call)
            yield [callers[number % len(callers)] for number in range(count)]

    async def send_all(self, requests: Sequence[Request], callers: int) -> None:
        async with self.callers(callers, requests[0]) as connected:
            await drive(connected, requests)


def call_grpc(channel: Channel, request: Request) -> Awaitable[bytes]:
    return channel.stream(request.path, request.body)


async def drive(
    callers: Sequence[Caller], requests: Iterable[Request], seconds: float = math.inf
) -> int:
    """Send requests until they or the time run out, and return the number of checked responses.

    Requests in flight are completed, so none of the servers' work goes uncounted.
    """
    pending, end_s = iter(requests), time.monotonic() + seconds

    async def repeat(call: Caller) -> int:
        done = 0
        for request in pending:
            request.check(await call(request))
            done += 1
            if time.monotonic() >= end_s:
                break
        return done

    return sum(await asyncio.gather(*map(repeat, callers)))

"""The v3 API of an observer: a member's services on the local copy, and forwarding of the rest.

A forwarded call goes to a member's gateway with a protobuf body, and with the client's token as its
only credential. The member responds in the client's encoding, so the response is never decoded.
The waiting lease renewals of one user share one request. Its body is JSON, the only encoding in
which members of all releases accept several messages.

Invariants: a call goes to another member only if it has not been executed, or is safe to repeat. A
write succeeds only after a read barrier that began after the member's response, so its client reads
it here. Granting or renewing a lease changes no key, so it does not depend on the source.
"""

import asyncio
import json
import math
from asyncio import FIRST_COMPLETED
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Final, NamedTuple
from urllib.parse import quote

from kvraft.core.mvcc.errors import (
    NOT_FOR_LEARNER,
    NOT_SENT,
    TOO_MANY_REQUESTS,
    Code,
    RpcError,
    Status,
)
from kvraft.core.mvcc.messages import ANONYMOUS, Caller, EmptyRequest
from kvraft.core.replica import replica as causes
from kvraft.lib import protobuf
from kvraft.lib.http.message import ConnectError, ConnectionLost, Response
from kvraft.lib.net.addresses import host_header
from kvraft.lib.program.process import report_failure
from kvraft.server.http.response import NO_GRPC
from kvraft.server.observer.v3_backend import ObserverBackend
from kvraft.server.proxy.forwarder import ProxyContext, record_failure
from kvraft.server.proxy.main import RESPONSE_SLACK_MS
from kvraft.server.proxy.metrics import FAILED_GETTING
from kvraft.server.v3.api import V3Api
from kvraft.server.v3.backend import complete
from kvraft.server.v3.call import Call, Handler, Plan, RequestStream, untyped
from kvraft.server.v3.gateway import BINARY_REQUEST, BINARY_RESPONSE
from kvraft.server.v3.kv import MAX_PIPELINED_RENEWALS, pipeline_depth
from kvraft.server.v3.messages import CampaignRequest
from kvraft.server.v3.read_only import is_read
from kvraft.server.v3.routes import ReadServices, Route
lazy from kvraft.lib.http.pool import Pool
lazy from kvraft.server.api.client_port import ClientPort
lazy from kvraft.server.bootstrap.settings import V3Config
lazy from kvraft.server.observer.follower import SourceFollower
lazy from kvraft.server.observer.replica import ObserverState
lazy from kvraft.server.observer.upstream import ObserverUpstream

# At most this many calls are forwarded at once, because each takes a connection; others wait.
# Batches of lease renewals have a separate limit of the same size.
MAX_FORWARDED_CALLS: Final = 128
# Lock and Campaign may hold a connection indefinitely, so they have their own limit. Calls beyond
# it are rejected.
MAX_BLOCKED_CALLS: Final = 1024
# At most this many connection attempts for lease renewals run at once per member. In a larger
# burst, TLS handshakes could exceed the dial timeout.
MAX_RENEWAL_DIALS: Final = 8
# After this time without a response, a renewal is also sent to the next member. The time is 25% of
# the default minimum TTL.
RENEWAL_FAILOVER_S: Final = 0.5
# A renewal that is being forwarded takes this much memory, mostly for its task.
FORWARDED_RENEWAL_BYTES: Final = 3000

_RENEWAL_PATH: Final = "lease/keepalive"
_NO_RESPONSE: Final = Status(Code.UNAVAILABLE, causes.CONNECTION_LOST)
# An observer responds to these writes without catching up first. They change no key, and only
# linearizable reads show their effect.
_KEYLESS_WRITES: Final = ("/LeaseGrant", "/LeaseKeepAlive")
_REPEATABLE_PATHS: Final = (
    _RENEWAL_PATH,
    "lease/timetolive",
    "maintenance/status",
    "cluster/member/list",
)

type Request = tuple[object, ...]
"""A decoded request of any method."""
type Batch = dict[asyncio.Future[bytes | Status], ForwardedCall]
"""Renewals, each with the future for its encoded response or its error."""
type BatchKey = tuple[Caller | bytes, bool]
"""What the renewals of a batch share: their caller or else their token, and their encoding."""


class ObserverV3Api(V3Api):
    """The v3 API of an observer."""

    def __init__(
        self,
        state: ObserverState,
        follower: SourceFollower,
        upstream: ObserverUpstream,
        forwarder: CallForwarder,
        port: ClientPort,
        config: V3Config,
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self._forwarder = forwarder
        self._copy = ObserverBackend(state, follower, upstream, port, config, self._renew_token)
        self._reads = ReadServices(self._copy)
        super().__init__(self._copy, port, self._reads, self._handler_of, on_fatal)

    async def stop(self) -> None:
        """See `V3Api.stop`."""
        await asyncio.gather(super().stop(), self._forwarder.stop())

    def mark_replaced(self) -> None:
        """End all calls from now on, because the cluster no longer has the history of this copy."""
        self._copy.is_replaced = True

    def _handler_of(self, route: Route) -> Handler[object]:
        forward = partial(self._forward, route)
        if route.read is None:
            return (
                untyped(partial(_serve_each, forward)) if route.is_streaming else untyped(forward)
            )
        read = route.read(self._reads)
        if route.member is None:
            return read

        def read_or_forward(request: Request, call: Call) -> Plan:
            return read(request, call) if is_read(route.name, request) else forward(request, call)

        return untyped(read_or_forward)

    async def _forward(self, route: Route, request: Request, call: Call) -> list[bytes]:
        forwarded = ForwardedCall(
            route.paths.split()[0], request, call.token, call.is_binary, call.caller
        )
        send = self._forwarder.send_blocking if route.may_block else self._forwarder.send
        pieces = await send(forwarded)
        if not (is_read(route.name, request) or route.name.endswith(_KEYLESS_WRITES)):
            await self._copy.read_barrier()
        return pieces

    async def _renew_token(self, token: bytes) -> None:
        """A member renews the token of any call. After a failure, its next use tries again."""
        with suppress(RpcError):
            status = ForwardedCall("maintenance/status", EmptyRequest(), token, is_binary=True)
            await self._forwarder.send(status)
            await self._copy.read_barrier()


class ForwardedCall(NamedTuple):
    """A client's unary call, on its way to a member."""

    path: str  # in the JSON gateway
    # In a batch of renewals, `request` holds the IDs of the leases instead.
    request: Request
    token: bytes
    # With `is_binary`, the response is a gRPC message instead of JSON.
    is_binary: bool
    caller: Caller = ANONYMOUS


class CallForwarder:
    """Sends calls to members. Its methods return the encoded response, or raise RpcError."""

    def __init__(
        self,
        context: ProxyContext,
        renewal_pool: Pool,
        timeout_s: float,
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        """`timeout_s`: the members' request timeout."""
        self._context = context
        self._renewal_pool = renewal_pool
        self._timeout_s = timeout_s + RESPONSE_SLACK_MS / 1000
        self._on_fatal = on_fatal
        self._slots = asyncio.Semaphore(MAX_FORWARDED_CALLS)
        # Renewals have slots of their own, so that they do not queue behind forwarded writes.
        self._renewal_slots = asyncio.Semaphore(MAX_FORWARDED_CALLS)
        self._renewals: dict[BatchKey, Batch] = {}  # each has a task that sends them
        self._tasks: set[asyncio.Task[None]] = set()
        self._blocked_calls = 0

    async def send(self, call: ForwardedCall) -> list[bytes]:
        """Send a call that a member completes within its request timeout."""
        if call.path == _RENEWAL_PATH:
            return await self._renew(call)
        async with self._slots:
            return await self._try_members(call, self._timeout_s)

    async def stop(self) -> None:
        """Cancel the renewals in flight."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _spawn(self, job: Coroutine[object, None, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(job)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        report_failure(task, self._on_fatal)
        return task

    async def _renew(self, call: ForwardedCall) -> list[bytes]:
        # All tokens that this observer has found to name one caller have the same permissions.
        key = call.caller if call.token and call.caller.name else call.token, call.is_binary
        if key not in self._renewals:
            self._renewals[key] = {}
            _ = self._spawn(self._send_renewals(key))
        renewal: asyncio.Future[bytes | Status] = asyncio.Future()
        self._renewals[key][renewal] = call
        outcome = await renewal
        if isinstance(outcome, Status):
            raise RpcError(*outcome)
        return [outcome]

    async def _send_renewals(self, key: BatchKey) -> None:
        """Send all waiting renewals, and then those that have arrived meanwhile."""
        # A member handles at most this many renewals of one stream at once, so a larger batch would
        # take longer.
        size = MAX_PIPELINED_RENEWALS
        while items := [item for item in self._renewals.pop(key).items() if not item[0].done()]:
            self._renewals[key] = {}
            batches = [dict(items[at : at + size]) for at in range(0, len(items), size)]
            await asyncio.gather(*map(self._race_members, batches))
            # A member stops at a denied renewal. Another batch would reveal only one more denial.
            rest = [{renewal: call} for renewal, call in items if not renewal.done()]
            await asyncio.gather(*map(self._race_members, rest))

    async def _race_members(self, batch: Batch) -> None:
        """Add an attempt at the next member after each RENEWAL_FAILOVER_S, until one has ended.

        Health probes would find a hanging member only after a short lease has expired. No attempt
        is canceled: slow disks delay the next one as well, and its connection would be lost.
        """
        async with self._renewal_slots:
            endpoints, attempts = self._context.director.available(), []
            for at in count():
                order = endpoints[at:] + endpoints[:at]
                attempts.append(self._spawn(self._try_batch(batch, order)))
                timeout_s = RENEWAL_FAILOVER_S if len(attempts) < len(endpoints) else None
                done, _ = await asyncio.wait(
                    attempts, timeout=timeout_s, return_when=FIRST_COMPLETED
                )
                if done:
                    return
                self._context.health.mark_unresponsive(endpoints[at])

    async def _try_batch(self, batch: Batch, endpoints: list[str]) -> None:
        """Complete at least the first renewal; a member stops at the first one that fails."""
        calls = list(batch.values())
        call = calls[0]._replace(request=tuple(each.request[0] for each in calls))
        outcomes: Sequence[bytes | Status]
        try:
            body = b"".join(await self._try_members(call, self._timeout_s, endpoints))
            outcomes = _split(body, call.is_binary) or [_NO_RESPONSE]
        except RpcError as error:
            # An auth error may concern only the first renewal's lease or token, so only that
            # renewal fails. The others are then sent again.
            is_own = error.code in (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED)
            outcomes = [Status(error.code, error.message)] * (1 if is_own else len(batch))
        for renewal, outcome in zip(batch, outcomes, strict=False):
            complete(renewal, outcome)

    async def send_blocking(self, call: ForwardedCall) -> list[bytes]:
        """Send Lock or Campaign, which may wait indefinitely."""
        if self._blocked_calls >= MAX_BLOCKED_CALLS:
            raise RpcError(*TOO_MANY_REQUESTS)
        self._blocked_calls += 1
        try:
            return await self._try_members(call, math.inf)
        finally:
            self._blocked_calls -= 1

    async def _try_members(
        self, call: ForwardedCall, timeout_s: float, endpoints: Sequence[str] = ()
    ) -> list[bytes]:
        """Return the encoded response of the first member that executes the call."""
        path, request, token, is_binary, _ = call
        is_blocking = timeout_s == math.inf
        # Without a lease, a repeated Lock would wait behind the key of the first one.
        is_repeatable = (
            bool(request.lease)
            if isinstance(request, CampaignRequest)
            else path in _REPEATABLE_PATHS
        )
        failure = RpcError(Code.UNAVAILABLE, "kvraft: no member is reachable; nothing was executed")
        context, pool = self._context, self._context.upstream
        if path == _RENEWAL_PATH:
            pool = self._renewal_pool
            kind, body = b"application/json", b'{"ID":"%d"}' * len(request) % request
        else:
            kind, body = BINARY_REQUEST, protobuf.encode(request)
        headers = b"Content-Type: %b\r\nContent-Length: %d\r\n" % (kind, len(body))
        if is_binary:
            headers += b"Accept: %b\r\n" % BINARY_RESPONSE
        if token:
            # A token sent over HTTP/2 can contain line breaks. Quoting changes no valid token.
            headers += b"Authorization: %b\r\n" % quote(token).encode()
        for endpoint in endpoints or context.director.available():
            start = f"POST /v3/{path} HTTP/1.1\r\nHost: {host_header(endpoint)}\r\n".encode()
            pieces: list[bytes] = []
            try:
                message = b"%b%b\r\n%b" % (start, headers, body)
                fails_over = is_repeatable and not is_blocking
                response = await self._exchange(
                    pool, endpoint, message, timeout_s, pieces, fails_over
                )
            except (ConnectError, ConnectionLost) as error:
                record_failure(context, b"POST", endpoint, error)
                if isinstance(error, ConnectError):
                    continue
                context.metrics.record_dropped(b"POST", FAILED_GETTING)
                failure = RpcError(Code.UNAVAILABLE, causes.CONNECTION_LOST)
            else:
                if response.status == 200:
                    return pieces
                failure = _error_of(response)
                # After these errors, nothing was executed.
                if failure.message in (NO_GRPC, NOT_FOR_LEARNER.message, NOT_SENT.message):
                    context.health.mark_unresponsive(endpoint)
                    continue
                if failure.code != Code.UNAVAILABLE:
                    break
                context.health.mark_unresponsive(endpoint)
            if not is_repeatable:
                break
        # Raising `failure` itself would form a reference cycle between it and this frame.
        raise RpcError(failure.code, failure.message)

    async def _exchange(
        self,
        pool: Pool,
        endpoint: str,
        message: bytes,
        timeout_s: float,
        pieces: list[bytes],
        retryable: bool,
    ) -> Response:
        """Raises ConnectError or ConnectionLost, also once the member fails its health probes."""
        context, loop = self._context, asyncio.get_running_loop()
        began_s = loop.time()
        try:
            async with asyncio.timeout(None) as deadline:
                pending = context.health.pending.enter(
                    endpoint,
                    partial(deadline.reschedule, 0),
                    retryable=retryable,
                    # Treat a blocking call like a watch, during which the member is rarely probed.
                    has_headers=timeout_s == math.inf,
                )
                try:
                    response = await pool.exchange(
                        endpoint,
                        message,
                        timeout_s=timeout_s,
                        max_bytes=0,
                        safe=False,
                        receive=pieces.append,
                    )
                finally:
                    context.health.pending.leave(pending)
                    # They refer to the task, which keeps this frame if it is canceled.
                    del pending, deadline
        except TimeoutError:
            raise ConnectionLost("the member is unresponsive") from None
        context.metrics.record_handled(b"POST", b"%d" % response.status, loop.time() - began_s)
        return response


async def _serve_each(
    serve: Callable[[Request, Call], Awaitable[list[bytes]]],
    stream: RequestStream[Request],
    call: Call,
) -> None:
    """Forward the requests of LeaseKeepAlive as unary calls, several at a time."""
    while True:
        requests: list[Request] = []
        depth = pipeline_depth(call)
        while len(requests) < depth and (request := stream.poll()) is not None:
            requests.append(request)
        call.hold(FORWARDED_RENEWAL_BYTES * len(requests))
        if requests:
            for response in await asyncio.gather(*[serve(each, call) for each in requests]):
                await call.send(response)
        elif call.input_ended:
            return
        else:
            await call.wait()


def _split(body: bytes, is_binary: bool) -> list[bytes]:
    """Return the responses in a stream of the gateway, without the error that may end it."""
    if not is_binary:
        return [line for line in body.splitlines(keepends=True) if line.startswith(b'{"result"')]
    responses: list[bytes] = []
    # A gRPC message consists of a zero flag byte, four bytes of length, and the data.
    while body.startswith(b"\0"):
        end = 5 + int.from_bytes(body[1:5], "big")
        responses.append(body[:end])
        body = body[end:]
    return responses


def _error_of(response: Response) -> RpcError:
    try:
        document = json.loads(response.body)
        return RpcError(Code(document["code"]), str(document["message"]))
    except ValueError, KeyError, TypeError:
        return RpcError(Code.UNAVAILABLE, f"kvraft: a member responded with HTTP {response.status}")

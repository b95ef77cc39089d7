"""The v3 API of an observer: a member's services on the local copy, and forwarding of the rest.

A forwarded call goes to a member's gateway with a protobuf body, and with the client's token as its
only credential. The member responds in the client's encoding, so the response is never decoded.

Invariants: a call goes to another member only if it has not been executed, or is safe to repeat. A
write succeeds only after a read barrier that began after the member's response, so its client reads
it here. Granting or renewing a lease changes no key, so it does not depend on the source.
"""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from kvraft.core.mvcc.errors import TOO_MANY_REQUESTS, Code, RpcError
from kvraft.core.mvcc.messages import EmptyRequest
from kvraft.core.replica import replica as causes
from kvraft.core.replica.limits import MAX_PENDING_READS
from kvraft.core.replica.outcomes import Unavailable
from kvraft.lib import protobuf
from kvraft.lib.http.message import ConnectError, ConnectionLost, Response
from kvraft.lib.net.addresses import host_header
from kvraft.server.http.response import NO_GRPC
from kvraft.server.proxy.forwarder import record_failure
from kvraft.server.proxy.main import RESPONSE_SLACK_MS
from kvraft.server.proxy.metrics import FAILED_GETTING
from kvraft.server.v3.api import V3Api
from kvraft.server.v3.gateway import BINARY_REQUEST, BINARY_RESPONSE
from kvraft.server.v3.kv import MAX_PIPELINED_RENEWALS
from kvraft.server.v3.read_only import is_read

if TYPE_CHECKING:
    from kvraft.core.replica.reads import Barrier
    from kvraft.server.api.client_port import ClientPort
    from kvraft.server.bootstrap.settings import V3Config
    from kvraft.server.feed.reads import SourceReads
    from kvraft.server.observer.follower import SourceFollower
    from kvraft.server.observer.replica import ObserverState
    from kvraft.server.observer.upstream import ObserverUpstream
    from kvraft.server.proxy.forwarder import ProxyContext
    from kvraft.server.v3.call import Call, Method

MAX_FORWARDED_CALLS: Final = 128  # each has a connection; more wait, and fill no larger batches
MAX_BLOCKED_CALLS: Final = 1024  # of Lock and Campaign, which hold their connections indefinitely
RENEWAL_FAILOVER_S: Final = 0.5  # at the first member: a quarter of the default minimum TTL

_RENEWAL_PATH: Final = "lease/keepalive"
_KEYLESS_WRITES: Final = ("/LeaseGrant", "/LeaseKeepAlive")  # only linearizable reads show them
_ABOUT_MEMBERS: Final = ("/Status", "/MemberList")  # reads that need the Raft state of a member
_REPEATABLE_PATHS: Final = (_RENEWAL_PATH, "maintenance/status", "cluster/member/list")
_REPLACED: Final = (  # not Unavailable, after which clients would resume in the other history
    Code.FAILED_PRECONDITION,
    "kvraft: the cluster's history was replaced; read all keys again, and start new watches",
)


class ObserverV3:
    """Implements `v3.backend.Host` and `v3.backend.Upstream`."""

    def __init__(
        self,
        state: ObserverState,
        follower: SourceFollower,
        upstream: ObserverUpstream,
        context: ProxyContext,
        port: ClientPort,
        config: V3Config,
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self.member_id = state.replica.core.member_id
        self.is_replaced = False  # the cluster no longer has the history of this copy
        self._state = state
        self._follower = follower
        self._upstream = upstream
        self._context = context
        self._on_fatal = on_fatal
        self._timeout_s = state.replica.settings.request_timeout_ms / 1000
        self._slots = asyncio.Semaphore(MAX_FORWARDED_CALLS)
        self._blocked_calls = 0
        self.api = V3Api(self, state.replica, port, config, self)

    # --- the copy --------------------------------------------------------------------------

    @property
    def cluster_id(self) -> int:
        return self._follower.cluster_id

    def accepting(self) -> bool:
        return self._state.accepting()

    def now_ns(self) -> int:
        return self._state.replica.log_time.now_ns()

    def fail(self, error: BaseException) -> None:
        self._on_fatal(error)

    def has_leader(self) -> bool:
        return self._state.is_healthy()

    def rejection(self) -> RpcError | None:
        if self.is_replaced:
            return RpcError(*_REPLACED)
        if self._upstream.is_current():
            return None
        return RpcError(Code.UNAVAILABLE, f"kvraft: {self._upstream.describe_staleness()}")

    def read_barrier(self, done: Barrier) -> None:
        if len(self._state.reads) >= MAX_PENDING_READS:
            done(Unavailable(causes.OVERLOADED, definite=True))
        else:
            self._state.reads.add(_TimedRead(self._state.reads, done, self._timeout_s))

    # --- forwarding ------------------------------------------------------------------------

    def adapt(self, name: str, paths: str, method: Method) -> Method:
        path, needs_member = paths.partition(" ")[0], name.endswith(_ABOUT_MEMBERS)
        if not path or (is_read(name) and not needs_member):
            return method

        async def forward(request: Any, call: Call) -> list[bytes]:
            send = self._send_blocking if method.may_block else self._send
            pieces = await send(path, request, call.token, call.is_binary)
            if not (is_read(name, request) or name.endswith(_KEYLESS_WRITES)):
                await call.backend.read_barrier()
            return pieces

        def serve(request: Any, call: Call) -> Any:
            is_local = is_read(name, request) and not needs_member
            return (method.handler if is_local else forward)(request, call)

        handler = partial(_serve_each, forward) if method.is_streaming else serve
        return method._replace(handler=handler)

    async def renew_token(self, token: bytes) -> None:
        """A member renews the token of any call. After a failure, its next use tries again."""
        with suppress(RpcError):
            await self._send("maintenance/status", EmptyRequest(), token, True)
            await self.api.backend.read_barrier()

    async def _send(self, path: str, request: Any, token: bytes, is_binary: bool) -> list[bytes]:
        async with self._slots:
            timeout_s = self._timeout_s + RESPONSE_SLACK_MS / 1000
            attempt = partial(self._try_members, path, request, token, is_binary, timeout_s)
            endpoints = self._context.director.available()
            if path == _RENEWAL_PATH and len(endpoints) > 1:
                # Health probes would find a hanging member only after a short lease has expired.
                with suppress(TimeoutError):
                    return await asyncio.wait_for(attempt(), RENEWAL_FAILOVER_S)
                self._context.health.mark_unresponsive(endpoints[0])
            return await attempt()

    async def _send_blocking(
        self, path: str, request: Any, token: bytes, is_binary: bool
    ) -> list[bytes]:
        if self._blocked_calls >= MAX_BLOCKED_CALLS:
            raise RpcError(*TOO_MANY_REQUESTS)
        self._blocked_calls += 1
        try:
            return await self._try_members(path, request, token, is_binary, math.inf)
        finally:
            self._blocked_calls -= 1

    async def _try_members(
        self, path: str, request: Any, token: bytes, is_binary: bool, timeout_s: float
    ) -> list[bytes]:
        """Return the encoded response of the first member that executes the call."""
        is_blocking = timeout_s == math.inf
        # Without a lease, a repeated Lock would wait behind the key of the first one.
        is_repeatable = bool(request.lease) if is_blocking else path in _REPEATABLE_PATHS
        failure = Code.UNAVAILABLE, "kvraft: no member is reachable; nothing was executed"
        context, body = self._context, protobuf.encode(request)
        headers = b"Content-Type: %b\r\nContent-Length: %d\r\n" % (BINARY_REQUEST, len(body))
        if is_binary:
            headers += b"Accept: %b\r\n" % BINARY_RESPONSE
        if token:  # HTTP/2 can carry line breaks; quoting changes no valid token
            headers += b"Authorization: %b\r\n" % quote(token).encode()
        for endpoint in context.director.available():
            start = f"POST /v3/{path} HTTP/1.1\r\nHost: {host_header(endpoint)}\r\n".encode()
            pieces: list[bytes] = []
            try:
                message = b"%b%b\r\n%b" % (start, headers, body)
                fails_over = is_repeatable and not is_blocking
                response = await self._exchange(endpoint, message, timeout_s, pieces, fails_over)
            except (ConnectError, ConnectionLost) as error:
                record_failure(context, b"POST", endpoint, error)
                if isinstance(error, ConnectError):
                    continue
                context.metrics.record_dropped(b"POST", FAILED_GETTING)
                failure = Code.UNAVAILABLE, causes.CONNECTION_LOST
            else:
                if response.status == 200:
                    return pieces
                failure = _error_of(response)
                if failure[1] == NO_GRPC:  # a member without --enable-v3
                    context.health.mark_unresponsive(endpoint)
                    continue
                if failure[0] != Code.UNAVAILABLE:
                    break
                context.health.mark_unresponsive(endpoint)
            if not is_repeatable:
                break
        raise RpcError(*failure)

    async def _exchange(
        self, endpoint: str, message: bytes, timeout_s: float, pieces: list[bytes], retryable: bool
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
                    has_headers=timeout_s == math.inf,  # so that it is probed as rarely as a watch
                )
                try:
                    response = await context.upstream.exchange(
                        endpoint,
                        message,
                        timeout_s=timeout_s,
                        max_bytes=0,
                        safe=False,
                        receive=pieces.append,
                    )
                finally:
                    context.health.pending.leave(pending)
        except TimeoutError:
            raise ConnectionLost("the member is unresponsive") from None
        context.metrics.record_handled(b"POST", b"%d" % response.status, loop.time() - began_s)
        return response


class _TimedRead:
    """Completes a read barrier when the source replies, or at its timeout."""

    def __init__(self, reads: SourceReads, done: Barrier, timeout_s: float) -> None:
        self._reads = reads
        self._done = done
        timed_out = Unavailable(causes.TIMED_OUT, definite=False)
        self._timer = asyncio.get_running_loop().call_later(timeout_s, self, timed_out)

    def __call__(self, problem: Unavailable | None) -> None:
        self._timer.cancel()
        self._reads.cancel(self)
        self._done(problem)


async def _serve_each(serve: Callable[[Any, Call], Any], call: Call) -> None:
    """Forward the requests of LeaseKeepAlive as unary calls, several at a time."""
    while True:
        requests: list[Any] = []
        while len(requests) < MAX_PIPELINED_RENEWALS and (request := call.poll()) is not None:
            requests.append(request)
        if requests:
            for response in await asyncio.gather(*[serve(each, call) for each in requests]):
                await call.send(response)
        elif call.input_ended:
            return
        else:
            await call.wait()


def _error_of(response: Response) -> tuple[Code, str]:
    try:
        document = json.loads(response.body)
        return Code(document["code"]), str(document["message"])
    except (ValueError, KeyError, TypeError):
        return Code.UNAVAILABLE, f"kvraft: a member responded with HTTP {response.status}"

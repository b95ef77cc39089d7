"""Sends one request to one endpoint, with credentials and redirects.

A failure reports whether the server may have seen the request; the caller decides about retries
and other endpoints.
"""

import asyncio
import concurrent.futures
import ssl
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache, partial
from typing import Final
from urllib.parse import quote

from kvraft.client.codec import REDIRECTS, has_password, is_downgrade
from kvraft.client.model import Result
from kvraft.client.requests import Request
from kvraft.client.responses import ApiResponse, result_of
from kvraft.lib import system
from kvraft.lib.http.lanes import Lanes
from kvraft.lib.http.message import (
    MAX_RESPONSE_BYTES,
    ConnectError,
    ConnectionLost,
    Response,
    basic_auth,
    encode_request,
)
from kvraft.lib.http.pool import ContextSource, Dial, Pool, Stream
from kvraft.lib.http.redirect import redirect_url
from kvraft.lib.net.addresses import host_header, server_address
from kvraft.lib.net.dns_cache import DNS_CACHE
from kvraft.lib.net.tls import (
    default_context,
    is_certificate_rejected,
    is_not_tls,
    openssl_error_text,
    remote_alert,
)

# One request follows at most this many redirects, so that a redirect loop ends.
MAX_REDIRECTS: Final = 5
# Concurrent connection attempts per endpoint. The handshakes share one CPU core, and each must
# finish within the connect timeout.
MAX_DIALS: Final = 8
# The origins and Host headers of this many servers are cached. A cluster has only a few servers.
MAX_ORIGINS: Final = 64
# The first DNS lookup of a name gets this long, before the call's timeout starts. That is enough to
# get past one dead name server.
LOOKUP_TIMEOUT_S: Final = 10
# A response of this size takes 1 ms to parse. `parse_result` uses a thread for larger responses.
PARSE_INLINE_BYTES: Final = 64 << 10

_SEE_OTHER: Final = 303
_COMMON_HEADERS: Final = (("User-Agent", "kvraft"), ("Accept", "*/*"))
# `_split_url` does not escape these characters. They include `%`, because keys are already quoted.
_PRINTABLE: Final = "!$%&'()*+,/:;=?@[]~"

_host: Final = lru_cache(MAX_ORIGINS)(host_header)


class AttemptFailed(Exception):
    """An attempt without a response. `sent`: the server may have seen the request."""

    def __init__(self, text: str, sent: bool) -> None:
        super().__init__(text)
        self.text = text
        self.sent = sent


class Http:
    """One client's pool of keep-alive connections to its endpoints; bound to one event loop."""

    def __init__(
        self,
        *,
        authorization: str,
        tls: ssl.SSLContext | ContextSource | None,
        connect_timeout_s: float,
        dial: Dial | None,
        trusted: Callable[[str], bool],
    ) -> None:
        """`trusted` returns whether a URL belongs to the cluster, and so gets the credentials.
        `dial` replaces connecting over TCP.
        """
        self._authorization = authorization
        self._trusted = trusted
        self._resolves = dial is None
        self._resolved: set[str] = set()
        self._closed = False
        # The loop's default thread pool will not do, because the application may keep it full.
        self._parsers: concurrent.futures.Executor | None = None
        self._parsing: set[asyncio.Future[Result]] = set()
        self._now_s = asyncio.get_running_loop().time
        self._pool = Pool(
            tls if callable(tls) else lambda: tls or default_context(),
            dial_timeout_ms=max(1, round(connect_timeout_s * 1000)),
            dial=dial,
            max_dials=MAX_DIALS,
        )

    def lanes(self, endpoint: str) -> Lanes:
        """Return the queue in which a request waits for its turn before `send`."""
        return self._pool.lanes(_origin(endpoint))

    async def close(self) -> None:
        """Close all connections; requests in flight fail, and so do those that are queued."""
        self._closed = True
        if self._parsers is not None:
            # Idle threads end at once, but waiting for a busy one would block the loop.
            self._parsers.shutdown(wait=not self._parsing)
        await self._pool.close()

    async def resolve(self, endpoints: Sequence[str]) -> None:
        """Resolve the host names of the endpoints that have not been resolved yet.

        A dead name server costs 5 s, once; that must not count against the call's timeout.
        """
        if not self._resolves or self._resolved.issuperset(endpoints):
            return
        self._resolved.update(endpoints)
        hosts = {server_address(endpoint).host for endpoint in endpoints}
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                await asyncio.gather(*map(DNS_CACHE.prepare, hosts))
        except TimeoutError:
            # Continue, because the hosts that were resolved in time are usable.
            return

    async def send(self, endpoint: str, request: Request, timeout_s: float) -> ApiResponse:
        """Send a request, return its complete response. Raises AttemptFailed."""
        deadline_s = self._now_s() + timeout_s

        def exchange(origin: str, message: bytes) -> Awaitable[Response]:
            return self._pool.exchange(
                origin,
                message,
                timeout_s=deadline_s - self._now_s(),
                idle_timeout_s=request.idle_timeout_s,
                max_bytes=MAX_RESPONSE_BYTES,
                safe=not request.changes,
                head_only=request.method == "HEAD",
                receive=None if request.receiver is None else request.receiver(),
                has_turn=origin == _origin(endpoint),  # False after a redirect
            )

        status, headers, body = await self._send_with_redirects(endpoint, request, exchange)
        return ApiResponse(status, headers, body, endpoint)

    async def open(self, endpoint: str, request: Request, timeout_s: float) -> Stream:
        """Send a request, and return as soon as the headers arrive. Raises AttemptFailed.

        The caller reads the stream and closes it. Any number of streams may be open, but they take
        turns to connect; that wait does not count against the timeout.
        """
        begin = partial(self._pool.open, timeout_s=timeout_s)
        return await self._send_with_redirects(endpoint, request, begin)

    async def parse_result(self, response: ApiResponse) -> Result:
        """Call `result_of`; in a thread for a large body, so as not to block the loop."""
        if len(response.body) <= PARSE_INLINE_BYTES or self._closed:
            return result_of(response)
        try:
            if self._parsers is None:
                self._parsers = concurrent.futures.ThreadPoolExecutor(thread_name_prefix="parser")
            future = asyncio.get_running_loop().run_in_executor(self._parsers, result_of, response)
        except RuntimeError:
            # Python shuts its thread pools down once the main thread has ended.
            return result_of(response)
        self._parsing.add(future)
        future.add_done_callback(self._parsing.discard)
        return await asyncio.shield(future)

    async def _send_with_redirects[ResponseT: (Response, Stream)](
        self, endpoint: str, request: Request, send: Callable[[str, bytes], Awaitable[ResponseT]]
    ) -> ResponseT:
        """Send, and follow redirects with the same method and body. Raises AttemptFailed.

        A redirecting server has not executed the request, so following is safe even for a change.
        """
        url, with_credentials = endpoint + request.target, True
        for _ in range(MAX_REDIRECTS + 1):
            if self._closed:
                raise AttemptFailed("the client is closed", sent=False)
            origin, target = _split_url(url)
            try:
                head = await send(origin, self._encode(origin, target, request, with_credentials))
            except (ConnectError, ConnectionLost) as error:
                raise _attempt_error(error) from error
            if head.status not in REDIRECTS or not (location := head.headers.get("Location")):
                return head
            if isinstance(head, Stream):
                head.close()
            if head.status == _SEE_OTHER and request.changes:
                # 303 means "applied, see this URL", which no v2 server sends.
                raise AttemptFailed(f"unexpected 303 redirect of a write to {location}", sent=True)
            try:
                before, url = url, redirect_url(url, location)
            except ValueError as error:
                raise AttemptFailed(str(error), sent=False) from None
            if is_downgrade(before, url):
                with_credentials = False
                if has_password(request.target, request.body):
                    text = f"cannot redirect to {url}: it would send a password in clear text"
                    raise AttemptFailed(text, sent=False)
        raise AttemptFailed(f"more than {MAX_REDIRECTS} redirects", sent=False)

    def _encode(self, origin: str, target: str, request: Request, with_credentials: bool) -> bytes:
        headers = [("Host", _host(origin)), *_COMMON_HEADERS]
        if with_credentials and self._authorization and self._trusted(origin):
            headers.append(("Authorization", self._authorization))
        headers += request.headers
        if request.content_type:
            headers.append(("Content-Type", request.content_type))
        body = request.body or (None if request.method in ("GET", "HEAD") else b"")
        return encode_request(request.method, target, headers, body)


@lru_cache(MAX_ORIGINS)
def _origin(endpoint: str) -> str:
    return _split_url(endpoint + "/")[0]


def _split_url(url: str) -> tuple[str, str]:
    """Split a URL into origin and request target, quoting the target where necessary."""
    start = url.index("/", url.index("://") + 3)
    target = url[start:]
    if not target.isascii() or not target.isprintable() or " " in target:
        target = quote(target, safe=_PRINTABLE)
    return url[:start], target


def basic_authorization(username: str, password: str) -> str:
    """Build a Basic Authorization header value. Raises ValueError for a colon in the name."""
    if ":" in username:
        raise ValueError("a user name cannot contain a colon")
    return basic_auth(f"{username}:{password}", errors="strict")


def _attempt_error(error: ConnectError | ConnectionLost) -> AttemptFailed:
    reused = isinstance(error, ConnectionLost) and error.reused
    sent = isinstance(error, ConnectionLost)
    if sent and not reused and is_certificate_rejected(error.__cause__ or error):
        sent = False
    return AttemptFailed(error_text(error), sent)


def error_text(error: BaseException) -> str:
    """Describe a connection or TLS error; some exceptions have no message of their own."""
    cause = error.__cause__ or error
    if alert := remote_alert(cause):
        return alert
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"cannot verify the server's certificate: {openssl_error_text(cause)}"
    if is_not_tls(cause):
        return "the server does not use TLS; try an http:// URL"
    if isinstance(cause, ssl.SSLError):
        return f"TLS: {cause.reason or cause}"
    if isinstance(cause, OSError) and cause.errno and cause.errno > 0:
        return system.strerror(cause.errno).lower()
    if isinstance(cause, TimeoutError):
        return "no response in time"
    return str(cause) or type(cause).__name__

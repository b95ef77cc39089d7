"""One request to one endpoint, with credentials and redirects.

A failure tells whether the server may have seen the request: the caller decides about retries.
Must not know other endpoints.
"""

from __future__ import annotations

import asyncio
import base64
import os
import ssl
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache
from typing import Final, TypeVar
from urllib.parse import quote

from kvraft.client.codec import has_password, is_downgrade
from kvraft.client.limits import LOOKUP_S, MAX_ORIGINS, MAX_REDIRECTS, MAX_RESPONSE_BYTES
from kvraft.client.requests import Request
from kvraft.client.responses import ApiResponse
from kvraft.lib.http.connection import ConnectError, ConnectionLost
from kvraft.lib.http.pool import Dial, Pool, Response, Stream
from kvraft.lib.http.redirect import redirect_url
from kvraft.lib.net.addresses import host_header, server_address
from kvraft.lib.net.dns_cache import DNS_CACHE
from kvraft.lib.net.tls import default_context, is_certificate_rejected, is_not_tls, remote_alert

_SEE_OTHER: Final = 303
_REDIRECTS: Final = frozenset((301, 302, _SEE_OTHER, 307, 308))
_COMMON_HEADERS: Final = "User-Agent: kvraft\r\nAccept: */*\r\n"
_PRINTABLE: Final = "!$%&'()*+,/:;=?@[]~"  # what stays as it is in the path of an endpoint
_host: Final = lru_cache(MAX_ORIGINS)(host_header)

_Head = TypeVar("_Head", Response, Stream)


class AttemptFailed(Exception):
    """An attempt without an answer. `sent`: the server may have seen the request."""

    def __init__(self, text: str, sent: bool) -> None:
        super().__init__(text)
        self.text = text
        self.sent = sent


class Http:
    """Connections to the endpoints of one client, kept between requests; of one event loop."""

    def __init__(
        self,
        *,
        authorization: str,
        tls: ssl.SSLContext | None,
        connect_timeout_s: float,
        dial: Dial | None,
        trusted: Callable[[str], bool],
    ) -> None:
        """`trusted` says whether an URL belongs to the cluster, so that it gets the credentials.
        `dial` makes connections in another way than over TCP."""
        self._authorization = authorization
        self._trusted = trusted
        self._resolves = dial is None
        self._resolved: set[str] = set()
        self._now_s = asyncio.get_running_loop().time
        self._pool = Pool(
            lambda: tls or default_context(),
            dial_timeout_ms=max(1, round(connect_timeout_s * 1000)),
            dial=dial,
        )

    async def close(self) -> None:
        """Close all connections; requests under way fail."""
        await self._pool.close()

    async def resolve(self, endpoints: Sequence[str]) -> None:
        """Look up the hosts that are new here.

        A dead name server costs 5 s, once; that must not count as time of the call.
        """
        if not self._resolves or self._resolved.issuperset(endpoints):
            return
        self._resolved.update(endpoints)
        hosts = {server_address(endpoint).host for endpoint in endpoints}
        try:
            async with asyncio.timeout(LOOKUP_S):
                await asyncio.gather(*map(DNS_CACHE.prepare, hosts))
        except TimeoutError:
            return  # the hosts that were found can be asked

    async def send(self, endpoint: str, request: Request, timeout_s: float) -> ApiResponse:
        """Send a request, return its complete answer. Raises Failed."""
        deadline_s = self._now_s() + timeout_s

        async def exchange(origin: str, message: bytes) -> Response:
            return await self._pool.exchange(
                origin,
                message,
                limit_s=deadline_s - self._now_s(),
                max_bytes=MAX_RESPONSE_BYTES,
                safe=not request.changes,
                head_only=request.method == "HEAD",
                receive=None if request.receiver is None else request.receiver(),
            )

        status, headers, body = await self._follow(endpoint, request, exchange)
        return ApiResponse(status, headers, body, endpoint)

    async def open(self, endpoint: str, request: Request, timeout_s: float) -> Stream:
        """Send a request, return its answer as soon as the head has come. Raises Failed.

        The caller reads the answer and closes it.
        """
        deadline_s = self._now_s() + timeout_s

        async def begin(origin: str, message: bytes) -> Stream:
            return await self._pool.open(origin, message, deadline_s - self._now_s())

        return await self._follow(endpoint, request, begin)

    async def _follow(
        self, endpoint: str, request: Request, send: Callable[[str, bytes], Awaitable[_Head]]
    ) -> _Head:
        """Send, and follow redirects with method and body kept. Raises Failed.

        A redirecting server has not done what was asked, so following is safe also for a change.
        """
        url, with_credentials = endpoint + request.target, True
        for _ in range(MAX_REDIRECTS + 1):
            origin, target = _parts(url)
            try:
                head = await send(origin, self._message(origin, target, request, with_credentials))
            except (ConnectError, ConnectionLost) as error:
                raise _failed(error) from error
            if head.status not in _REDIRECTS or not (location := head.headers.get("Location")):
                return head
            if isinstance(head, Stream):
                head.close()
            if head.status == _SEE_OTHER and request.changes:
                # It means "done, look there", which no server of this API says.
                raise AttemptFailed(f"a change was answered with 303 to {location}", sent=True)
            try:
                before, url = url, redirect_url(url, location)
            except ValueError as error:
                raise AttemptFailed(str(error), sent=False) from None
            if is_downgrade(before, url):
                with_credentials = False
                if has_password(request.target, request.body):
                    text = f"{url}: a password would go there in clear text"
                    raise AttemptFailed(text, sent=False)
        raise AttemptFailed(f"more than {MAX_REDIRECTS} redirects", sent=False)

    def _message(self, origin: str, target: str, request: Request, with_credentials: bool) -> bytes:
        lines = [
            f"{request.method} {target} HTTP/1.1\r\nHost: {_host(origin)}\r\n{_COMMON_HEADERS}"
        ]
        if with_credentials and self._authorization and self._trusted(origin):
            lines.append(f"Authorization: {self._authorization}\r\n")
        lines += [f"{name}: {value}\r\n" for name, value in request.headers]
        if request.content_type:
            lines.append(f"Content-Type: {request.content_type}\r\n")
        body = request.body or b""
        if body or request.method not in ("GET", "HEAD"):
            lines.append(f"Content-Length: {len(body)}\r\n")
        lines.append("\r\n")
        return "".join(lines).encode("latin-1") + body


def _parts(url: str) -> tuple[str, str]:
    """Origin and target of a URL; the path of an endpoint may hold any character."""
    start = url.index("/", url.index("://") + 3)
    target = url[start:]
    if not target.isascii() or not target.isprintable() or " " in target:
        target = quote(target, safe=_PRINTABLE)
    return url[:start], target


def basic(username: str, password: str) -> str:
    """The value of an Authorization header. Raises ValueError for a colon in the name."""
    if ":" in username:
        raise ValueError("a user name cannot hold a colon")
    return "Basic " + base64.b64encode(f"{username}:{password}".encode()).decode("ascii")


def _failed(error: ConnectError | ConnectionLost) -> AttemptFailed:
    kept = isinstance(error, ConnectionLost) and error.reused
    sent = isinstance(error, ConnectionLost)
    if sent and not kept and is_certificate_rejected(error.__cause__ or error):
        sent = False
    return AttemptFailed(reason(error), sent)


def reason(error: BaseException) -> str:
    """The text of a failure; some exceptions have none of their own."""
    cause = error.__cause__ or error
    if alert := remote_alert(cause):
        return alert
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"the server's certificate is not good: {cause.verify_message}"
    if is_not_tls(cause):
        return "the server speaks no TLS; is it an http:// URL?"
    if isinstance(cause, ssl.SSLError):
        return f"TLS: {cause.reason or cause}"
    if isinstance(cause, OSError) and cause.errno and cause.errno > 0:
        return os.strerror(cause.errno).lower()
    if isinstance(cause, TimeoutError):
        return "no answer in time"
    return str(cause) or type(cause).__name__

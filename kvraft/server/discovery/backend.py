"""The backend in which the discovery service keeps its tokens: any v2 key space.

The service sends requests on keys and forwards the responses, whether they come from a remote
cluster (`HttpBackend`) or from a member in this process (`embedded.py`).
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Final, NamedTuple, Protocol
from urllib.parse import urlsplit, urlunsplit

from kvraft.lib.http.message import ConnectError, ConnectionLost
from kvraft.lib.http.pool import Pool, Stream
from kvraft.lib.http.redirect import redirect_url
from kvraft.lib.net.addresses import host_header
from kvraft.lib.net.tls import default_context
from kvraft.server.bootstrap import limits as bootstrap_limits
from kvraft.server.discovery import limits
from kvraft.server.discovery.routes import escape_path, form_value

_HOP_BY_HOP: Final = frozenset(
    "connection keep-alive proxy-authenticate proxy-authorization proxy-connection te trailer "
    "transfer-encoding upgrade".split()
)
_REDIRECTS: Final = (301, 302, 307, 308)
_NOT_FORWARDED: Final = _HOP_BY_HOP | {"host", "content-length", "expect"}


class BackendDown(Exception):
    """The backend does not respond; the text is for the log."""


class BackendRequest(NamedTuple):
    """A request of the v2 keys API. `key` is decoded, `query` is as sent."""

    method: str
    key: str
    query: str = ""
    body: bytes = b""
    headers: tuple[tuple[str, str], ...] = ()


class BackendResponse(NamedTuple):
    """A response; `length` is that of the whole body, or None if it is not known yet."""

    status: int
    headers: tuple[tuple[str, str], ...]
    length: int | None
    chunks: AsyncIterator[bytes]

    async def read(self) -> bytes:
        """Read the whole body. Raises BackendDown if it is truncated or too long."""
        parts = bytearray()
        async for chunk in self.chunks:
            parts += chunk
            if len(parts) > bootstrap_limits.DISCOVERY_MAX_RESPONSE_BYTES:
                raise BackendDown("the response is too large")
        return bytes(parts)


class Backend(Protocol):
    """A key space of the v2 API."""

    async def start(self) -> None:
        """Become ready for requests."""

    async def stop(self) -> None:
        """Release all resources."""

    def request(self, request: BackendRequest) -> AbstractAsyncContextManager[BackendResponse]:
        """Send a request; leaving the context closes the response, complete or not.

        Raises BackendDown, as may the chunks of the response.
        """


class HttpBackend:
    """The key space of any v2 server, at one address."""

    def __init__(self, url: str) -> None:
        """`url` is `http://host:port` or `https://host:port`."""
        self._url = url.rstrip("/")
        self._pool: Pool | None = None

    async def start(self) -> None:
        self._pool = Pool(default_context, dial_timeout_ms=limits.BACKEND_CONNECT_S * 1000)

    async def stop(self) -> None:
        if self._pool is not None:
            await self._pool.close()

    @asynccontextmanager
    async def request(self, request: BackendRequest) -> AsyncIterator[BackendResponse]:
        stream = await self._send(request)
        try:
            length = stream.headers.get("Content-Length")
            lines = (
                x.decode("utf-8", "surrogateescape") for x in stream.headers.lines.splitlines()
            )
            headers = tuple((name, value) for name, _, value in (x.partition(": ") for x in lines))
            yield BackendResponse(
                stream.status, headers, int(length) if length else None, _read_chunks(stream)
            )
        finally:
            # Closes the connection if the response was not read to its end.
            stream.close()

    async def _send(self, request: BackendRequest) -> Stream:
        """Send a request, and follow redirects with the same method and body."""
        assert self._pool is not None, "not started"
        query = f"?{request.query}" if request.query else ""
        url = f"{self._url}/v2/keys{escape_path(request.key)}{query}"
        # Not all v2 servers send the headers of a watch before its event.
        is_watch = form_value(request.query, "wait") is not None
        timeout_s = limits.WATCH_TIMEOUT_S if is_watch else limits.BACKEND_RESPONSE_S
        try:
            async with asyncio.timeout(timeout_s):
                for _ in range(limits.MAX_REDIRECTS):
                    origin, message = _encode_request(url, request)
                    safe = request.method == "GET"
                    stream = await self._pool.open(origin, message, timeout_s, safe=safe)
                    if stream.status not in _REDIRECTS:
                        return stream
                    stream.close()
                    url = redirect_url(url, stream.headers.get("Location", ""))
        except (ConnectError, ConnectionLost, TimeoutError, ValueError) as error:
            raise BackendDown(str(error) or "timeout") from error
        raise BackendDown(f"too many redirects from {self._url}")


def _encode_request(url: str, request: BackendRequest) -> tuple[str, bytes]:
    """Return the origin of a URL, and the request encoded as HTTP/1.1."""
    parts = urlsplit(url)
    target = urlunsplit(("", "", parts.path, parts.query, ""))
    lines = [f"{request.method} {target} HTTP/1.1", f"Host: {host_header(url)}"]
    lines += [f"{name}: {value}" for name, value in end_to_end_headers(request.headers)]
    if request.body:
        lines.append(f"Content-Length: {len(request.body)}")
    head = "\r\n".join([*lines, "", ""])
    message = head.encode("utf-8", "surrogateescape") + request.body
    return f"{parts.scheme}://{parts.netloc}", message


def end_to_end_headers(headers: Iterable[tuple[str, str]]) -> Iterable[tuple[str, str]]:
    """Return the end-to-end headers, which a proxy forwards."""
    items = list(headers)
    connection_options = {
        word.strip().lower()
        for name, value in items
        if name.lower() == "connection"
        for word in value.split(",")
    }
    return (item for item in items if item[0].lower() not in _NOT_FORWARDED | connection_options)


async def _read_chunks(stream: Stream) -> AsyncIterator[bytes]:
    try:
        while data := await stream.read():
            yield data
    except ConnectionLost as error:
        raise BackendDown(str(error)) from error

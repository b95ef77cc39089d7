"""The client of a discovery service, for `discovery.py`: one method per request about a token.

The wire format is fixed: services expect exactly these headers, and the parameters in alphabetical
order. Responses are untrusted, and checked. The caller decides what to do about a failure, by its
class: `ServiceUnreachable`, `RequestRejected`, or any other `RequestFailed`.
"""

import asyncio
import re
import socket
import ssl
import zlib
from collections.abc import Callable
from http import HTTPStatus
from types import TracebackType
from typing import Final, NamedTuple, Self
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit
from urllib.parse import quote as escape

from kvraft.client.codec import (
    FORM,
    INDEX_HEADER,
    REDIRECTS,
    ErrorBody,
    KeysResponse,
    Node,
    Pairs,
    parse_error,
    parse_keys_response,
    read_query,
    server_error_text,
    wait_query,
    write_form,
)
from kvraft.lib import system
from kvraft.lib.http.client_connection import Connection
from kvraft.lib.http.message import (
    ConnectError,
    ConnectionLost,
    ReadTimeout,
    Response,
    basic_auth,
    encode_request,
)
from kvraft.lib.http.pool import Pool
from kvraft.lib.http.redirect import redirect_url
from kvraft.lib.net.addresses import host_header, server_address
from kvraft.lib.net.dns_cache import DNS_CACHE
from kvraft.lib.net.sockets import connect
from kvraft.lib.net.tls import default_context
from kvraft.server.bootstrap import limits

BAD_ENDPOINT: Final = "discovery: bad discovery endpoint"
UNAVAILABLE: Final = "client: etcd cluster is unavailable or misconfigured"
DEADLINE_EXCEEDED: Final = "context deadline exceeded"
KEY_EXISTS: Final = 105
HISTORY_CLEARED: Final = 401

_HEADERS: Final = (("User-Agent", "Go-http-client/1.1"), ("Accept-Encoding", "gzip"))
_match_go_int: Final = re.compile(r"[+-]?[0-9]{1,20}").fullmatch


class RequestFailed(Exception):
    """A request failed; the message is that of etcd 2.3."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text


class ServiceUnreachable(RequestFailed):
    """No response, or a server error: a retry may succeed."""


class BrokenRedirect(RequestFailed):
    """A redirect has lost a part of a request, so another token would fail too."""

    def __init__(self, url: str, lost: str) -> None:
        super().__init__(
            f"discovery: cannot follow the redirect to {host_header(url)}: it drops the {lost};"
            " correct the redirect, or give all members its target as --discovery"
        )


class RequestRejected(RequestFailed):
    """The store behind the service responded with an error code."""

    def __init__(self, error: ErrorBody) -> None:
        super().__init__(f"{error.code}: {error.message} ({error.cause}) [{error.index}]")
        self.code = error.code


class Registration(NamedTuple):
    """The registration of a member: `name=url[,name=url]` under its id, and when it came."""

    id_hex: str
    value: str
    created_index: int


class Listing(NamedTuple):
    """The registrations under a token, oldest first.

    `store_index` is the store's index at the time of the listing; `directory` is the token's key in
    the store, which a service's URL does not show.
    """

    store_index: int
    directory: str
    registrations: tuple[Registration, ...]


class Event(NamedTuple):
    """A change at or below the token's directory; `is_directory` as the changed node is one."""

    action: str
    key: str
    is_directory: bool
    value: str
    created_index: int
    modified_index: int


class DiscoveryClient:
    """The requests about one token. An async context manager: it holds the connection."""

    def __init__(self, url: str, proxy: str = "", request_timeout_s: float | None = None) -> None:
        """`proxy` is a complete URL, or empty; raises RequestFailed for a URL of another kind."""
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.netloc:
            raise RequestFailed(f'unsupported protocol scheme "{parts.scheme}"')
        self.base = f"{parts.scheme}://{parts.netloc}"
        self._prefix = "/".join(["", *filter(None, parts.path.split("/"))])
        self._proxy = proxy
        self._request_timeout_s = request_timeout_s or limits.DISCOVERY_REQUEST_S
        self._pool: Pool | None = None

    async def __aenter__(self) -> Self:
        self._pool = Pool(
            default_context,
            dial_timeout_ms=limits.DISCOVERY_REQUEST_S * 1000,
            dial=self._dial_by_proxy if self._proxy else None,
        )
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        assert self._pool is not None
        await self._pool.close()

    # --- the requests ------------------------------------------------------------------

    async def size(self) -> int:
        """Fetch the cluster size of the token."""
        text = (await self._request("GET", "/_config/size", read_query())).node.value
        if not _match_go_int(text) or int(text) < 1:
            raise RequestFailed("discovery: size key is bad")
        return int(text)

    async def listing(self) -> Listing:
        _, node, _, index = await self._request("GET", "", read_query())
        children = node.nodes or []
        # The root directory has no key.
        if not (node.key or node.dir) or len(children) > limits.DISCOVERY_MAX_REGISTRATIONS:
            raise RequestFailed(BAD_ENDPOINT)
        found = [
            Registration(child.key.rpartition("/")[2], child.value, child.created_index)
            for child in (_validate_node(child) for child in children if not child.dir)
        ]
        found.sort(key=lambda item: item.created_index)
        return Listing(index, node.key, tuple(found))

    async def register(self, id_hex: str, value: str) -> int:
        """Register a member; returns the index. Raises RequestRejected if the ID is registered."""
        body = urlencode(write_form(value))
        try:
            result = await self._request("PUT", f"/{id_hex}", [("prevExist", "false")], body)
        except ServiceUnreachable:
            # The registration may exist by now, and a retry would conflict with it.
            raise RequestFailed(UNAVAILABLE) from None
        return _validate_node(result.node).created_index

    async def wait_for_own(self, id_hex: str, index: int) -> None:
        """Wait until the member that serves reads has applied the registration at `index`."""
        await self._request("GET", f"/{id_hex}", wait_query(index, recursive=False))

    async def wait(self, index: int) -> Event | None:
        """Wait for the first event at or after `index`; None if the wait ended without one."""
        query = wait_query(index, recursive=True)
        try:
            status, _, body = await self._send("GET", "", query, None, limits.DISCOVERY_WAIT_S)
        except TimeoutError:
            return None
        if status == HTTPStatus.OK and not body.strip():
            return None
        action, node, _, _ = _parse_response(status, body)
        if not action or _validate_node(node).modified_index < 1:
            raise RequestFailed(BAD_ENDPOINT)
        return Event(
            action, node.key, node.dir, node.value, node.created_index, node.modified_index
        )

    # --- sending -----------------------------------------------------------------------

    async def _request(
        self, method: str, path: str, query: Pairs, body: str | None = None
    ) -> KeysResponse:
        try:
            status, index, raw = await self._send(
                method, path, query, body, self._request_timeout_s
            )
        except TimeoutError:
            raise RequestFailed(DEADLINE_EXCEEDED) from None
        result = _parse_response(status, raw)
        if not index.isascii() or not index.isdigit() or len(index) > limits.MAX_INDEX_DIGITS:
            raise RequestFailed(BAD_ENDPOINT)
        return result._replace(etcd_index=int(index))

    async def _send(
        self, method: str, path: str, query: Pairs, body: str | None, timeout_s: float
    ) -> tuple[int, str, bytes]:
        """Send a request; returns the response's status, index and body.

        Raises TimeoutError, BrokenRedirect, or ServiceUnreachable for a 5xx status.
        """
        prefix = escape(self._prefix, safe="/%~:@!$&()*+,;=")
        url = f"{self.base}{prefix}{path}?{urlencode(query)}"
        await DNS_CACHE.prepare(server_address(self._proxy or self.base).host)
        response = await self._exchange(method, url, body, timeout_s)
        lost_query = False
        for _ in range(limits.DISCOVERY_MAX_REDIRECTS):
            if response.status not in REDIRECTS:
                break
            try:
                url = redirect_url(url, response.headers.get("Location", ""))
            except ValueError as error:
                raise ServiceUnreachable(str(error)) from None
            lost_query = not {*query} <= {*parse_qsl(urlsplit(url).query)}
            # Without its query, a registration could replace another.
            if lost_query and method != "GET":
                raise BrokenRedirect(url, "query string")
            response = await self._exchange(method, url, body, timeout_s)
            lost_password = urlsplit(self.base).password and not urlsplit(url).password
            if lost_password and response.status == HTTPStatus.UNAUTHORIZED:
                raise BrokenRedirect(url, "password")
        if HTTPStatus.MULTIPLE_CHOICES <= response.status < HTTPStatus.BAD_REQUEST:
            raise ServiceUnreachable(f"unexpected redirect from {self.base}")
        if response.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            raise ServiceUnreachable(server_error_text(self.base, response.status))
        # A watch does not wait without its query. The status comes first, because the target may
        # be a maintenance page.
        if lost_query and query != read_query():
            raise BrokenRedirect(url, "query string")
        return response.status, response.headers.get(INDEX_HEADER), _decompress_body(response)

    async def _exchange(
        self, method: str, url: str, body: str | None, timeout_s: float
    ) -> Response:
        """Send one HTTP request. A PUT is never retried: it would conflict with its own key."""
        assert self._pool is not None, "used outside of its context"
        parts = urlsplit(url)
        endpoint = f"{parts.scheme}://{parts.netloc}"
        target = url.removeprefix(endpoint)
        headers = [("Host", host_header(url)), *_HEADERS, *_auth_headers(endpoint)]
        if self._proxy and parts.scheme == "http":
            endpoint, target = self._proxy, url
            headers += _auth_headers(self._proxy, "Proxy-Authorization")
        if body is not None:
            headers.append(("Content-Type", FORM))
        request = encode_request(method, target, headers, None if body is None else body.encode())
        pieces = bytearray()

        def receive(data: bytes) -> None:
            pieces.extend(data)
            if len(pieces) > limits.DISCOVERY_MAX_RESPONSE_BYTES:
                raise RequestFailed(BAD_ENDPOINT)

        try:
            response = await self._pool.exchange(
                endpoint,
                request,
                timeout_s=timeout_s,
                max_bytes=0,
                safe=body is None,
                receive=receive,
            )
        except (ConnectError, ConnectionLost) as error:
            timed_out = isinstance(error.__cause__, TimeoutError)
            if timed_out and (
                isinstance(error, ReadTimeout) or timeout_s == self._request_timeout_s
            ):
                raise TimeoutError from None
            raise ServiceUnreachable(_describe_failure(error, endpoint)) from None
        return response._replace(body=bytes(pieces) or response.body)

    async def _dial_by_proxy(self, endpoint: str, factory: Callable[[], Connection]) -> Connection:
        """Connect with the proxy, or through it with a server that speaks TLS. Raises OSError."""
        proxy, address = server_address(self._proxy), server_address(endpoint)
        context = default_context() if self._proxy.startswith("https:") else None
        if endpoint == self._proxy:
            return (await connect(proxy, factory, limits.DISCOVERY_REQUEST_S, context))[1]
        transport, reader = await connect(
            proxy, _ConnectResponse, limits.DISCOVERY_REQUEST_S, context
        )
        try:
            headers = [("Host", address.header), *_auth_headers(self._proxy, "Proxy-Authorization")]
            transport.write(encode_request("CONNECT", address.header, headers))
            status_line = await reader.status_line
            if status_line.split()[1:2] != ["200"]:
                raise OSError(f"the proxy cannot connect to {address.header}: {status_line}")
            connection = factory()
            secured = await asyncio.get_running_loop().start_tls(
                transport, connection, default_context(), server_hostname=address.tls_server_name
            )
            assert secured is not None
            connection.connection_made(secured)
            return connection
        except BaseException:
            transport.abort()
            raise


class _ConnectResponse(asyncio.Protocol):
    """Reads the response of a proxy to CONNECT."""

    def __init__(self) -> None:
        self.status_line: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._head = b""

    def data_received(self, data: bytes) -> None:
        self._head += data
        if b"\r\n\r\n" in self._head and not self.status_line.done():
            self.status_line.set_result(self._head.decode("latin-1").splitlines()[0])

    def connection_lost(self, _error: Exception | None) -> None:
        if not self.status_line.done():
            self.status_line.set_exception(OSError("the proxy closed the connection"))


def _auth_headers(url: str, header: str = "Authorization") -> Pairs:
    """Build the Basic auth header for the credentials in a URL, if it has any."""
    user, at, _ = urlsplit(url).netloc.rpartition("@")
    return [(header, basic_auth(unquote(user)))] if at else []


def _decompress_body(response: Response) -> bytes:
    if response.headers.get("Content-Encoding") != "gzip":
        return response.body
    try:
        decompressor = zlib.decompressobj(zlib.MAX_WBITS | 16)
        return decompressor.decompress(response.body, limits.DISCOVERY_MAX_RESPONSE_BYTES)
    except zlib.error:
        raise RequestFailed(BAD_ENDPOINT) from None


def _describe_failure(error: ConnectError | ConnectionLost, endpoint: str) -> str:
    """Describe a connection failure in the wording of Go's HTTP client."""
    address, cause = server_address(endpoint), error.__cause__
    if isinstance(cause, socket.gaierror):
        return f"dial tcp: lookup {address.host}: no such host"
    if isinstance(cause, TimeoutError):
        return f"dial tcp {address.header}: i/o timeout"
    if isinstance(cause, ssl.SSLError):
        return str(error)
    if isinstance(error, ConnectError) and isinstance(cause, OSError) and cause.errno:
        return f"dial tcp {address.header}: connect: {system.strerror(cause.errno).lower()}"
    return "EOF" if isinstance(error, ConnectionLost) and cause is None else str(error)


def _parse_response(status: int, body: bytes) -> KeysResponse:
    """Parse a response. Raises RequestRejected for an error with a code, else RequestFailed."""
    error, _ = parse_error(body)
    if error.code:
        raise RequestRejected(error)
    result = parse_keys_response(body)
    if result is None or status not in (HTTPStatus.OK, HTTPStatus.CREATED):
        raise RequestFailed(BAD_ENDPOINT)
    return result


def _validate_node(node: Node) -> Node:
    """Raise RequestFailed unless the node has a key and an index."""
    if not node.key or node.created_index < 1:
        raise RequestFailed(BAD_ENDPOINT)
    return node

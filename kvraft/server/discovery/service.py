"""The discovery service: creates tokens, and gives members access to their token's directory.

It is stateless: tokens are keys in a backend. Members reach them through a proxy that never
redirects (a redirected registration fails) and sends the headers of a watch immediately. So that no
client can spoil another's token, tokens and their settings are written only by `/new`.
"""

import asyncio
import ipaddress
import secrets
from collections import Counter, OrderedDict
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import Final

from aiohttp import hdrs, web
from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4, generate_latest
from prometheus_client.registry import Collector

from kvraft.lib.program import logs
from kvraft.server.api.errors import NOT_A_FILE, error_body
from kvraft.server.discovery import limits
from kvraft.server.discovery.backend import (
    Backend,
    BackendDown,
    BackendRequest,
    BackendResponse,
    end_to_end_headers,
)
from kvraft.server.discovery.limits import MAX_ADDRESSES
from kvraft.server.discovery.routes import (
    ALLOWED_METHODS,
    REGISTRY,
    Page,
    Route,
    escape_path,
    form_value,
    match_route,
    parse_size,
)
from kvraft.server.http.response import CONTINUE
from kvraft.server.http.target import redirect_page

_MINUTE_S = 60.0
# IPv6 addresses that share a prefix of this length share one rate limit, because one customer
# usually has the whole network.
_IPV6_PREFIX_BITS = 64


class RateLimit:
    """A token bucket per address: bursts of `per_minute` permits, refilled at that rate."""

    def __init__(self, per_minute: int, now_s: Callable[[], float]) -> None:
        self._per_minute = per_minute
        self._now_s = now_s
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def try_acquire(self, address: str) -> bool:
        """Take a permit from the bucket of an address; return False if the bucket is empty."""
        key = _bucket_key(address)
        now_s = self._now_s()
        permits, then_s = self._buckets.pop(key, (float(self._per_minute), now_s))
        refill = (now_s - then_s) * self._per_minute / _MINUTE_S
        permits = min(float(self._per_minute), permits + refill)
        allowed = permits >= 1
        self._buckets[key] = (permits - allowed, now_s)
        if len(self._buckets) > MAX_ADDRESSES:
            self._buckets.popitem(last=False)  # the least recently seen
        return allowed


def _bucket_key(address: str) -> str:
    try:
        parsed = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if isinstance(parsed, ipaddress.IPv4Address):
        return address
    if parsed.ipv4_mapped is not None:
        return str(parsed.ipv4_mapped)
    return str(ipaddress.ip_network((int(parsed), _IPV6_PREFIX_BITS), strict=False))


DOCUMENTATION_URL: Final = "https://etcd.io/docs/v2.3/clustering/"
ROBOTS: Final = "User-agent: *\nDisallow: /"
TOKEN_BYTES: Final = 16
TEXT: Final = "text/plain; charset=utf-8"
HTML: Final = "text/html; charset=utf-8"
FORM: Final = "application/x-www-form-urlencoded"
SERVER: Final = "kvraft-discovery"
SENT_BYTES: Final = web.RequestKey("SENT_BYTES", int)
"""The key under which a request counts the bytes of its forwarded response."""
# The endpoint labels in the metrics, as existing dashboards expect them.
_ENDPOINT_LABELS: Final = {
    Page.NEW: "new",
    Page.TOKEN: "token",
    Page.MEMBER: "token",
    Page.CONFIG: "token",
    Page.SIZE: "token",
    Page.HEALTH: "health",
}
_COUNTED_METHODS: Final = frozenset("GET HEAD POST PUT PATCH DELETE OPTIONS CONNECT TRACE".split())
_METHODS_WITH_FORM: Final = ("POST", "PUT", "PATCH")

_log = logs.logger("discovery")


class RequestCounter(Collector):
    """Counts the requests of each page, by status and method."""

    def __init__(self) -> None:
        self._counts: Counter[tuple[str, str, str]] = Counter()

    def count(self, page: Page, method: str, status: int) -> None:
        """Count a response, unless the router alone produced it."""
        endpoint = _ENDPOINT_LABELS.get(page)
        if endpoint is not None:
            # A client may invent methods without end; a label's values must not grow with them.
            label = method if method in _COUNTED_METHODS else "other"
            self._counts[endpoint, str(status), label] += 1

    def collect(self) -> Iterator[CounterMetricFamily]:
        for endpoint in sorted(set(_ENDPOINT_LABELS.values())):
            family = CounterMetricFamily(
                f"endpoint_{endpoint}_requests",
                f"How many /{endpoint} requests processed, partitioned by status code and "
                "HTTP method.",
                labels=("code", "method"),
            )
            for (name, code, method), number in sorted(self._counts.items()):
                if name == endpoint:
                    family.add_metric((code, method), number)
            yield family


class DiscoveryService:
    """The pages of the service over a backend.

    `host` is the URL that new tokens are appended to. `token_ttl_s`: after so long a token is
    forgotten; 0: never. `new_rate` limits how often an address may request a token; None: no limit.
    """

    def __init__(
        self,
        backend: Backend,
        host: str,
        *,
        token_ttl_s: int = 0,
        new_rate: RateLimit | None = None,
    ) -> None:
        self._backend = backend
        self.host = host.rstrip("/")
        self._token_ttl_s = token_ttl_s
        self._new_rate = new_rate
        self._watch_timeouts: set[asyncio.Timeout] = set()
        self._requests = RequestCounter()
        self._registry = CollectorRegistry()
        self._registry.register(self._requests)

    def end_watches(self) -> None:
        """End the open watches, so that members retry immediately; the service is stopping."""
        for limit in self._watch_timeouts:
            limit.reschedule(asyncio.get_running_loop().time())

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        raw_path = request.raw_path.partition("?")[0]
        if not raw_path.startswith("/"):  # absolute-form, as sent to proxies
            raw_path = request.rel_url.raw_path
        route = match_route(raw_path)
        allowed = ALLOWED_METHODS.get(route.page)
        if allowed is not None and request.method not in allowed:
            return _text_response(HTTPStatus.METHOD_NOT_ALLOWED)
        try:
            response = await self._serve(route, request)
        except _BodyTooLarge:
            response = _error_response(
                HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "http: request body too large"
            )
        except TimeoutError:
            response = _error_response(
                HTTPStatus.REQUEST_TIMEOUT, "http: timed out reading the request body"
            )
        self._requests.count(route.page, request.method, response.status)
        return response

    async def _serve(self, route: Route, request: web.BaseRequest) -> web.StreamResponse:
        page = route.page
        if page is Page.NEW:
            return await self._serve_new(request)
        if route.token:
            return await self._serve_token(route, request)
        if page is Page.HEALTH:
            return await self._serve_health()
        if page is Page.METRICS:
            text = generate_latest(self._registry)
            return _text_response(HTTPStatus.OK, text.decode(), CONTENT_TYPE_PLAIN_0_0_4)
        if page is Page.ROOT:
            return _redirect(request.method, DOCUMENTATION_URL)
        if page is Page.MOVED:
            query = request.raw_path.partition("?")[2]
            location = escape_path(route.key) + (f"?{query}" if query else "")
            return _redirect(request.method, location)
        if page is Page.ROBOTS:
            return _text_response(HTTPStatus.OK, ROBOTS)
        if page is Page.MALFORMED:
            return _text_response(HTTPStatus.BAD_REQUEST, "400 Bad Request")
        return _error_response(HTTPStatus.NOT_FOUND, "404 page not found")

    # --- new tokens --------------------------------------------------------------------

    async def _serve_new(self, request: web.BaseRequest) -> web.Response:
        if self._new_rate is not None and not self._new_rate.try_acquire(request.remote or ""):
            text = "too many new tokens for one address, try again later"
            return _error_response(HTTPStatus.TOO_MANY_REQUESTS, text)
        try:
            size = parse_size(await _read_size_field(request))
        except ValueError as error:
            return _error_response(HTTPStatus.BAD_REQUEST, str(error))
        token = secrets.token_hex(TOKEN_BYTES)
        try:
            await self._create_token(token, size, self._token_ttl_s)
        except BackendDown as down:
            _log.error("could not store a token: %s", down)
            return _error_response(HTTPStatus.BAD_REQUEST, "Unable to generate token")
        _log.info("New cluster created %s", token)
        return _text_response(HTTPStatus.OK, f"{self.host}/{token}")

    async def _create_token(self, token: str, size: int, ttl_s: int) -> None:
        """Create a token's directory and its `_config/size` key."""
        create = "prevExist=false"
        if ttl_s:
            await self._write("PUT", f"/{token}", create, f"dir=true&ttl={ttl_s}")
        await self._write("PUT", f"/{token}/_config/size", create, f"value={size}")

    async def _write(self, method: str, path: str, query: str, form: str = "") -> None:
        """Send a write to the backend. Raises BackendDown unless it succeeds."""
        headers = ((hdrs.CONTENT_TYPE, FORM),) if form else ()
        backend_request = BackendRequest(method, REGISTRY + path, query, form.encode(), headers)
        async with self._request(backend_request) as upstream:
            body = await upstream.read()
        if upstream.status not in (HTTPStatus.OK, HTTPStatus.CREATED):
            raise BackendDown(f"{upstream.status} {body[:200]!r}")

    @asynccontextmanager
    async def _request(self, backend_request: BackendRequest) -> AsyncIterator[BackendResponse]:
        """Send a request to the backend, with a timeout."""
        try:
            async with (
                asyncio.timeout(limits.BACKEND_RESPONSE_S),
                self._backend.request(backend_request) as upstream,
            ):
                yield upstream
        except TimeoutError:
            raise BackendDown("timed out waiting for a response") from None

    async def _serve_health(self) -> web.Response:
        token = secrets.token_hex(TOKEN_BYTES)
        step = "setupToken"
        try:
            await self._create_token(token, 0, 0)
            step = "deleteToken"
            await self._write("DELETE", f"/{token}", "recursive=true")
        except BackendDown as down:
            _log.error("failed to %s: %s", step, down)
            return _error_response(HTTPStatus.BAD_REQUEST, f"health failed to {step}")
        return _text_response(HTTPStatus.OK, "OK")

    # --- tokens in use -----------------------------------------------------------------

    async def _serve_token(self, route: Route, request: web.BaseRequest) -> web.StreamResponse:
        try:
            body = await _read_body(request)
            if request.method == "PUT" or (request.method != "GET" and route.page is Page.CONFIG):
                rejection = await self._check_write(route)
                if rejection is not None:
                    return rejection
            backend_request = BackendRequest(
                request.method,
                route.key,
                request.raw_path.partition("?")[2],
                body,
                tuple(request.headers.items()),
            )
            return await self._forward(backend_request, request)
        except BackendDown as down:
            _log.error("Error making request: %s", down)
            return _text_response(HTTPStatus.INTERNAL_SERVER_ERROR)

    async def _check_write(self, route: Route) -> web.Response | None:
        """Return the response that rejects a write, if any: only `/new` writes tokens and sizes.

        The token is read linearizably, as it may be used right after it was created.
        """
        size = BackendRequest("GET", f"{REGISTRY}/{route.token}/_config/size", "quorum=true")
        async with self._request(size) as upstream:
            body = await upstream.read()
        headers = dict(end_to_end_headers(upstream.headers))
        if upstream.status != HTTPStatus.OK:
            return web.Response(
                status=upstream.status, body=body, headers=_add_server_header(headers)
            )
        if route.page is Page.MEMBER:
            return None
        index = headers.get("X-Etcd-Index", "0")
        cause = route.key.encode("utf-8", "surrogateescape")
        document = error_body(NOT_A_FILE, cause, int(index) if index.isdecimal() else 0)
        for name in ("X-Raft-Index", "X-Raft-Term"):
            headers.pop(name, None)
        return web.Response(
            status=NOT_A_FILE.status, body=document, headers=_add_server_header(headers)
        )

    async def _forward(
        self, backend_request: BackendRequest, request: web.BaseRequest
    ) -> web.StreamResponse:
        """Forward a response as it arrives, and its headers immediately."""
        async with self._backend.request(backend_request) as upstream:
            response = web.StreamResponse(
                status=upstream.status,
                headers=_add_server_header(dict(end_to_end_headers(upstream.headers))),
            )
            if upstream.length is not None:
                response.content_length = upstream.length
            elif request.version >= (1, 1):
                response.enable_chunked_encoding()
            await response.prepare(request)
            try:
                async with self._forwarding_timeout(upstream):
                    async for chunk in upstream.chunks:
                        await response.write(chunk)
                        request[SENT_BYTES] = request.get(SENT_BYTES, 0) + len(chunk)
            except TimeoutError:
                # A watch without an event: a live member retries, and a dead one is dropped.
                if upstream.length is not None:
                    _abort(request)
            except BackendDown as down:
                _log.error("Error making request: %s", down)
                _abort(request)
            await response.write_eof()
        return response

    @asynccontextmanager
    async def _forwarding_timeout(self, upstream: BackendResponse) -> AsyncIterator[None]:
        """Limit the time for forwarding a response. Raises TimeoutError."""
        async with asyncio.timeout(limits.WATCH_TIMEOUT_S) as limit:
            if upstream.length is None:
                self._watch_timeouts.add(limit)
            try:
                yield
            finally:
                self._watch_timeouts.discard(limit)


def _abort(request: web.BaseRequest) -> None:
    """Abort the connection, so that the client sees that the response is incomplete."""
    if request.transport is not None:
        request.transport.abort()


def _add_server_header(headers: dict[str, str]) -> dict[str, str]:
    headers[hdrs.SERVER] = SERVER
    return headers


def _text_response(status: int, text: str = "", content_type: str = TEXT) -> web.Response:
    headers = {hdrs.SERVER: SERVER, hdrs.CONTENT_TYPE: content_type}
    return web.Response(status=status, body=text.encode(), headers=headers)


def _error_response(status: int, text: str) -> web.Response:
    response = _text_response(status, text + "\n")
    response.headers["X-Content-Type-Options"] = "nosniff"
    return response


def _redirect(method: str, location: str) -> web.Response:
    page = redirect_page(location.encode()).decode() if method in ("GET", "HEAD") else ""
    response = _text_response(HTTPStatus.MOVED_PERMANENTLY, page, HTML if page else TEXT)
    response.headers[hdrs.LOCATION] = location
    return response


# --- request bodies and form fields ----------------------------------------------------


class _BodyTooLarge(Exception):
    """The body of a request exceeds its limit."""


async def _send_continue(request: web.BaseRequest) -> None:
    """Send `100 Continue` if the client waits for it; HTTP/1.0 does not have it."""
    if request.version >= (1, 1) and request.headers.get("Expect", "").lower() == "100-continue":
        await request.writer.write(CONTINUE)


async def _read_body(request: web.BaseRequest) -> bytes:
    """Read the whole body. Raises `_BodyTooLarge`, or TimeoutError if it does not arrive."""
    if not request.content.is_eof():
        await _send_continue(request)
    parts = bytearray()
    async with asyncio.timeout(limits.BODY_TIMEOUT_S):
        async for chunk in request.content.iter_any():
            parts += chunk
            if len(parts) > limits.MAX_BODY_BYTES:
                raise _BodyTooLarge
    return bytes(parts)


async def _read_size_field(request: web.BaseRequest) -> str | None:
    """Read the field `size` from an urlencoded body, the query, or a multipart body."""
    query = form_value(request.raw_path.partition("?")[2], "size")
    if request.method not in _METHODS_WITH_FORM:
        return query
    if request.content_type == FORM:
        body = (await _read_body(request)).decode("utf-8", "surrogateescape")
        field = form_value(body, "size")
        return query if field is None else field
    if request.content_type == "multipart/form-data" and query is None:
        return await _read_multipart_size(request)
    return query


async def _read_multipart_size(request: web.BaseRequest) -> str | None:
    await _send_continue(request)
    try:
        async with asyncio.timeout(limits.BODY_TIMEOUT_S):
            value = (await request.post()).get("size")
    except ValueError, web.HTTPException, AssertionError:
        return None
    return value if isinstance(value, str) else None

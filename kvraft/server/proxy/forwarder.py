"""Forwards one request: rewrites its headers, tries the endpoints, and relays the response.

A request is retried at the next endpoint only if it cannot be executed twice: when nothing has been
sent, or when it is safe. No request waits at an unresponsive member for longer than a member may
take. A response is relayed as it arrives, and only as fast as the client reads; a truncated one
closes the client's connection. A client that disconnects cancels its request.
"""

import time
from collections.abc import Callable
from functools import lru_cache
from typing import Final, NamedTuple

from kvraft.lib.http.client_connection import Connection
from kvraft.lib.http.message import (
    ConnectError,
    ConnectionLost,
    Fields,
    ReadTimeout,
    header_value,
    hop_by_hop_names,
)
from kvraft.lib.http.pool import Pool
from kvraft.lib.net.addresses import host_header
from kvraft.lib.net.urls import join_host_port
from kvraft.lib.program import logs
from kvraft.server.http.exchange import Exchange
from kvraft.server.proxy.director import Director
from kvraft.server.proxy.health import HealthChecker, PendingResponse
from kvraft.server.proxy.metrics import FAILED_GETTING, FAILED_SENDING, ProxyMetrics

# The Host headers of this many endpoints are cached. A cluster has only a few endpoints.
HOST_HEADER_CACHE_SIZE: Final = 64

# The client's values of these headers are dropped. The proxy writes its own Host and
# Content-Length, and handles Expect itself.
_PROXY_WRITTEN_HEADERS: Final = frozenset((b"host", b"content-length", b"expect"))
_REPLACED_HEADERS: Final = frozenset((b"Host", b"host", b"Content-Length", b"content-length"))
_PASS_THROUGH_HEADERS: Final = frozenset(
    spelling
    for name in (b"User-Agent", b"Accept", b"Accept-Encoding", b"Content-Type", b"Authorization")
    for spelling in (name, name.lower())
)


def build_upstream_headers(
    fields: Fields, *, client: bytes, proxy_name: bytes, is_accepted: Callable[[bytes, bytes], bool]
) -> bytes:
    """Build the headers of a request to a member, except Host and Content-Length.

    `client` is the client's address. `is_accepted` reports whether this proxy accepts an Origin for
    a Host. Such an Origin is left out: the member would compare it with its own name.
    """
    lines = []
    for name, value in fields:
        if name in _PASS_THROUGH_HEADERS:
            lines.append(b"%b: %b\r\n" % (name, value))
        elif name not in _REPLACED_HEADERS:
            return _build_headers_slow_path(fields, client, proxy_name, is_accepted)
    lines.append(b"X-Forwarded-For: %b\r\nVia: 1.1 %b\r\n" % (client, proxy_name))
    return b"".join(lines)


def _build_headers_slow_path(
    fields: Fields, client: bytes, proxy_name: bytes, is_accepted: Callable[[bytes, bytes], bool]
) -> bytes:
    dropped = hop_by_hop_names(fields) | _PROXY_WRITTEN_HEADERS
    host = header_value(fields, b"host") or b""
    lines = []
    forwarded_for, via = [], []
    for name, value in fields:
        lowered = name.lower()
        if lowered in dropped or (lowered == b"origin" and is_accepted(value, host)):
            continue
        if lowered == b"x-forwarded-for":
            forwarded_for.append(value)
        elif lowered == b"via":
            via.append(value)
        else:
            lines.append(b"%b: %b\r\n" % (name, value))
    lines.append(b"X-Forwarded-For: %b\r\n" % b", ".join((*forwarded_for, client)))
    lines.append(b"Via: %b\r\n" % b", ".join((*via, b"1.1 " + proxy_name)))
    return b"".join(lines)


def remove_headers(headers: bytes, replaced: bytes) -> bytes:
    """Return the header lines, except those whose names occur in `replaced`."""
    names = {line.partition(b":")[0].lower() for line in replaced.splitlines()}
    lines = headers.splitlines(keepends=True)
    return b"".join(line for line in lines if line.partition(b":")[0].lower() not in names)


def is_forwarding_loop(fields: Fields, proxy_name: bytes) -> bool:
    """Return whether a Via header shows that this proxy has already forwarded the request."""
    for name, value in fields:
        if (
            len(name) == 3
            and name.lower() == b"via"
            and any(hop.split()[-1:] == [proxy_name] for hop in value.split(b","))
        ):
            return True
    return False


# These methods change nothing, so their requests may be repeated.
SAFE_METHODS: Final = frozenset((b"GET", b"HEAD"))

_WAITING_V3_CALLS: Final = (b"/watch", b"/lock/lock", b"/election/campaign", b"/election/observe")

_log = logs.logger("proxy")


class ProxyContext(NamedTuple):
    """The parts of a proxy that all its requests use."""

    director: Director
    upstream: Pool
    health: HealthChecker
    metrics: ProxyMetrics
    name: bytes  # of this proxy, in Via headers


def record_failure(
    context: ProxyContext, method: bytes, endpoint: str, error: ConnectError | ConnectionLost
) -> None:
    """Count a failed attempt, and prefer other endpoints for a while."""
    context.metrics.record_dropped(method, FAILED_SENDING)
    _log.info("failed to direct request to %s: %s", endpoint, error)
    if isinstance(error, ReadTimeout):
        context.health.mark_unresponsive(endpoint)
    elif context.director.mark_failed(endpoint):
        _log.info("marked endpoint %s unavailable", endpoint)


class ForwardedRequest:
    """One request: the `Stream` of its client, and the `ResponseHandler` of its endpoint."""

    __slots__ = (
        "_headers_relayed",
        "_endpoints",
        "_exchange",
        "_has_length",
        "_start_s",
        "_attempts",
        "_pending_response",
        "_context",
        "connection",
    )

    def __init__(self, context: ProxyContext, exchange: Exchange, endpoints: list[str]) -> None:
        """`endpoints`: those to try, at least one."""
        self.connection: Connection | None = None
        self._context = context
        self._exchange = exchange
        self._endpoints = endpoints
        self._attempts = 0
        self._start_s = time.perf_counter()
        self._headers_relayed = False
        self._has_length = False
        self._pending_response: PendingResponse | None = None

    def start(self) -> None:
        """Send the request to the first endpoint."""
        self._exchange.defer_response(self)
        self._try_next_endpoint()

    def _try_next_endpoint(self) -> None:
        exchange, context = self._exchange, self._context
        endpoint = self._endpoints[self._attempts]
        self._attempts += 1
        method = exchange.method
        safe = method in SAFE_METHODS
        retryable = safe and self._attempts < len(self._endpoints)
        self._pending_response = context.health.pending.enter(
            endpoint,
            self._on_timeout,
            retryable=retryable,
            is_write=not (safe or self.is_open_ended),
        )
        headers = build_upstream_headers(
            exchange.fields,
            client=exchange.client[0].encode(),
            proxy_name=context.name,
            is_accepted=exchange.port.guards.accepts_origin,
        )
        framing, body = self._framed_body(safe)
        target = exchange.target
        context.upstream.send(
            endpoint,
            self,
            b"".join(
                (
                    method,
                    b" ",
                    # The proxy treats `#` as an ordinary character. Escape it, because another
                    # server may take it for the end of the URL.
                    target.replace(b"#", b"%23"),
                    b" HTTP/1.1\r\nHost: ",
                    _encoded_host_header(endpoint),
                    b"\r\n",
                    headers,
                    framing,
                    b"\r\n",
                    body,
                )
            ),
            safe=safe,
            head_only=method == b"HEAD",
            open_ended=self.is_open_ended or target.startswith(b"/debug/"),
        )

    def _framed_body(self, safe: bool) -> tuple[bytes, bytes]:
        """Return the headers that delimit the body, and the body."""
        body = self._exchange.body
        return b"Content-Length: %d\r\n" % len(body) if body or not safe else b"", body

    # --- the response -------------------------------------------------------------------

    def on_headers(
        self, status: bytes, headers: bytes, has_length: bool, body: bytes, complete: bool
    ) -> None:
        exchange, context = self._exchange, self._context
        self._clear_pending_response()
        took_s = time.perf_counter() - self._start_s
        context.metrics.record_handled(exchange.method, status[:3], took_s)
        if status.startswith(b"5"):
            # A member with a full disk rejects writes too quickly to be probed otherwise.
            _ = context.health.start_probe(self._endpoints[self._attempts - 1])
        if exchange.cors:
            headers = remove_headers(headers, exchange.cors)
        if headers.find(b"Date: ") < 0:
            headers += exchange.port.date_line
        if has_length:
            exchange.relay_headers(status, headers, True, body)
        else:
            exchange.relay_headers(status, headers, False)
            if body:
                exchange.chunk(body)
        if complete:
            exchange.relay_end(has_length)
            return
        self._headers_relayed = True
        self._has_length = has_length
        # Free the request's body, because a watch may last for days.
        exchange.body = b""
        self._await_body()

    def on_body(self, data: bytes, complete: bool) -> None:
        self._clear_pending_response()
        exchange = self._exchange
        if data and self._has_length:
            exchange.relay_body(data)
        elif data:
            exchange.chunk(data)
        if complete:
            exchange.relay_end(self._has_length)
        else:
            self._await_body()

    def _await_body(self) -> None:
        """Wait for more of the body, or pause reading if the client is not keeping up."""
        connection = self.connection
        assert connection is not None, "data has just arrived on it"
        if self._exchange.paused:
            connection.pause()
        else:
            self._pending_response = self._context.health.pending.enter(
                connection.endpoint, self._on_timeout, retryable=False, has_headers=True
            )

    def on_error(self, error: ConnectError | ConnectionLost) -> None:
        self._clear_pending_response()
        self.connection = None
        exchange = self._exchange
        if self._headers_relayed:
            # A clean end would make the truncated response look complete to the client.
            _log.info(
                "the response to %s was truncated: %s", join_host_port(*exchange.client), error
            )
            exchange.abort_response()
            return
        endpoint = self._endpoints[self._attempts - 1]
        record_failure(self._context, exchange.method, endpoint, error)
        executed = isinstance(error, ConnectionLost) and exchange.method not in SAFE_METHODS
        if not executed and self._attempts < len(self._endpoints):
            self._try_next_endpoint()
            return
        remark = "; the request may have been executed" if executed else ""
        self._context.metrics.record_dropped(exchange.method, FAILED_GETTING)
        text = f"unable to get response from {self._attempts} endpoint(s){remark}"
        _log.info("%s", text)
        exchange.respond_message(502, f"proxy: {text}")

    def _on_timeout(self) -> None:
        """Fail the current attempt, because the member has failed its health probes."""
        was_sent = self.connection is not None
        self._context.upstream.cancel(self)
        reason = "the member is unresponsive"
        self.on_error(ReadTimeout(reason) if was_sent else ConnectError(reason))

    def _clear_pending_response(self) -> None:
        if self._pending_response is not None:
            self._context.health.pending.leave(self._pending_response)
            self._pending_response = None

    # --- the client --------------------------------------------------------------------

    @property
    def is_open_ended(self) -> bool:
        target = self._exchange.target
        if target.startswith(b"/v3"):
            return target.endswith(_WAITING_V3_CALLS)
        return target.find(b"wait=") >= 0

    def resume(self) -> None:
        """Resume reading from the member, now that the client has caught up."""
        if self._headers_relayed and self._pending_response is None and self.connection is not None:
            self.connection.resume()
            self._await_body()

    def shut_down(self) -> None:
        """Do nothing: a stopping proxy gives the response a grace period, then aborts it."""

    def abandon(self) -> None:
        self._clear_pending_response()
        self._context.upstream.cancel(self)
        exchange = self._exchange
        if not exchange.port.draining:
            _log.info("client %s closed request prematurely", join_host_port(*exchange.client))


@lru_cache(HOST_HEADER_CACHE_SIZE)
def _encoded_host_header(endpoint: str) -> bytes:
    return host_header(endpoint).encode()

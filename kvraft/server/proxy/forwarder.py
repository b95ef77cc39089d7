"""Forwards one request: rewrites its headers, tries the endpoints, and relays the response.

A request is retried at the next endpoint only if it cannot be executed twice: when nothing has been
sent, or when it is safe. No request waits at an unresponsive member for longer than a member may
take. A response is relayed as it arrives, and only as fast as the client reads; a truncated one
closes the client's connection. A client that disconnects cancels its request.
"""

from __future__ import annotations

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

MAX_HOSTS: Final = 64  # endpoints whose Host header is kept; a cluster has a few

_OWN: Final = frozenset((b"host", b"content-length", b"expect"))  # the proxy writes these itself
_REPLACED: Final = frozenset((b"Host", b"host", b"Content-Length", b"content-length"))
_PASSED: Final = frozenset(
    spelling
    for name in (b"User-Agent", b"Accept", b"Accept-Encoding", b"Content-Type", b"Authorization")
    for spelling in (name, name.lower())
)


def for_member(
    fields: Fields, *, client: bytes, proxy_name: bytes, is_accepted: Callable[[bytes, bytes], bool]
) -> bytes:
    """Build the headers of a request to a member, except Host and Content-Length.

    `client` is the client's address. `is_accepted` reports whether this proxy accepts an Origin for
    a Host. Such an Origin is left out: the member would compare it with its own name.
    """
    lines = []
    for name, value in fields:
        if name in _PASSED:
            lines.append(b"%b: %b\r\n" % (name, value))
        elif name not in _REPLACED:
            return _unusual_request(fields, client, proxy_name, is_accepted)
    lines.append(b"X-Forwarded-For: %b\r\nVia: 1.1 %b\r\n" % (client, proxy_name))
    return b"".join(lines)


def _unusual_request(
    fields: Fields, client: bytes, proxy_name: bytes, is_accepted: Callable[[bytes, bytes], bool]
) -> bytes:
    dropped = hop_by_hop_names(fields) | _OWN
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


def without(headers: bytes, replaced: bytes) -> bytes:
    """Return the header lines, except those whose names occur in `replaced`."""
    names = {line.partition(b":")[0].lower() for line in replaced.splitlines()}
    lines = headers.splitlines(keepends=True)
    return b"".join(line for line in lines if line.partition(b":")[0].lower() not in names)


def has_passed(fields: Fields, proxy_name: bytes) -> bool:
    """Return whether a Via header shows that this proxy has already forwarded the request."""
    for name, value in fields:
        if (
            len(name) == 3
            and name.lower() == b"via"
            and any(hop.split()[-1:] == [proxy_name] for hop in value.split(b","))
        ):
            return True
    return False


SAFE: Final = frozenset((b"GET", b"HEAD"))  # they change nothing, so they may be repeated

_log = logs.logger("proxy")


class ProxyContext(NamedTuple):
    """The parts of a proxy that all its requests use."""

    director: Director
    upstream: Pool
    checks: HealthChecker
    metrics: ProxyMetrics
    name: bytes  # of this proxy, in Via headers


class ForwardedRequest:
    """One request: the `Stream` of its client, and the `ResponseHandler` of its endpoint."""

    __slots__ = (
        "_begun",
        "_endpoints",
        "_exchange",
        "_has_length",
        "_start_s",
        "_tried",
        "_wait",
        "_parts",
        "connection",
    )

    def __init__(self, parts: ProxyContext, exchange: Exchange, endpoints: list[str]) -> None:
        """`endpoints`: those to try, at least one."""
        self.connection: Connection | None = None
        self._parts = parts
        self._exchange = exchange
        self._endpoints = endpoints
        self._tried = 0
        self._start_s = time.perf_counter()
        self._begun = False
        self._has_length = False
        self._wait: PendingResponse | None = None

    def start(self) -> None:
        """Send the request to the first endpoint."""
        self._exchange.defer_response(self)
        self._try_next_endpoint()

    def _try_next_endpoint(self) -> None:
        exchange, parts = self._exchange, self._parts
        endpoint = self._endpoints[self._tried]
        self._tried += 1
        method = exchange.method
        safe = method in SAFE
        retryable = safe and self._tried < len(self._endpoints)
        self._wait = parts.checks.waits.enter(endpoint, self._on_timeout, retryable=retryable)
        headers = for_member(
            exchange.fields,
            client=exchange.client[0].encode(),
            proxy_name=parts.name,
            is_accepted=exchange.port.guards.accepts_origin,
        )
        body = exchange.body
        length = b"Content-Length: %d\r\n" % len(body) if body or not safe else b""
        target = exchange.target
        parts.upstream.send(
            endpoint,
            self,
            b"".join(
                (
                    method,
                    b" ",
                    target.replace(b"#", b"%23"),  # a plain character, elsewhere the end of a URL
                    b" HTTP/1.1\r\nHost: ",
                    _host(endpoint),
                    b"\r\n",
                    headers,
                    length,
                    b"\r\n",
                    body,
                )
            ),
            safe=safe,
            head_only=method == b"HEAD",
            open_ended=target.find(b"wait=") >= 0 or target.startswith(b"/debug/"),
        )

    # --- the response -------------------------------------------------------------------

    def on_headers(
        self, status: bytes, headers: bytes, has_length: bool, body: bytes, complete: bool
    ) -> None:
        exchange, parts = self._exchange, self._parts
        self._end_wait()
        took_s = time.perf_counter() - self._start_s
        parts.metrics.handled(exchange.method, status[:3], took_s)
        if exchange.cors:
            headers = without(headers, exchange.cors)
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
        self._begun = True
        self._has_length = has_length
        exchange.body = b""  # a watch may last for days
        self._await_more()

    def on_body(self, data: bytes, complete: bool) -> None:
        self._end_wait()
        exchange = self._exchange
        if data and self._has_length:
            exchange.relay_body(data)
        elif data:
            exchange.chunk(data)
        if complete:
            exchange.relay_end(self._has_length)
        else:
            self._await_more()

    def _await_more(self) -> None:
        """Wait for more of the body, or pause reading if the client is not keeping up."""
        connection = self.connection
        assert connection is not None, "it has just said something"
        if self._exchange.paused:
            connection.pause()
        else:
            self._wait = self._parts.checks.waits.enter(
                connection.endpoint, self._on_timeout, retryable=False, begun=True
            )

    def on_error(self, error: ConnectError | ConnectionLost) -> None:
        self._end_wait()
        self.connection = None
        exchange = self._exchange
        if self._begun:
            # A clean end would make the truncated response look complete to the client.
            _log.info("the answer to %s was cut off: %s", join_host_port(*exchange.client), error)
            exchange.abort_response()
            return
        endpoint = self._endpoints[self._tried - 1]
        self._note_failure(endpoint, error)
        executed = isinstance(error, ConnectionLost) and exchange.method not in SAFE
        if not executed and self._tried < len(self._endpoints):
            self._try_next_endpoint()
            return
        remark = "; the request may have been executed" if executed else ""
        self._parts.metrics.dropped(exchange.method, FAILED_GETTING)
        text = f"unable to get response from {self._tried} endpoint(s){remark}"
        _log.info("%s", text)
        exchange.respond_message(502, f"proxy: {text}")

    def _note_failure(self, endpoint: str, error: ConnectError | ConnectionLost) -> None:
        parts = self._parts
        parts.metrics.dropped(self._exchange.method, FAILED_SENDING)
        _log.info("failed to direct request to %s: %s", endpoint, error)
        if isinstance(error, ReadTimeout):
            parts.checks.mark_unresponsive(endpoint)
        elif parts.director.mark_failed(endpoint):
            _log.info("marked endpoint %s unavailable", endpoint)

    def _on_timeout(self) -> None:
        """Fail the current attempt, because the member has failed its health probes."""
        was_sent = self.connection is not None
        self._parts.upstream.cancel(self)
        reason = "the member does not answer"
        self.on_error(ReadTimeout(reason) if was_sent else ConnectError(reason))

    def _end_wait(self) -> None:
        if self._wait is not None:
            self._parts.checks.waits.leave(self._wait)
            self._wait = None

    # --- the client --------------------------------------------------------------------

    @property
    def is_open_ended(self) -> bool:
        return self._exchange.target.find(b"wait=") >= 0

    def resume(self) -> None:
        """Resume reading from the member, now that the client has caught up."""
        if self._begun and self._wait is None and self.connection is not None:
            self.connection.resume()
            self._await_more()

    def shut_down(self) -> None:
        """Do nothing: a stopping proxy gives the response a grace period, then aborts it."""

    def abandon(self) -> None:
        self._end_wait()
        self._parts.upstream.cancel(self)
        exchange = self._exchange
        if not exchange.port.draining:
            _log.info("client %s closed request prematurely", join_host_port(*exchange.client))


@lru_cache(MAX_HOSTS)
def _host(endpoint: str) -> bytes:
    return host_header(endpoint).encode()

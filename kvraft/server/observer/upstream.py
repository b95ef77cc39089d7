"""Forwards the requests of an observer's clients to members, except local reads and watches."""

import asyncio
import math
import re
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from kvraft.lib.http.message import ConnectError, ConnectionLost
from kvraft.lib.program.background import logged_task
from kvraft.server.http.response import V3_PREFIXES
from kvraft.server.proxy.forwarder import SAFE_METHODS, ForwardedRequest, ProxyContext
from kvraft.server.proxy.main import get
from kvraft.server.proxy.reverse import CONFIG_PATH, ReverseProxy
from kvraft.server.webui.modes import CLUSTER_PATH
lazy from kvraft.server.http.exchange import Exchange
lazy from kvraft.server.observer.follower import SourceFollower
lazy from kvraft.server.observer.replica import ObserverState

# The response to a forwarded write is held at most this long for the observer to apply the write.
# A stale source is replaced after just over 3 s, and clients time out after 5 s.
OWN_WRITE_TIMEOUT_S: Final = 3.5
# The timeout above is reduced by the request's age or the copy's staleness, but not below this.
# An observer without a source uses this minimum, which is below etcdctl's timeout of 1 s.
OWN_WRITE_MIN_TIMEOUT_S: Final = 0.5
# If the copy is staler than this, local v2 reads report its staleness in `X-Kvraft-Behind`. A
# healthy observer is usually less stale.
REPORTED_STALENESS_S: Final = 1

_BEHIND_HEADER: Final = b"X-Kvraft-Behind: %d\r\n"
_KEYS_PATH: Final = b"/v2/keys"
_LOCAL_PATHS: Final = frozenset((b"/health", b"/metrics"))
_PROBE_PREFIXES: Final = (b"/livez", b"/readyz")
_find_quorum_param: Final = re.compile(rb"(?:^|&)quorum=(?!false)").search
_find_raft_index: Final = re.compile(rb"X-Raft-Index: (\d+)\r\n").search
_find_etcd_index: Final = re.compile(rb"X-Etcd-Index: (\d+)\r\n").search
_find_commit_index: Final = re.compile(rb'(?m)^"raft\.status": .*?"commit":(\d+)').search


class ObserverUpstream:
    """Implements `api.client_port.Upstream`."""

    def __init__(
        self,
        state: ObserverState,
        follower: SourceFollower,
        context: ProxyContext,
        max_behind_s: int,
        *,
        ui: str,
        enable_v3: bool = False,
    ) -> None:
        """`max_behind_s`: reads are rejected while the copy is staler than this."""
        self._state = state
        self._local_prefixes = _PROBE_PREFIXES + (V3_PREFIXES if enable_v3 else ())
        self._max_behind_s = max_behind_s or math.inf
        self._proxy = ReverseProxy(
            context,
            readonly=False,
            ui=ui,
            request_factory=partial(_ReadYourWritesForwarding, state, follower),
        )

    def forward(self, exchange: Exchange) -> None:
        """Forward a request from the fast path; a read fails instead if the copy is too stale."""
        exchange.path, _, exchange.query = exchange.target.partition(b"?")
        if not self._reject_if_stale(exchange):
            self._proxy.forward(exchange)

    def try_forward(self, exchange: Exchange) -> bool:
        """Forward or reject a request; False if the observer's own routes must serve it."""
        path = exchange.path
        if path in _LOCAL_PATHS or path.startswith(self._local_prefixes):
            return False
        if path == CONFIG_PATH:
            self._proxy.serve(exchange)
        elif not _is_read(exchange):
            self._proxy.forward(exchange)
        else:
            return self._reject_if_stale(exchange)
        return True

    def _reject_if_stale(self, exchange: Exchange) -> bool:
        """Respond with 503 to a read if the copy is too stale. Returns whether it did."""
        if self.is_current() or not _is_read(exchange):
            return False
        exchange.respond_message(503, self.describe_staleness())
        return True

    def describe_staleness(self) -> str:
        """Return the message of the error for a copy that is not current."""
        behind_s = self._state.staleness_s()
        return f"this observer is {behind_s:.0f} s behind the cluster, which exceeds --max-behind"

    def is_current(self) -> bool:
        """Whether the copy is within `--max-behind`."""
        return self._state.staleness_s() <= self._max_behind_s

    def age_header(self) -> bytes:
        """Return the header `X-Kvraft-Behind`; empty while the staleness is negligible."""
        behind_s = self._state.staleness_s()
        return _BEHIND_HEADER % behind_s if behind_s > REPORTED_STALENESS_S else b""


def _is_read(exchange: Exchange) -> bool:
    """Whether the request can be served from the local copy."""
    path = exchange.path
    about_keys = path == _KEYS_PATH or path.startswith(_KEYS_PATH + b"/")
    return about_keys and exchange.method in SAFE_METHODS and not _find_quorum_param(exchange.query)


class _ReadYourWritesForwarding(ForwardedRequest):
    """A forwarded request whose response is held until the observer has applied its index.

    So a client reads its own writes, and its next read is never older than the response.
    """

    _timeout: asyncio.TimerHandle  # while a response is held

    def __init__(
        self,
        state: ObserverState,
        follower: SourceFollower,
        context: ProxyContext,
        exchange: Exchange,
        to: list[str],
    ) -> None:
        super().__init__(context, exchange, to)
        self._state = state
        self._follower = follower
        self._held_response: Callable[[], None] | None = None  # sends the held response
        self._index_query: asyncio.Task[None] | None = None

    def on_headers(
        self, status: bytes, headers: bytes, has_length: bool, body: bytes, complete: bool
    ) -> None:
        if self._exchange.path == CLUSTER_PATH and not self._state.is_healthy():
            # The web UI gets its status from a member, but its keys from this copy.
            headers += _BEHIND_HEADER % self._state.staleness_s()
        response = partial(super().on_headers, status, headers, has_length, body, complete)
        raft_index, key_index = _find_raft_index(headers), _find_etcd_index(headers)
        has_index = raft_index is not None or key_index is not None
        # The response to a change of users or members has no index.
        if not has_index and (status[:1] != b"2" or self._exchange.method in SAFE_METHODS):
            response()
            return
        self._clear_pending_response()
        self._held_response = response
        connection = self.connection
        assert connection is not None, "a response has just arrived on it"
        if complete:
            # The response is complete, so other requests may already be using the connection.
            self.connection = None
        else:
            connection.pause()
        loop = asyncio.get_running_loop()
        self._timeout = loop.call_later(self._timeout_s(), self._release_response)
        if has_index:
            self._state.once_applied(
                int(raft_index[1]) if raft_index else 0,
                self._release_response,
                key_index=int(key_index[1]) if key_index else 0,
            )
        else:
            self._index_query = logged_task(
                self._query_commit_index(connection.endpoint), "commit index query"
            )

    def _timeout_s(self) -> float:
        """Return how long the response may be held.

        The write has succeeded even if it is not applied here, so the client must not time out.
        """
        if not self._follower.search.url:
            return OWN_WRITE_MIN_TIMEOUT_S
        elapsed_s = max(time.perf_counter() - self._start_s, self._state.staleness_s())
        return max(OWN_WRITE_TIMEOUT_S - elapsed_s, OWN_WRITE_MIN_TIMEOUT_S)

    async def _query_commit_index(self, endpoint: str) -> None:
        """Wait for the commit index of the member that responded; if unknown, for the timeout.

        The route needs no credentials, since the change may have invalidated those of the client.
        """
        with suppress(ConnectError, ConnectionLost):
            reply = await get(self._context.upstream, endpoint, "/debug/vars", OWN_WRITE_TIMEOUT_S)
            if (commit := _find_commit_index(reply.body)) and self._held_response is not None:
                self._state.once_applied(int(commit[1]), self._release_response)

    def _release_response(self) -> None:
        response = self._held_response
        if response is not None:
            self._drop_response()
            response()
            if not self._exchange.paused and self.connection is not None:
                self.connection.resume()

    def on_error(self, error: ConnectError | ConnectionLost) -> None:
        self._drop_response()
        super().on_error(error)

    def abandon(self) -> None:
        self._drop_response()
        super().abandon()

    def _drop_response(self) -> None:
        if self._held_response is not None:
            self._held_response = None
            self._timeout.cancel()
            self._state.cancel_once_applied(self._release_response)

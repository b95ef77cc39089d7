"""Hands the requests of an observer's clients to members: all but plain reads and watches."""

from __future__ import annotations

import asyncio
import math
import re
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from kvraft.lib.http.connection import ConnectError, ConnectionLost
from kvraft.server.observer.limits import BEHIND_SHOWN_S, OWN_WRITE_CUT_OFF_S, OWN_WRITE_S
from kvraft.server.proxy.forwarder import SAFE, ForwardedRequest
from kvraft.server.proxy.main import get
from kvraft.server.proxy.reverse import CONFIG_PATH, ReverseProxy

if TYPE_CHECKING:
    from kvraft.server.http.exchange import Exchange
    from kvraft.server.observer.replica import ObservedState
    from kvraft.server.observer.source import SourceFollower
    from kvraft.server.proxy.forwarder import ProxyContext

_KEYS: Final = b"/v2/keys"
_ANSWERED_HERE: Final = frozenset((b"/health", b"/metrics"))
_LINEARIZABLE: Final = re.compile(rb"(?:^|&)quorum=(?!false)").search
_RAFT_INDEX: Final = re.compile(rb"X-Raft-Index: (\d+)\r\n").search
_ETCD_INDEX: Final = re.compile(rb"X-Etcd-Index: (\d+)\r\n").search
_COMMIT_INDEX: Final = re.compile(rb'(?m)^"raft\.status": .*?"commit":(\d+)').search


class ObserverUpstream:
    """Implements `api.service.Upstream`."""

    def __init__(
        self,
        state: ObservedState,
        following: SourceFollower,
        parts: ProxyContext,
        max_behind_s: int,
    ) -> None:
        """`max_behind_s`: reads are rejected while the copy is staler than this."""
        self._following = following
        self._max_behind_s = max_behind_s or math.inf
        self._members = ReverseProxy(
            parts, readonly=False, forwarding=partial(_AwaitedForwarding, state, following)
        )

    def forward(self, exchange: Exchange) -> None:
        exchange.path, _, exchange.query = exchange.target.partition(b"?")
        if not self._refuses(exchange):
            self._members.forward(exchange)

    def takes(self, exchange: Exchange) -> bool:
        path = exchange.path
        if path in _ANSWERED_HERE:
            return False
        if path == CONFIG_PATH:
            self._members.serve(exchange)
        elif not _is_read(exchange):
            self._members.forward(exchange)
        else:
            return self._refuses(exchange)
        return True

    def _refuses(self, exchange: Exchange) -> bool:
        """Answer a read that would be too old."""
        if self.is_current() or not _is_read(exchange):
            return False
        behind_s = self._following.behind_s()
        text = f"this observer is {behind_s:.0f} s behind the cluster, beyond --max-behind"
        exchange.respond_message(503, text)
        return True

    def is_current(self) -> bool:
        return self._following.behind_s() <= self._max_behind_s

    def age_header(self) -> bytes:
        behind_s = self._following.behind_s()
        return b"X-Kvraft-Behind: %d\r\n" % behind_s if behind_s > BEHIND_SHOWN_S else b""


def _is_read(exchange: Exchange) -> bool:
    """Whether a copy of the keys may answer."""
    path = exchange.path
    about_keys = path == _KEYS or path.startswith(_KEYS + b"/")
    return about_keys and exchange.method in SAFE and not _LINEARIZABLE(exchange.query)


class _AwaitedForwarding(ForwardedRequest):
    """A request that a member answers. The answer waits until all that it tells of shows here, so
    that a client sees what it has written, and what it reads next is never older."""

    _patience: asyncio.TimerHandle  # while an answer waits

    def __init__(
        self,
        state: ObservedState,
        following: SourceFollower,
        parts: ProxyContext,
        exchange: Exchange,
        to: list[str],
    ) -> None:
        super().__init__(parts, exchange, to)
        self._state = state
        self._following = following
        self._answer: Callable[[], None] | None = None  # waits until this shows what it tells
        self._asking: asyncio.Task[None] | None = None

    def on_headers(
        self, status: bytes, headers: bytes, sized: bool, body: bytes, complete: bool
    ) -> None:
        answer = partial(super().on_headers, status, headers, sized, body, complete)
        raft_index, key_index = _RAFT_INDEX(headers), _ETCD_INDEX(headers)
        told = raft_index is not None or key_index is not None
        # A change of users or members is answered without an index.
        if not told and (status[:1] != b"2" or self._exchange.method in SAFE):
            answer()
            return
        self._end_wait()
        self._answer = answer
        connection = self.connection
        assert connection is not None, "it has just answered"
        if complete:
            self.connection = None  # others may use it by now
        else:
            connection.pause()
        loop = asyncio.get_running_loop()
        self._patience = loop.call_later(self._patience_s(), self._go_on_with_answer)
        if told:
            self._state.once_applied(
                int(raft_index[1]) if raft_index else 0,
                self._go_on_with_answer,
                key_index=int(key_index[1]) if key_index else 0,
            )
        else:
            self._asking = loop.create_task(self._ask_index(connection.endpoint))

    def _patience_s(self) -> float:
        """How long the response may wait: the write has succeeded even if it is not applied here,
        so the client must not time out."""
        if not self._following.search.url:
            return OWN_WRITE_CUT_OFF_S
        elapsed_s = max(time.perf_counter() - self._start_s, self._following.behind_s())
        return max(OWN_WRITE_S - elapsed_s, OWN_WRITE_CUT_OFF_S)

    async def _ask_index(self, endpoint: str) -> None:
        """Wait for the commit index of the member that responded; if unknown, for the timeout.

        The route needs no credentials, since the change may have invalidated those of the client.
        """
        with suppress(ConnectError, ConnectionLost):
            reply = await get(self._parts.upstream, endpoint, "/debug/vars", OWN_WRITE_S)
            if (commit := _COMMIT_INDEX(reply.body)) and self._answer is not None:
                self._state.once_applied(int(commit[1]), self._go_on_with_answer)

    def _go_on_with_answer(self) -> None:
        answer = self._answer
        if answer is not None:
            self._drop_answer()
            answer()
            if not self._exchange.paused and self.connection is not None:
                self.connection.resume()

    def on_error(self, error: ConnectError | ConnectionLost) -> None:
        self._drop_answer()
        super().on_error(error)

    def abandon(self) -> None:
        self._drop_answer()
        super().abandon()

    def _drop_answer(self) -> None:
        if self._answer is not None:
            self._answer = None
            self._patience.cancel()
            self._state.forget(self._go_on_with_answer)

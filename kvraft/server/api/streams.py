"""Streamed responses: watches, and listings that are too long for one loop iteration.

Each writes only while the client keeps up. Events not yet written stay in the watcher's bounded
queue. If that overflows, its contents are still delivered and the response is ended properly, so
that the client notices (etcd-2.3.8.md, sections 10 and 15).
"""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections import deque
from time import monotonic as now
from typing import TYPE_CHECKING, Final

from kvraft.core.store.limits import WATCH_BURST, WATCH_QUEUE
from kvraft.server.api.limits import LISTING_COST_US, VIEW_SLICE_NODES
from kvraft.server.http.scheduling import BYTES_PER_US

if TYPE_CHECKING:
    from kvraft.core.store.event import Event
    from kvraft.core.store.view import DirectoryView, NameListing
    from kvraft.core.store.watch import Watcher
    from kvraft.server.api.service import Service
    from kvraft.server.http.exchange import Exchange

WAKE_COST_US: Final = 10  # of one write of events, apart from their bytes
SHARED_WRITE_BYTES: Final = 16384  # events of a watch that leave together: a few dozen small ones


class WatchResponse:
    """Delivers the events of one watcher to one client; the watcher's owner."""

    __slots__ = ("_exchange", "_is_deferred", "_service", "_watcher")
    is_open_ended = True

    def __init__(self, exchange: Exchange, service: Service, watcher: Watcher) -> None:
        self._exchange = exchange
        self._service = service  # not its store: that may be replaced by a received snapshot
        self._watcher = watcher
        self._is_deferred = False

    def watch_ready(self, watcher: Watcher) -> None:
        """Schedule delivery: the watcher has new events, or has been dropped."""
        budget = self._exchange.port.budget
        # A client that keeps up must not lose its watch because the member has deferred it.
        if not budget.full or len(watcher.events) + WATCH_BURST >= WATCH_QUEUE:
            self._wake()
        elif not self._is_deferred:
            self._is_deferred = True
            budget.later(self._wake_deferred)

    def _wake_deferred(self) -> None:
        self._is_deferred = False
        self._wake()

    def _wake(self) -> None:
        if self._watcher.owner is self and not self._exchange.paused:
            self._write(SHARED_WRITE_BYTES)

    def resume(self) -> None:
        """Write the queued events one by one, since the client has been slow."""
        self._write(0)

    def _write(self, batch_bytes: int) -> None:
        """Write the queued events in batches, until the client stops reading."""
        exchange = self._exchange
        watcher = self._watcher
        events = watcher.events
        while events:
            bodies = _pop_batch(events, batch_bytes if watcher.stream else 0)
            exchange.port.budget.spend(WAKE_COST_US + sum(map(len, bodies)) // BYTES_PER_US)
            exchange.chunks(bodies)
            if not watcher.stream:
                self._complete()
                return
            if exchange.paused:
                return
        if watcher.overflowed:
            if watcher.stream:
                self._complete()
            else:
                self.shut_down()

    def _complete(self) -> None:
        """End the response; later events are not for this client."""
        self.abandon()
        self._exchange.end_stream()

    def shut_down(self) -> None:
        """Abort, as etcd does: a complete response without an event is not a JSON document."""
        self.abandon()
        self._exchange.abort_response()

    def abandon(self) -> None:
        """Take the watcher off the store's list."""
        self._watcher.owner = None
        self._service.store.unwatch(self._watcher)


def _pop_batch(events: deque[Event], batch_bytes: int) -> list[bytes]:
    """Take the events for one write, since a write costs more than a small event."""
    bodies = [events.popleft().body()]
    size = len(bodies[0])
    while events and size < batch_bytes:
        bodies.append(events.popleft().body())
        size += len(bodies[-1])
    return bodies


class Listing:
    """Writes a frozen view of the tree, one slice per loop iteration."""

    __slots__ = (
        "_chunks",
        "_client_s",
        "_exchange",
        "_loop",
        "_scheduled",
        "_paused_since_s",
        "_view",
    )
    is_open_ended = False

    def __init__(
        self, exchange: Exchange, view: DirectoryView | NameListing, loop: AbstractEventLoop
    ) -> None:
        self._exchange = exchange
        self._view: DirectoryView | NameListing | None = view
        self._loop = loop
        self._chunks = view.json_chunks(VIEW_SLICE_NODES)
        self._scheduled = False
        self._paused_since_s = 0.0  # when the client stopped reading; 0 while it reads
        self._client_s = 0.0  # time spent waiting for the client to read
        view.on_evict = self._abort

    def resume(self) -> None:
        """Continue in the next loop iteration."""
        if self._paused_since_s:
            self._client_s += now() - self._paused_since_s
            self._paused_since_s = 0.0
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._step)

    def shut_down(self) -> None:
        """Keep writing to the end, since a truncated document is useless."""

    def abandon(self) -> None:
        """Release the view."""
        view = self._view
        if view is not None:
            self._view = None
            view.close()

    def _abort(self) -> None:
        self.abandon()
        self._exchange.abort_response()

    def _step(self) -> None:
        self._scheduled = False
        if self._view is None:
            return
        budget = self._exchange.port.budget
        if budget.full:
            self._scheduled = True
            budget.later(self._step, is_bulk=True)
            return
        budget.spend(LISTING_COST_US)
        data = next(self._chunks, None)
        if data is None:
            self.abandon()
            self._exchange.end_stream(self._client_s)
            return
        if data:
            self._exchange.chunk(data)
        if self._exchange.paused:
            self._paused_since_s = now()
        else:
            self.resume()

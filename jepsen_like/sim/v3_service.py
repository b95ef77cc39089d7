"""The v3 API of a simulated member or observer: `kvraft.server.v3` in virtual time.

Reads, the dispatch of events and watch streams pause between their slices, so that commands,
compactions, snapshots and crashes come in between.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, Final
from unittest.mock import patch

from jepsen_like.base import MILLISECOND_NS
from jepsen_like.sim.observer import Observer
from kvraft.core.mvcc import events, index, keyspace, slices, snapshot, store, transaction, watch
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.messages import WatchRequest, WatchResponse
from kvraft.core.mvcc.slices import Steps
from kvraft.core.mvcc.watch import WatchHub, WatchSession
lazy from jepsen_like.sim.cluster import Source
lazy from kvraft.core.replica.reads import Barrier

SMALL_LIMITS: Final = {
    "BATCH": 3, "PAGE_KEYS": 6, "RECLAIM_RECORDS": 40, "SECTION_ROWS": 50,
    "RESPONSE_REVISIONS": 20, "RESPONSE_BYTES": 1000, "READ_REVISIONS": 50, "BLOCK_RECORDS": 16,
}  # fmt: skip
# A larger watch response is sent in fragments, if the client allows that.
MAX_MESSAGE_BYTES: Final = 500
PAUSES_MS: Final = (0,) * 20 + (1,) * 10 + (10, 10, 300)  # between two slices of a job


@contextmanager
def small_limits(slice_units: int) -> Iterator[None]:
    """Make a few keys take many slices, pages and responses."""
    limits = {**SMALL_LIMITS, "SLICE_US": slice_units} if slice_units else {}
    with ExitStack() as stack:
        for module in (events, index, keyspace, slices, snapshot, store, transaction, watch):
            for name in limits.keys() & vars(module).keys():
                stack.enter_context(patch.object(module, name, limits[name]))
        yield


class V3Service:
    """Lives as long as one incarnation of a process that has a v3 store."""

    def __init__(self, source: Source) -> None:
        self.source = source
        self.replica = source.replica
        self.hub = WatchHub(lambda: self.store.keyspace)
        self.dispatching = False
        self._incarnation = source.incarnation
        self._rng = source.world.rng(f"v3 service {source.number} {source.incarnation}")
        self.replica.on_v3_change = self._dispatch
        if isinstance(source, Observer):
            self._reclaim()

    @property
    def store(self) -> store.MvccStore:
        assert self.replica.store.v3 is not None
        return self.replica.store.v3

    def is_running(self) -> bool:
        return self.source.is_running(self._incarnation)

    def after(self, delay_ms: int, action: Callable[[], None]) -> None:
        deliver = partial(self.source.deliver, self._incarnation, action)
        self.source.world.after(delay_ms * MILLISECOND_NS, deliver)

    def run(self, steps: Steps[Any], done: Callable[[Any], None]) -> None:
        """Run the slices of a job, then call `done` with its result or its RpcError."""
        pause_ms = 0
        try:
            while not pause_ms:
                next(steps)
                pause_ms = self._rng.choice(PAUSES_MS)
        except StopIteration as stop:
            result = stop.value
        except RpcError as error:
            result = error
        else:
            self.after(pause_ms, partial(self._resume, steps, done, self.store.keyspace.compacted))
            return
        done(result)

    def _resume(self, steps: Steps[Any], done: Callable[[Any], None], compacted: int) -> None:
        if compacted != self.store.keyspace.compacted:
            self.source.world.faults["v3 compaction within a read"] += 1
        self.run(steps, done)

    def read_barrier(self, done: Barrier) -> None:
        if isinstance(self.source, Observer):
            self.source.state.reads.add(done)
        else:
            self.replica.read_barrier(done)

    def _reclaim(self) -> None:
        self.store.reclaim()
        self.after(self.replica.settings.tick_ms, self._reclaim)

    def _dispatch(self) -> None:
        if self.hub.needs_dispatch() and not self.dispatching:
            self.dispatching = True
            self.after(0, lambda: self.run(self.hub.dispatch(), self._dispatched))

    def _dispatched(self, _: None) -> None:
        self.dispatching = False
        self._dispatch()


class WatchStream:
    """One Watch call; the client takes `read_ms` to read each batch of responses."""

    def __init__(
        self, service: V3Service, receive: Callable[[WatchResponse], None], read_ms: int
    ) -> None:
        self.service = service
        self.is_idle = True
        self._receive = receive
        self._read_ms = read_ms
        self._session = WatchSession(service.hub, self._wake, MAX_MESSAGE_BYTES)
        self._requests: deque[WatchRequest] = deque()
        self._notify = self._closed = False

    def send(self, request: WatchRequest) -> None:
        self._requests.append(request)
        self._wake()

    def notify(self) -> None:
        """The interval of progress notifications has passed."""
        self._notify = True
        self._wake()

    def close(self) -> None:
        self._closed = True
        self._wake()

    def _wake(self) -> None:
        if self.is_idle:
            self.is_idle = False
            self.service.after(0, self._serve)

    def _serve(self) -> None:
        session = self._session
        if self._closed:
            session.close()
            return
        responses = session.handle(self._requests.popleft()) if self._requests else []
        if session.has_work():
            self.service.run(session.next_responses(), lambda more: self._respond(responses + more))
        elif self._notify:
            self._notify = False
            self._respond(responses + session.progress_notifications())
        elif responses or self._requests:
            self._respond(responses)
        else:
            self.is_idle = True

    def _respond(self, responses: list[WatchResponse]) -> None:
        for response in responses:
            if not self._closed:
                self._receive(response)
        self.service.after(self._read_ms if responses else 0, self._serve)

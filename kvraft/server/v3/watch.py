"""The Watch service: connects the hub and the sessions of `core.mvcc.watch` to calls.

Each stream has a task, which handles its requests and sends its events as fast as the client reads.
Most changes are small and find that task idle, so the dispatch sends them itself (`_Sender`).

Invariants: one dispatch runs at a time; a session is used by its task, or by its sender while that
task waits; no event is sent under permissions that have changed without a new check.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from time import perf_counter
from typing import TYPE_CHECKING, Final

from kvraft.core.mvcc import errors
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.intervals import Interval
from kvraft.core.mvcc.messages import READ, Caller, WatchCreateRequest, WatchRequest, WatchResponse
from kvraft.core.mvcc.slices import Meter, Steps, advance, finish
from kvraft.core.mvcc.watch import WatchHub, WatchSession, rejection, watched_interval

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvraft.server.v3.backend import Backend
    from kvraft.server.v3.call import Call, Events, RequestStream

AUTHORIZE_COST_US: Final = 10  # of one watcher
# The limit on watchers follows from the port's limit on calls, and so from the memory limit.
WATCHERS_PER_CALL: Final = 3

# etcd gives these errors as the reason of a rejection, in the format of Go's gRPC library.
_DENIED: Final = f"rpc error: code = PermissionDenied desc = {errors.PERMISSION_DENIED.message}"
_INVALID_TOKEN: Final = f"rpc error: code = Unauthenticated desc = {errors.INVALID_TOKEN.message}"


class _Sender:
    """Sends the new events of an idle stream without resuming its task, which costs more."""

    def __init__(self, call: Call, notification_round: int) -> None:
        self._call = call
        self.notification_round = notification_round  # the last one that the stream has sent
        # The permissions of the stream's watchers were last checked at this auth revision.
        self.auth_revision = call.backend.store.auth.revision
        self.idle_session: WatchSession | None = None  # while the task waits for work
        self.unsent: list[WatchResponse] = []  # the task must send these first

    def is_authorized(self) -> bool:
        """False if users or roles have changed since the watchers were last checked."""
        return self.auth_revision == self._call.backend.store.auth.revision

    def on_work(self) -> None:
        """Do the session's short work, and wake the task if any is left."""
        session = self.idle_session
        if session is not None and self._call.is_waiting() and self.is_authorized():
            while self._send_next(session):
                if not session.has_work():
                    return
        self._call.wake()

    def _send_next(self, session: WatchSession) -> bool:
        """Serve one watcher; False if the task has to take over."""
        call, backend = self._call, self._call.backend
        if backend.port.budget.full or call.is_blocked():
            return False
        if (shared := session.next_shared_response()) is not None:
            responses = [shared]
        elif session.has_short_work():
            began_s = perf_counter()
            responses = finish(session.next_responses())
            backend.charge(began_s)
        else:
            return False
        if len(responses) > 1 or (responses and not call.send_if_small(responses[0])):
            self.unsent = responses
            return False
        return True


class WatchService:
    """The watches of a member or observer, whose owner runs both `*_forever` coroutines."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._hub: WatchHub | None = None  # created for the first watch
        self._sessions: dict[WatchSession, Callable[[], None]] = {}  # with what wakes their tasks
        self._dispatch: Steps[None] | None = None  # that is in progress
        self._changed = asyncio.Event()  # `dispatch_forever` has work
        self._notification_round = 0  # counts the intervals of progress notifications

    def on_change(self) -> None:
        """Begin a dispatch. Call this after applying entries or a snapshot; it does not block."""
        hub = self._hub
        if hub is None or self._dispatch is not None or not hub.needs_dispatch():
            return
        # The first slice runs at once, so that events share a write with the responses.
        if not self._backend.port.budget.full:
            self._dispatch_slice(hub)
        if self._has_work(hub):
            self._changed.set()

    def _has_work(self, hub: WatchHub) -> bool:
        return self._dispatch is not None or hub.needs_dispatch()

    def _dispatch_slice(self, hub: WatchHub) -> None:
        began_s = perf_counter()
        self._dispatch = dispatch = self._dispatch or hub.dispatch()
        if advance(dispatch):
            self._dispatch = None
        self._backend.charge(began_s)

    def counts(self) -> tuple[int, int]:
        """Return the numbers of streams and of watchers, including those of waiting locks."""
        return len(self._sessions), 0 if self._hub is None else self._hub.watcher_count

    async def dispatch_forever(self) -> None:
        """Run the slices that `on_change` has left, and dispatch what has changed meanwhile."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            while self._hub is not None and self._has_work(self._hub):
                if self._backend.port.budget.full:
                    # Do not use `Backend.run`, which could make all watchers wait behind long jobs.
                    await self._backend.wait_for_turn()
                else:
                    self._dispatch_slice(self._hub)

    async def notify_forever(self) -> None:
        """Have each stream send its progress notifications, once per configured interval."""
        while True:
            await asyncio.sleep(self._backend.config.progress_notify_s)
            self._notification_round += 1
            await self.wake_all()

    async def wake_all(self) -> None:
        """Make each stream check its permissions and notifications, one per loop iteration."""
        for wake in list(self._sessions.values()):
            wake()
            await asyncio.sleep(0)

    @contextmanager
    def _session(
        self, wake: Callable[[], None], on_work: Callable[[], None]
    ) -> Iterator[WatchSession]:
        """Open a session. `wake_all` calls `wake`, and the hub calls `on_work`."""
        backend = self._backend
        if self._hub is None:
            self._hub = WatchHub(
                lambda: backend.store.keyspace, WATCHERS_PER_CALL * backend.port.max_calls
            )
        session = WatchSession(self._hub, on_work, backend.max_message_bytes)
        self._sessions[session] = wake
        try:
            yield session
        finally:
            del self._sessions[session]
            session.close()
            self.on_change()

    async def watch(self, requests: RequestStream[WatchRequest], call: Call) -> None:
        """Serve one stream. Requests and events take turns, so that neither starves the other.

        It runs until the call ends, also after the client's last request. Raises RpcError.
        """
        sender = _Sender(call, self._notification_round)
        with self._session(call.wake, sender.on_work) as session:
            try:
                while True:
                    await self._serve_round(requests, call, session, sender)
            finally:
                sender.idle_session = None  # the session refers to the sender

    async def _serve_round(
        self,
        requests: RequestStream[WatchRequest],
        call: Call,
        session: WatchSession,
        sender: _Sender,
    ) -> None:
        """Send the next responses. They are freed on return, so a waiting stream keeps none."""
        backend = self._backend
        if call.is_blocked():
            await call.wait_until_unblocked()
        if backend.port.budget.full:
            await backend.wait_for_turn(call.share)
        request = requests.poll()
        responses: list[Events] = []
        if request is not None:
            responses += await self._handle(call, session, request)
        if session.has_work():
            responses += await backend.run(self._read(call, session), call.share, is_bulk=False)
        elif sender.notification_round != self._notification_round:
            sender.notification_round = self._notification_round
            responses += session.progress_notifications()
        elif request is None and sender.is_authorized():
            sender.idle_session = session
            await call.wait()
            sender.idle_session = None
            responses += sender.unsent
            sender.unsent = []
            await call.wait_until_unblocked()
        while not sender.is_authorized():
            sender.auth_revision = backend.store.auth.revision
            await backend.run(self._reauthorize(session, call.caller), is_bulk=False)
        if responses:
            await call.send_events(responses)

    def _read(self, call: Call, session: WatchSession) -> Steps[list[Events]]:
        """A job queues after its first slice, so a read that may be long collects nothing in it."""
        is_long = not session.has_short_work()
        if is_long and self._backend.would_queue_long_job(call.share, False):
            yield
        responses = yield from session.next_responses()
        if is_long:
            return (yield from call.encode_many_events(responses))
        return [*responses]

    async def _handle(
        self, call: Call, session: WatchSession, request: WatchRequest
    ) -> list[WatchResponse]:
        backend, create = self._backend, request.create_request
        if create is not None and backend.store.auth.is_enabled:
            interval = watched_interval(create)
            if self._denial(call.caller, interval):
                # Catch up before denying, because the permission may have been granted just now.
                await backend.catch_up()
            if reason := self._denial(call.caller, interval):
                return [rejection(backend.store.keyspace.revision, reason)]
        return session.handle(request)

    def _reauthorize(self, session: WatchSession, caller: Caller) -> Steps[None]:
        """End the stream with an RpcError if a watcher is no longer permitted.

        Go's client would close a canceled watcher without an error. This way it creates all
        watchers again, and reports the denied one.
        """
        meter = Meter()
        for watcher in session.watchers():
            if self._denial(caller, watcher.selection.interval):
                raise RpcError(*errors.WATCH_REVOKED)
            if meter.spend(AUTHORIZE_COST_US):
                yield

    def _denial(self, caller: Caller, interval: Interval) -> str:
        """Return why a caller may not watch an interval, or an empty string."""
        try:
            self._backend.store.rights(caller).require_interval(READ, *interval)
        except RpcError as error:
            return _INVALID_TOKEN if error.code == Code.UNAUTHENTICATED else _DENIED
        return ""

    async def wait_for_event(self, request: WatchCreateRequest) -> WatchResponse:
        """Return a watcher's first response that has events, or that cancels it.

        Locks and elections wait with this. It checks no permissions.
        """
        woken = asyncio.Event()
        with self._session(woken.set, woken.set) as session:
            responses = session.handle(WatchRequest(request))
            while not any(response.events or response.canceled for response in responses):
                if session.has_work():
                    responses = await self._backend.run(session.next_responses(), is_bulk=False)
                else:
                    woken.clear()
                    await woken.wait()
        return responses[-1]

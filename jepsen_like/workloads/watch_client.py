"""The recording watch client: it notes every request and every event that it receives.

Each request is one `Watch` of the history, for `check/watches.py`. A watcher resumes after its last
event. If the server has cleared that index (error 401), the watcher reads the key at the same
member and resumes after that read, as the manual advises.

One watcher at each member and observer follows everything. Each of its requests is also a `Session`
with the range of indexes in which it missed nothing, so that an event which one session shows and
another omits is found. On a real etcd streams are replaced by one-shot watches: its streams fall
silent after the first event that lies in the past.
"""

import asyncio
import contextlib
import json
import time
from typing import Any, Final, NamedTuple

from jepsen_like.check.coverage import ReceivedEvent, Session
from jepsen_like.check.explain import previous_of
from jepsen_like.check.history import ANY_INDEX, Delivered, Outcome, Watch
from jepsen_like.cluster.connection import LINE_BYTES, Connection, ConnectionLostError, NotSentError
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import Context

HEAD_TIMEOUT_S: Final = 5.0
SLOW_BUFFER_BYTES: Final = 4096
PAUSES_AFTER: Final = 5  # events of one watch, if it is slow
RETRY_S: Final = (0.1, 0.8)
ABANDONED_S: Final = (2.0, 8.0)
COMPLETE_RETRY_S: Final = 0.05  # quickly, or the server forgets changes that no watcher has seen
POLL_S: Final = 0.1
CLEARED: Final = 401


class WatcherSettings(NamedTuple):
    path: bytes
    recursive: bool = False
    stream: bool = False
    member: int | None = None
    """The only member it connects to; None for any."""
    ahead: int = 0
    """How far in the future each of its watches begins."""
    leaves: float = 0.0
    """The probability of reconnecting after an event, possibly to another member."""
    slow_s: float = 0.0
    """How long the watcher pauses in each watch without reading events."""
    begins_now: bool = False
    """Sends no index, so it misses the changes between its watches on purpose."""
    abandons: bool = False
    """Reads nothing, but keeps its connection for a while."""
    complete: bool = False
    """Reports all changes at its member to the checkers, as sessions; see `watch_new_servers`."""

    def must_follow(self) -> bool:
        """True if such a watcher must eventually receive every event."""
        return not (self.ahead or self.begins_now or self.abandons)


class Watcher:
    """Watches a key or a directory, and resumes after every interruption."""

    def __init__(self, context: Context, settings: WatcherSettings, position: int = 0) -> None:
        self.settings = settings
        self.position = position
        """The index of the last event it received, or after which it begins."""
        self.watches: list[Watch] = []
        self.draining = False
        """Set when the load is over; a slow watcher stops pausing then."""
        self._context = context
        self._rng = context.rng
        self._slow = settings.slow_s > 0
        self._reader = Client(context.cluster, context.recorder, context.rng, context.timeout_s)

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            with contextlib.suppress(NotSentError, ConnectionLostError):
                await self._connect()
            complete = self.settings.complete
            await asyncio.sleep(COMPLETE_RETRY_S if complete else self._rng.uniform(*RETRY_S))

    async def _connect(self) -> None:
        cluster, settings = self._context.cluster, self.settings
        member = cluster.pick_server(self._rng) if settings.member is None else settings.member
        buffer_bytes = SLOW_BUFFER_BYTES if self._slow or settings.abandons else LINE_BYTES
        incarnation = cluster.incarnation(member)
        connection = await Connection.open(cluster.address(member), buffer_bytes=buffer_bytes)
        try:
            if incarnation != cluster.incarnation(member):
                return
            while True:
                watch = self._begin(incarnation)
                reusable = False
                try:
                    reusable = await self._watch(connection, watch)
                except ConnectionLostError:
                    watch.ended = "crash"
                    raise
                finally:
                    watch.ended = watch.ended or "cut"
                if not reusable:
                    break
        finally:
            connection.close()
        if self.watches[-1].refused_cause is not None:
            await self._catch_up(member)

    def _begin(self, incarnation: int) -> Watch:
        history = self._context.recorder.history
        watch = Watch(len(history.watches), incarnation, self.settings.path)
        watch.recursive = self.settings.recursive
        watch.stream = self.settings.stream and self._context.resuming_streams
        if self.settings.complete or (self.position and not self.settings.begins_now):
            watch.first_index = self.position + 1 + self.settings.ahead
        history.watches.append(watch)
        self.watches.append(watch)
        return watch

    async def _watch(self, connection: Connection, watch: Watch) -> bool:
        """Send one watch request; return whether the connection can be reused."""
        status, headers = await connection.begin(_target(watch), HEAD_TIMEOUT_S)
        watch.registered_index = int(headers.get("x-etcd-index", "0"))
        # A client cannot know whether its member has since received a snapshot, whose events also
        # come from the history.
        watch.recalled_index = ANY_INDEX
        watch.first_index = watch.first_index or watch.registered_index + 1
        if status == 200:
            self.position = max(self.position, watch.first_index - 1 - self.settings.ahead)
        if self.settings.abandons:
            await asyncio.sleep(self._rng.uniform(*ABANDONED_S))
            return False
        session = Session(self.settings.member or 0, watch.first_index, watch.path)
        if self.settings.complete:
            self._context.recorder.sessions.append(session)
        async for line in connection.lines(headers):
            if not line:
                continue
            if status != 200:
                return self._rejected(watch, self._parse(line))
            seen = self._record(watch, line)
            if self.settings.complete:
                session.events.append(seen)
            if self._slow:
                if self.draining:
                    self._slow = False
                    return False  # draining the backlog through small buffers would take too long
                if len(watch.events) == PAUSES_AFTER:
                    await self._pause()
            if watch.stream and self._rng.random() < self.settings.leaves:
                return False
        if watch.stream or not watch.events:
            watch.ended = "overflow" if self.settings.slow_s and watch.events else "closed"
            return False
        return self._rng.random() >= self.settings.leaves

    def _record(self, watch: Watch, line: bytes) -> ReceivedEvent:
        """Record an event. Equal lines share one document: values are long, watchers many."""
        shown = self._context.recorder.events
        if line not in shown:
            document = self._parse(line)
            shown[line] = ReceivedEvent(document["node"]["modifiedIndex"], line, document)
        seen = shown[line]
        index, previous = seen.change_index, previous_of(seen.document)
        action = seen.document["action"]
        watch.events.append(Delivered(index, action, seen.key, previous and previous[0]))
        watch.reached_index = index
        self.position = max(self.position, index)
        return seen._replace(at_ns=time.monotonic_ns())

    def _parse(self, line: bytes) -> dict[str, Any]:
        """A truncated line raises ConnectionLostError; in a `complete` watcher, ValueError."""
        try:
            document: dict[str, Any] = json.loads(line)
        except ValueError as error:
            if self.settings.complete:
                raise
            raise ConnectionLostError(repr(error)) from error
        return document

    async def _pause(self) -> None:
        until_s = time.monotonic() + self._rng.uniform(0.7, 1.3) * self.settings.slow_s
        while time.monotonic() < until_s and not self.draining:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)

    def _rejected(self, watch: Watch, document: dict[str, Any]) -> bool:
        watch.ended = "closed"
        if document.get("errorCode") == CLEARED:
            watch.registered_index = document["index"]
            watch.refused_cause = str(document.get("cause", "")).encode()
        return False

    async def _catch_up(self, member: int) -> None:
        """Read the current state, so that the next watch can start after it."""
        if self.settings.complete:  # the changes in between stay unseen at this member
            self.position = self.watches[-1].registered_index
            return
        self._reader.pin_to(member)
        operation = await self._reader.read(self.settings.path)
        self._reader.change_member()
        if operation.outcome in (Outcome.OK, Outcome.REFUSED):
            self.position = max(self.position, operation.index)


def _target(watch: Watch) -> str:
    query = "?wait=true"
    query += "&recursive=true" if watch.recursive else ""
    query += "&stream=true" if watch.stream else ""
    query += f"&waitIndex={watch.first_index}" if watch.first_index else ""
    return f"/v2/keys{watch.path.decode()}{query}"


def watch_new_servers(context: Context) -> list[Watcher]:
    """Create a watcher of everything for each member and observer that has none yet.

    Together they see all changes, acknowledged or not. The caller has to run them.
    """
    recorder = context.recorder
    settings = WatcherSettings(context.root, recursive=True, stream=True, complete=True)
    new = {
        number: Watcher(context, settings._replace(member=number), recorder.highest_index)
        for number in context.cluster.servers()
        if number not in recorder.server_watchers
    }
    recorder.server_watchers |= new
    return list(new.values())


def watched_indexes(context: Context) -> list[int]:
    """The position of the watcher of everything at each present member and observer."""
    watchers = context.recorder.server_watchers
    return [watchers[number].position for number in context.cluster.servers() if number in watchers]


async def wait_for_watchers(context: Context, index: int, deadline: Deadline) -> None:
    """Wait until every server has delivered the event at `index`. Raises Violation."""
    while min(watched_indexes(context)) < index:
        await deadline.wait("a watch does not catch up after all faults ended")

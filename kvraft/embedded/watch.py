"""A watch on a member in this process, the counterpart of the client's watch over HTTP.

A watcher of the store collects events as they are applied. If its queue overflows, it is closed,
and the watch reads the rest from the store's history. If the history has been cleared, the watch
reads the current state and yields a `Resync`. So no event is lost silently.

Invariants: `_seen_index` is the index up to which everything has been yielded; an event is taken
from the watcher only when it is yielded. A watch takes its start index only from a member that has
caught up, because the replay of the log would look like new events.
"""

import asyncio
from typing import Self

from kvraft.client import requests
from kvraft.client.errors import KeyNotFound, NotADirectory
from kvraft.client.model import KeyNode, Resync, WatchEvent
from kvraft.client.resumption import EventFilter
from kvraft.core.store.errors import ErrorKind, StoreError
from kvraft.core.store.path import clean
from kvraft.embedded.errors import NodeStopped, yields_before_retry
from kvraft.embedded.values import decode_text, watch_event
from kvraft.server.api.keys import START_POLL_MS
lazy from kvraft.core.store.watch import Watcher
lazy from kvraft.embedded.keys import DirectKeys
lazy from kvraft.server.api.errors import ErrorCode
lazy from kvraft.server.running_member import RunningMember

INITIAL = "initial"


class NodeWatch:
    """The iterator that `Node.watch` returns; for one task at a time."""

    def __init__(
        self,
        node: DirectKeys,
        key: str,
        *,
        recursive: bool,
        after_index: int | None,
        initial: bool,
    ) -> None:
        if after_index is not None and (after_index < 0 or isinstance(after_index, bool)):
            raise ValueError(f"after_index must be a non-negative integer, not {after_index!r}")
        if initial and after_index is not None:
            raise ValueError("pass either initial or after_index, not both")
        self._node = node
        self._key = requests.clean_key(key)
        self._path = clean(self._key.encode("utf-8", "surrogateescape"))
        self._recursive = bool(recursive)  # the compiled store accepts no other type
        self._filter = EventFilter(self._key, recursive)
        self._seen_index = after_index or 0
        self._has_start_index = after_index is not None
        # While this reason is set, the next item is a `Resync` with the current state.
        self._resync_reason = INITIAL if initial else ""
        self._running_member: RunningMember | None = None
        self._watcher: Watcher | None = None
        self._wakeup: asyncio.Future[None] | None = None
        self._closed = False

    def __repr__(self) -> str:
        return f"<NodeWatch {self._key}{', closed' if self._closed else ''}>"

    @property
    def index(self) -> int:
        """Every change up to this index has been yielded; 0 before the watch has begun."""
        return self._seen_index

    @property
    def problem(self) -> str:
        """Why changes cannot arrive now; empty if they can. See `Watch.problem`."""
        try:
            return "" if self._node.running_member.member.leader() else "the node has no leader"
        except NodeStopped as error:
            return str(error)

    def __aiter__(self) -> Self:
        return self

    @yields_before_retry
    async def __aenter__(self) -> Self:
        try:
            while not self._has_start_index and not self._resync_reason and not self._closed:
                await self._begin()
        except BaseException:
            # `__aexit__` is not called if `__aenter__` raises.
            self._unregister()
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """End the watch; a pending `__anext__` raises StopAsyncIteration."""
        self._closed = True
        self._unregister()
        self._wake()

    @yields_before_retry
    async def __anext__(self) -> WatchEvent | Resync:
        # Raise an error in a forked child, where no event would ever arrive.
        self._node._reject_fork()
        while not self._closed:
            if self._resync_reason:
                return await self._read_state()
            event = self._pending_event()
            if event is not None:
                return event
            if not self._has_start_index:
                await self._begin()
            elif self._watcher is None:
                self._register()
            else:
                await self._wait()
        raise StopAsyncIteration

    # --- callbacks of the node and the store --------------------------------------------

    def watch_ready(self, watcher: Watcher) -> None:
        """Wake the reader: events have arrived, or the watcher was closed."""
        self._wake()

    def on_node_stopped(self) -> None:
        """Wake the reader; events that the stopped node had applied are still yielded."""
        self._node.held_watches.discard(self)
        self._wake()

    def resume(self) -> None:
        """Begin a held watch if the member has caught up, even if no reader is waiting."""
        if self in self._node.held_watches:
            self._node.held_watches.remove(self)
            self._begin_or_hold()
            self._wake()

    def on_error(self, code: ErrorCode, cause: bytes, index: int) -> None:
        """Retry after a rejection by the startup queue, because a watch has no timeout."""
        if self in self._node.held_watches:
            asyncio.get_running_loop().call_later(START_POLL_MS / 1000, self.resume)

    # --- internals ----------------------------------------------------------------------

    async def _begin(self) -> None:
        """Begin the watch, or wait for a reason to try again. Raises NodeStopped."""
        if self not in self._node.held_watches:
            self._begin_or_hold()
        if not self._has_start_index:
            await self._wait()

    def _begin_or_hold(self) -> None:
        """Start at the store's current index, or join the requests that wait for the member."""
        member = self._node.running_member.member
        if member.accepting():
            self._seen_index = member.store.index
            self._has_start_index = True
            self._register()
        else:
            startup = self._node._member_on_this_loop().client_port.startup
            self._node.held_watches.add(self)
            startup.hold(self.resume, self)

    def _register(self) -> None:
        """Register a store watcher for the events after the last one seen. Raises NodeStopped."""
        running = self._node.running_member
        try:
            watcher = running.member.store.watch(
                self._path, self._recursive, True, self._seen_index + 1
            )
        except StoreError as error:
            if error.kind is not ErrorKind.HISTORY_CLEARED:
                raise
            self._resync_reason = decode_text(error.cause)
            return
        watcher.owner = self
        self._running_member, self._watcher = running, watcher
        self._node.watches.add(self)

    def _pending_event(self) -> WatchEvent | None:
        """Return the next event that has already arrived; None if there is none."""
        watcher = self._watcher
        if watcher is None:
            return None
        while watcher.events:
            event = watch_event(watcher.events.popleft())
            if event.index > self._seen_index:
                self._seen_index = event.index
                if self._filter.wants(event.action, event.key):
                    return event
        assert self._running_member is not None
        if not self._member_stopped():
            if watcher.closed:
                # The watcher has missed events. The next watcher looks for them in the history.
                self._unregister()
            return None
        # Everything that the stopped member applied has been seen: no other event matched.
        if not watcher.closed:
            self._seen_index = max(self._seen_index, self._running_member.member.store.index)
        self._unregister()
        return None

    def _member_stopped(self) -> bool:
        """Whether the member that the watcher is registered with has stopped or failed."""
        try:
            return self._node.running_member is not self._running_member
        except NodeStopped:
            return True

    async def _wait(self) -> None:
        self._node._member_on_this_loop()
        if self._wakeup is not None:
            raise RuntimeError("another task is already waiting on this watch")
        self._wakeup = asyncio.get_running_loop().create_future()
        try:
            await self._wakeup
        finally:
            self._wakeup = None

    async def _read_state(self) -> Resync:
        """Read the current state; events continue after its index."""
        tree: KeyNode | None = None
        try:
            result = await self._node.get(self._key, recursive=self._recursive, quorum=True)
            tree, index = result.node, result.etcd_index
        except (KeyNotFound, NotADirectory) as error:
            index = error.index
        reason, self._resync_reason = self._resync_reason, ""
        self._seen_index = index
        self._has_start_index = True
        return Resync(tree, index, reason)

    def _unregister(self) -> None:
        self._node.held_watches.discard(self)
        watcher, running = self._watcher, self._running_member
        if watcher is not None and running is not None:
            watcher.owner = None
            running.member.store.unwatch(watcher)
            self._node.watches.discard(self)
        self._watcher = self._running_member = None

    def _wake(self) -> None:
        if self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(None)

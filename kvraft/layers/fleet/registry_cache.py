"""A live view of the fleet, kept current by one watch per process.

    await cache.wait_for_index(0)            # until the first view exists
    while True:
        seen = cache.changes
        act(cache.fleet())
        await cache.wait_for_change(seen)    # returns at once if it changed meanwhile

While the store is unreachable, the view stays as it was and reports its age. An idle watch looks
like a broken connection, so the store is probed every few seconds.
"""

import asyncio
import math
from typing import Final

from kvraft.client.errors import ClientError, EtcdError
from kvraft.client.model import Resync, WatchEvent
from kvraft.client.operations import KeyOperations, Watching
from kvraft.client.watcher import resync_on_reconnect
from kvraft.layers.fleet import records
from kvraft.layers.fleet.model import Fleet
from kvraft.layers.fleet.registry_view import RegistryView
from kvraft.lib.program.logs import DedupLogger, logger

# The store is probed after this long without an event, to tell an idle watch from a broken one.
IDLE_PROBE_S: Final = 10.0
RETRY_S: Final = 1.0  # while the store is unreachable
# The agent and the engine pause at least this long between passes, so that one pass handles many
# changes. It is also the shortest interval between polls of a stopping unit.
DEBOUNCE_S: Final = 0.05

_log = logger("fleet")


class RegistryCache:
    """An in-memory copy of the registry, which `run` keeps current."""

    def __init__(self, store: KeyOperations, keys: records.KeyLayout) -> None:
        self.changes = 0
        """The number of times the view has changed; 0 until the first view exists."""
        self.replaced_s = -math.inf
        """The loop time at which the view was last emptied, or read from a perhaps older store."""
        self.view = RegistryView(keys)
        """The underlying view, for data that `fleet()` lacks."""
        self._store = store
        self._keys = keys
        self._fleet: Fleet | None = None  # made on demand
        self._watch: Watching | None = None
        self._awaits_resync = False
        self._last_contact_s = -math.inf
        self._reachable: bool | None = None  # None: not known yet
        self._reachability_changed_s = 0.0  # when `_reachable` last changed
        self._skipped_keys = DedupLogger(_log)
        self._updated = asyncio.Event()

    def fleet(self) -> Fleet:
        """Return the latest state of the fleet, as an immutable snapshot."""
        assert self.changes, "the fleet has not been read yet: await reached(0) first"
        if self._fleet is None:
            self._fleet = self.view.fleet()
        return self._fleet

    @property
    def connected(self) -> bool:
        """True if a view exists and the store responded to the last request."""
        return self.changes > 0 and self._reachable is True

    @property
    def index(self) -> int:
        """The store's index up to which the view is complete."""
        return self.view.index

    def age_s(self) -> float:
        """Return the seconds since the store last responded; later changes may be missing."""
        return asyncio.get_running_loop().time() - self._last_contact_s

    def uptime_s(self) -> float:
        """Return the seconds for which the store has been reachable without interruption."""
        return (
            asyncio.get_running_loop().time() - self._reachability_changed_s
            if self._reachable
            else 0.0
        )

    async def wait_for_index(self, index: int) -> None:
        """Wait until the view includes this index; with 0, until a view exists."""
        while not self.changes or self.index < index:
            await self._updated.wait()

    async def wait_for_change(self, seen: int | None = None) -> None:
        """Wait until `changes` exceeds `seen`, by default its current value."""
        if seen is None:
            seen = self.changes
        while self.changes <= seen:
            await self._updated.wait()

    async def catch_up(self) -> None:
        """If the store is back before the watch is, wait until the view has been read again.

        The store may have lost data, so the old view's index proves nothing.
        """
        if not self.connected:
            return
        watch = self._watch
        if watch is not None and getattr(watch, "problem", None):
            if not await self._probe():
                return
            if watch is self._watch:
                self._watch, self._awaits_resync = None, True
                await watch.aclose()
        while self._awaits_resync:
            await self._updated.wait()

    async def run(self) -> None:
        """Keep the view current until cancelled."""
        while True:
            try:
                watch = self._store.watch(self._keys.root, recursive=True, initial=True)
                async with resync_on_reconnect(watch) as changes:
                    self._watch = changes
                    await self._follow(changes)
                # A request is waiting in `catch_up`, so skip the pause.
                if self._watch is not changes:
                    continue
            except ClientError as error:
                if self._reachable is not False:
                    _log.warning("cannot read the fleet from the store (will retry): %s", error)
                self._mark_unreachable()
            self._awaits_resync = True
            await asyncio.sleep(RETRY_S)

    async def _follow(self, changes: Watching) -> None:
        while True:
            try:
                async with asyncio.timeout(IDLE_PROBE_S if self._reachable else RETRY_S):
                    change = await anext(changes)
            except TimeoutError:
                before = self._reachable
                if await self._probe():
                    self._mark_reachable()
                else:
                    self._mark_unreachable()
                if self._reachable is not before:
                    # An idle watch notices an outage late, and backs off ever longer. A new watch
                    # connects at once, and the client logs the outcome.
                    return
            except StopAsyncIteration:
                return
            else:
                self._apply(change)

    async def _probe(self) -> bool:
        """Check whether the store is reachable."""
        try:
            await self._store.get(self._keys.engine_version, quorum=True)
        except EtcdError:
            # A rejection, such as "key not found", also proves that the store is reachable.
            return True
        except ClientError:
            return False
        return True

    def _apply(self, change: WatchEvent | Resync) -> None:
        self._mark_reachable()
        is_replaced = isinstance(change, Resync) or self.view.is_reset(change)
        if is_replaced:
            self.replaced_s, self._awaits_resync = self._last_contact_s, False
        if self.view.apply(change) or is_replaced:
            self.changes += 1
            self._fleet = None
            skipped = self.view.skipped.items()
            self._skipped_keys.update(*(f"skipping {key}: {reason}" for key, reason in skipped))
        self._updated.set()
        self._updated = asyncio.Event()

    def _mark_reachable(self) -> None:
        now_s = self._last_contact_s = asyncio.get_running_loop().time()
        if not self._reachable:
            self._reachable, self._reachability_changed_s = True, now_s

    def _mark_unreachable(self) -> None:
        if self._reachable is not False:
            self._reachable, self._reachability_changed_s = False, asyncio.get_running_loop().time()

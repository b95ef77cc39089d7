"""The fleet as the store has it. One watch keeps it current for a whole process.

    await live.wait_for_index(0)                   # until there is a picture at all
    while True:
        seen = live.changes
        act(live.fleet())
        await live.wait_for_change(seen)            # at once if something came meanwhile

While the store is away the picture stays as it was, and tells its age. A silent store is asked
every few seconds whether it is there: an idle fleet is silent, and so is a broken connection.
"""

from __future__ import annotations

import asyncio
import math
from typing import Final

from kvraft.client.errors import ClientError, EtcdError
from kvraft.client.model import Resync, WatchEvent
from kvraft.client.operations import KeyOperations, Watching
from kvraft.layers.fleet import records
from kvraft.layers.fleet.model import Fleet
from kvraft.layers.fleet.registry_view import RegistryView
from kvraft.lib.program.logs import DedupLogger, logger

IDLE_PROBE_S: Final = 10.0  # of the store, before it is asked whether it is there; by each machine
RETRY_S: Final = 1.0  # while the store is away
SETTLE_S: Final = 0.05  # after a change: when a hundred units come, few passes do for all

_log = logger("fleet")


class LiveFleet:
    """A picture of the fleet, kept current by `run`."""

    def __init__(self, store: KeyOperations, keys: records.Keys) -> None:
        self.changes = 0
        """How often the picture has changed; 0 as long as there is none."""
        self.view = RegistryView(keys)
        """The registry, for what is not in `fleet()`."""
        self._store = store
        self._keys = keys
        self._fleet: Fleet | None = None  # made on demand
        self._last_contact_s = -math.inf
        self._reachable: bool | None = None  # None: not known yet
        self._since_s = 0.0  # when that began
        self._skipped_keys = DedupLogger(_log)
        self._updated = asyncio.Event()

    def fleet(self) -> Fleet:
        """The fleet as it was last seen; what is returned never changes."""
        assert self.changes, "an unknown fleet is no empty one: await reached(0) first"
        if self._fleet is None:
            self._fleet = self.view.fleet()
        return self._fleet

    @property
    def connected(self) -> bool:
        """There is a picture, and the store has answered the last question."""
        return self.changes > 0 and self._reachable is True

    @property
    def index(self) -> int:
        """The store's index up to which the picture is complete."""
        return self.view.index

    def age_s(self) -> float:
        """Seconds since the store was last heard: later changes may be missing here."""
        return asyncio.get_running_loop().time() - self._last_contact_s

    def uptime_s(self) -> float:
        """Seconds for which the store has answered all questions."""
        return asyncio.get_running_loop().time() - self._since_s if self._reachable else 0.0

    async def wait_for_index(self, index: int) -> None:
        """Wait until the picture shows the change with this index; with 0, until there is one."""
        while not self.changes or self.index < index:
            await self._updated.wait()

    async def wait_for_change(self, seen: int | None = None) -> None:
        """Wait until the picture is newer than when `changes` was `seen`; by default than now."""
        if seen is None:
            seen = self.changes
        while self.changes <= seen:
            await self._updated.wait()

    async def run(self) -> None:
        """Keep the picture current, for ever."""
        while True:
            try:
                async with self._store.watch(
                    self._keys.root, recursive=True, initial=True
                ) as changes:
                    await self._follow(changes)
            except ClientError as error:
                if self._reachable is not False:
                    _log.warning("the store refuses to show the fleet (trying again): %s", error)
                self._mark_unreachable()
            await asyncio.sleep(RETRY_S)

    async def _follow(self, changes: Watching) -> None:
        while True:
            try:
                async with asyncio.timeout(IDLE_PROBE_S if self._reachable else RETRY_S):
                    change = await anext(changes)
            except TimeoutError:
                before = self._reachable
                await self._probe()
                if self._reachable is not before:
                    # A quiet watch notices an outage late, and tries again ever more seldom. A new
                    # one asks at once, and the client says in the log how it stands.
                    return
            except StopAsyncIteration:
                return
            else:
                self._apply(change)

    async def _probe(self) -> None:
        """Ask whether the store is there."""
        try:
            await self._store.get(self._keys.engine_version, quorum=True)
        except EtcdError:
            self._mark_reachable()  # a refusal is an answer, too
        except ClientError:
            self._mark_unreachable()
        else:
            self._mark_reachable()

    def _apply(self, change: WatchEvent | Resync) -> None:
        self._mark_reachable()
        if self.view.apply(change) or not self.changes:
            self.changes += 1
            self._fleet = None
            skipped = self.view.skipped.items()
            self._skipped_keys.update(*(f"{key} is skipped: {reason}" for key, reason in skipped))
        self._updated.set()
        self._updated = asyncio.Event()

    def _mark_reachable(self) -> None:
        now_s = self._last_contact_s = asyncio.get_running_loop().time()
        if not self._reachable:
            self._reachable, self._since_s = True, now_s

    def _mark_unreachable(self) -> None:
        if self._reachable is not False:
            self._reachable, self._since_s = False, asyncio.get_running_loop().time()

"""The engine: assigns units to machines while it is the leader.

Every machine has an engine, and one of them holds the lease. On every change of the fleet, and
every few seconds, the leader makes a plan and applies it. Engines of other implementations take
part: they share the lease and `engine/version`, and a lower version yields.

Invariant: a change is sent only while the lease is certainly held, and after the view has shown its
acquisition. A change that still arrives late is harmless: it applies only if the unit's target is
still what the plan assumed.
"""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from typing import Final

from kvraft.client.claim import Claim
from kvraft.client.errors import ClientError, LockLost
from kvraft.client.operations import KeyOperations, rewrite
from kvraft.client.refresher import Clock, boot_time
from kvraft.layers.fleet import records
from kvraft.layers.fleet.model import SHORT_ID_LENGTH, Unit
from kvraft.layers.fleet.registry import MAX_CONCURRENT_WRITES, Registry
from kvraft.layers.fleet.registry_cache import DEBOUNCE_S, RegistryCache
from kvraft.layers.fleet.scheduler import (
    GracePeriod,
    LostMachines,
    Schedule,
    Unschedule,
    orphans,
    plan,
    starting_units,
)
from kvraft.lib.program.logs import logger

# Before a drain moves its next unit, it waits for units that are starting on other machines. The
# wait for each unit is limited to this time, which is systemd's default start timeout.
START_GRACE_S: Final = 90.0
# A unit file that no unit refers to is kept this long, because a client stores the file before it
# creates the unit.
CONTENT_GRACE_S: Final = 5.0
# The TTL of the leader's lease, in reconcile intervals: 4 x 2 s by default. The same time limits
# how long a pass waits for its writes to become visible.
LEASE_INTERVALS: Final = 4
# Planning this many units blocks the event loop for a few milliseconds. A larger fleet is planned
# in a thread.
MAX_UNITS_PLANNED_INLINE: Final = 100

_log = logger("fleet")


@dataclass(slots=True)
class EngineMetrics:
    """Counters since the process started, for `/metrics`."""

    leader_since_s: float = 0.0
    """When this engine became leader, in Unix time; 0 while another one leads."""
    passes: int = 0
    done: Counter[str] = field(default_factory=Counter)  # executed tasks, by kind
    failed: Counter[str] = field(default_factory=Counter)


class Engine:
    """The engine of one machine."""

    def __init__(
        self,
        cache: RegistryCache,
        registry: Registry,
        machine: str,
        store: KeyOperations,
        keys: records.KeyLayout,
        *,
        interval_s: float = 2.0,
        lost: LostMachines | None = None,
        weighted: bool = False,
        uptime_s: Callable[[], float] = lambda: math.inf,
        clock: Clock = boot_time,
    ) -> None:
        self.metrics = EngineMetrics()
        self._cache = cache
        self._registry = registry
        self._store = store
        self._keys = keys
        self._interval_s = interval_s
        self._lost_machines = lost or LostMachines()
        self._start_grace = GracePeriod(START_GRACE_S)
        self._content_grace = GracePeriod(CONTENT_GRACE_S)
        self._weighted = weighted
        self._uptime_s = uptime_s
        self._clock = clock
        self._lease = Claim(
            store,
            keys.lease,
            records.encode_lease(machine),
            ttl=max(1, int(interval_s * LEASE_INTERVALS)),
            outranks=lambda holder: records.decode_lease(holder)[1] < records.ENGINE_VERSION,
            clock=clock,
        )
        self._semaphore = asyncio.Semaphore(MAX_CONCURRENT_WRITES)
        # `_homes` maps each unit that still runs, but is missing from the registry, to its machine.
        # If the unit is resubmitted, the plan prefers that machine.
        self._homes: Mapping[str, str] = {}
        self._logged_absent: Set[str] = frozenset()  # absent machines that were logged
        self._logged_errors: dict[str, type[ClientError]] = {}

    @property
    def is_leader(self) -> bool:
        return self._lease.held

    async def run(self) -> None:
        """Campaign and lead until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch_machines())
            group.create_task(self._lead_when_possible())

    async def _watch_machines(self) -> None:
        """Track unresponsive machines and orphans, also as a follower."""
        await self._cache.wait_for_index(0)
        while True:
            self._silent_machines()
            self._homes = orphans(self._cache.fleet(), self._homes)
            await asyncio.sleep(self._interval_s)

    def _silent_machines(self) -> frozenset[str]:
        cache = self._cache
        uptime_s = min(cache.uptime_s(), self._uptime_s())
        history_s = asyncio.get_running_loop().time() - cache.replaced_s
        return self._lost_machines.update(
            cache.fleet(), cache.view.departed, self._clock(), uptime_s, history_s
        )

    # --- leading --------------------------------------------------------------------------------

    async def _lead_when_possible(self) -> None:
        while True:
            try:
                if await self._is_newest_version():
                    async with self._lease:
                        _log.info("this engine is the leader")
                        self.metrics.leader_since_s = time.time()
                        await self._lead()
            except LockLost as error:
                _log.warning("this engine lost leadership: %s", error)
            except ClientError as error:
                self._warn_once("cannot acquire engine leadership", error)
            finally:
                self.metrics.leader_since_s = 0.0
            await asyncio.sleep(self._interval_s)

    async def _is_newest_version(self) -> bool:
        """True if no engine in the fleet is newer. Publishes this version if all are older."""
        newest = 0

        def raise_version(version: str | None) -> str | None:
            nonlocal newest
            newest = int(version) if version and version.isdecimal() else 0
            return str(records.ENGINE_VERSION) if newest < records.ENGINE_VERSION else None

        await rewrite(self._store, self._keys.engine_version, raise_version)
        return newest <= records.ENGINE_VERSION

    async def _lead(self) -> None:
        """Keep every unit on a machine that can run it, until interrupted."""
        # The previous leader may have written until we acquired the lease.
        await self._cache.wait_for_index(self._lease.fencing_index)
        while True:
            await self._assign_registry_id()
            seen, began_s = self._cache.changes, self._clock()
            tasks = await self._make_plan()
            planned_s = self._clock() - began_s
            index = await self._execute(tasks)
            await self._remove_unused_contents()
            self.metrics.passes += 1
            # Wait until our own writes are visible, or the next plan repeats them.
            await _wait_at_most(
                self._interval_s * LEASE_INTERVALS, self._cache.wait_for_index(index)
            )
            await _wait_at_most(self._interval_s, self._cache.wait_for_change(seen))
            # Planning thousands of units is slow: leave time for other work.
            await asyncio.sleep(DEBOUNCE_S + 4 * planned_s)

    async def _assign_registry_id(self) -> None:
        """Give the registry a new ID if it needs one; see `trusted_registry`."""
        fleet, view = self._cache.fleet(), self._cache.view
        # A `replaces` key that names the current ID would also stop the orphans of the next loss.
        if fleet.registry not in ("", fleet.replaces) and not view.was_reset:
            return
        try:
            index = await self._registry.assign_id(view.origin)
        except ClientError as error:
            self._warn_once("cannot assign an ID to the registry", error)
        else:
            await _wait_at_most(self._interval_s, self._cache.wait_for_index(index))

    async def _make_plan(self) -> list[Schedule | Unschedule]:
        fleet, absent = self._cache.fleet(), self._silent_machines()
        log_lines = self._lost_machines.log_lines(fleet, self._clock())
        for machine in log_lines.keys() - self._logged_absent:
            _log.warning("%s", log_lines[machine])
        self._logged_absent = log_lines.keys()
        timed_out = self._start_grace.exceeded(starting_units(fleet), self._clock())
        planning = partial(
            plan,
            fleet,
            absent=absent,
            timed_out=timed_out,
            homes=self._homes,
            weighted=self._weighted,
        )
        self._homes = orphans(fleet, self._homes)
        if len(fleet.units) <= MAX_UNITS_PLANNED_INLINE:
            return planning()
        # Inline, it would keep the loop from refreshing the lease.
        return await asyncio.to_thread(planning)

    async def _remove_unused_contents(self) -> None:
        """Remove the contents of destroyed units, which may contain passwords."""
        found = self._content_grace.exceeded(self._cache.view.unused_contents(), self._clock())
        await asyncio.gather(*(self._remove_content(*each) for each in sorted(found)))

    async def _remove_content(self, file_hash: str, version: int) -> None:
        async with self._semaphore:
            try:
                if self._lease.held:
                    await self._registry.remove_content(file_hash, version)
            except ClientError as error:
                self._warn_once(f"cannot remove the unused unit file {file_hash}", error)

    # --- tasks ----------------------------------------------------------------------------------

    async def _execute(self, tasks: Sequence[Schedule | Unschedule]) -> int:
        """Execute the tasks, each unit independently; return the index of the last change."""
        units = [list(group) for _, group in groupby(tasks, key=lambda task: task.unit)]
        known = self._cache.fleet().units if units else {}
        moves = (self._move_unit(each, known.get(each[0].unit)) for each in units)
        return max(await asyncio.gather(*moves), default=0)

    async def _move_unit(self, tasks: Sequence[Schedule | Unschedule], unit: Unit | None) -> int:
        """Unschedule one unit, schedule it, or both."""
        index = 0
        async with self._semaphore:
            for task in tasks:
                if not self._lease.held:
                    break
                is_schedule = isinstance(task, Schedule)
                kind = "schedule" if is_schedule else "unschedule"
                change = self._registry.schedule if is_schedule else self._registry.unschedule
                try:
                    if unit is not None and unit.once and not is_schedule:
                        await self._registry.end_launch(unit.name, unit.once)
                    index = await change(task.unit, task.machine)
                except ClientError as error:
                    self.metrics.failed[kind] += 1
                    self._warn_once(f"cannot {kind} {task.unit}", error)
                    break
                self.metrics.done[kind] += 1
                self._logged_errors.pop(f"cannot {kind} {task.unit}", None)
                verb = "scheduled to" if is_schedule else "unscheduled from"
                _log.info(
                    "%s %s %s: %s", task.unit, verb, task.machine[:SHORT_ID_LENGTH], task.reason
                )
        return index

    def _warn_once(self, what: str, error: ClientError) -> None:
        """Log an error once, for as long as the operation fails in the same way."""
        if self._logged_errors.get(what) is not type(error):
            self._logged_errors[what] = type(error)
            _log.warning("%s: %s", what, error)


async def _wait_at_most(limit_s: float, event: Awaitable[None]) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            await event

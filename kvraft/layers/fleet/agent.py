"""Reconciles the units of one machine with the registry, in repeated passes.

Each pass executes the next steps (see `reconciler`) for many units concurrently; a slow or failing
unit blocks no other. While the machine is missing from the fleet view, the agent does nothing and
its units keep running: the registry is unreachable, or has not seen the machine return yet.

Invariant: a unit has stopped on its old machine before it starts on the next one. Until the last
process of a unit has exited, `states/<unit>/<machine>` exists. An agent starts a unit only after
the view has shown that key for its own machine and for no other.

Must not know how units are run, or how the view is maintained.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence, Set
from typing import Final, NamedTuple

from kvraft.client.refresher import Clock, boot_time
from kvraft.layers.fleet import reconciler
from kvraft.layers.fleet.backend import BackendError, RunState, UnitBackend
from kvraft.layers.fleet.bound_units import BoundUnits
from kvraft.layers.fleet.constraints import local_units, reachable
from kvraft.layers.fleet.handover import Handover, HandoverFile, infer
from kvraft.layers.fleet.model import NO_INVENTORY, DesiredState, Fleet, Inventory, Unit
from kvraft.layers.fleet.reconciler import NOT_YET_REPORTED, Action, Task, start_blocker
from kvraft.layers.fleet.registry_cache import DEBOUNCE_S, RegistryCache
from kvraft.layers.fleet.trusted_registry import TrustedRegistry
from kvraft.lib.program.logs import logger

# The interval between periodic passes, as in fleet. It is also the minimum time between scans of
# the backend, and before a failed task is retried.
RECONCILE_INTERVAL_S: Final = 5.0
# Units that are loaded together should start together, in dependency order. For up to this long
# after a load, no unit starts while another is waiting for its state to appear in the registry.
LOAD_BATCH_S: Final = 1.0
# How long to wait for running tasks. After that, a pass leaves them running in the background, and
# `close` cancels them.
TASK_WAIT_S: Final = 2.0
# At most this many backend calls to load, start, stop or unload a unit run at once. More would
# mostly wait for the disk.
MAX_CONCURRENT_TASKS: Final = 16
# A unit that is neither stopped nor stopping this long after a stop is assumed to have been started
# again. A stop normally takes effect in milliseconds.
STOP_EFFECT_TIMEOUT_S: Final = 5.0
# The longest interval between polls of a unit that stops slowly.
STOP_POLL_INTERVAL_S: Final = 1.0
# How long a shutdown waits for units to stop. This must stay below fleetd's own TimeoutStopSec=,
# which is 100 s in the packaged unit and 90 s by default.
LEAVE_TIMEOUT_S: Final = 80.0

_FILE_ACTIONS: Final = frozenset((Action.UNLOAD, Action.LOAD))
_STOPPING_ACTIONS: Final = frozenset((Action.UNLOAD, Action.STOP))
_LOG_VERBS: Final = {
    Action.UNLOAD: "unloading",
    Action.LOAD: "loaded",
    Action.STOP: "stopping",
    Action.START: "started",
}

_log = logger("fleet")


class _Failure(NamedTuple):
    """A failed task, and the time of its retry."""

    task: Task
    text: str
    retry_s: float


class Agent:
    """Loads, starts, stops and unloads the units of one machine."""

    def __init__(
        self,
        machine: str,
        backend: UnitBackend,
        *,
        handover: HandoverFile | None = None,
        is_acknowledged: Callable[[str], bool] = lambda name: False,
        trusted_registry: TrustedRegistry | None = None,
        clock: Clock = boot_time,
    ) -> None:
        self._handover = handover or HandoverFile()
        self.loaded: dict[str, str] = {}
        """The content hash of each unit that is loaded on this machine."""
        self.launched = set((self._handover.saved or Handover()).launched)
        """The loaded units that were started, whatever their state is now."""
        self.assigned: dict[str, Unit] = {}
        """The units that the registry last assigned to this machine."""
        self.removed_units: set[str] = set()
        """Units that have stopped and were unloaded; the reporter clears the set."""
        self.blocked_units: dict[str, str] = {}
        """Units that cannot start yet, with the reason."""
        self.has_scanned = False
        """True once `loaded` reflects the backend."""
        self.step_done = asyncio.Event()
        """Set after each step; the reporter clears it."""
        self._machine = machine
        self._is_acknowledged = is_acknowledged  # see `handover.infer`
        self._starting: dict[str, float] = {}  # see `Handover.starting`
        self._trusted_registry = trusted_registry or TrustedRegistry()
        self._trusted_registry.protected = (self._handover.saved or Handover()).protected
        # The agent leaves these units alone, because their records in the registry are lost or
        # corrupt.
        self._orphans: Set[str] = frozenset()
        self._earlier_jobs: Set[tuple[str, int]] = frozenset()  # name and `Unit.once`
        self._clock = clock
        self._backend = backend
        self._scan_due_s = 0.0
        self._last_load_s = -math.inf  # when the last unit was loaded
        self._running_tasks: dict[str, asyncio.Task[None]] = {}
        self._failures: dict[str, _Failure] = {}
        self._bound_units = BoundUnits(backend)
        self._semaphore = asyncio.Semaphore(MAX_CONCURRENT_TASKS)

    @property
    def failures(self) -> Mapping[str, str]:
        """Units whose last step failed, with the reason."""
        return {name: failure.text for name, failure in self._failures.items()}

    @property
    def next_inventory(self) -> Inventory | None:
        """The inventory that the reporter must write, if any."""
        return self._trusted_registry.next_inventory

    async def run(self, cache: RegistryCache) -> None:
        """Reconcile in a loop until cancelled."""
        await cache.wait_for_index(0)
        while True:
            seen = cache.changes
            await self.reconcile(cache.fleet(), cache.view.inventory(self._machine))
            changed = asyncio.create_task(cache.wait_for_change(seen))
            try:
                await asyncio.wait(
                    (changed, *self._running_tasks.values()),
                    timeout=RECONCILE_INTERVAL_S,
                    return_when=asyncio.FIRST_COMPLETED,
                )
            finally:
                changed.cancel()
            await asyncio.sleep(DEBOUNCE_S)

    async def reconcile(self, fleet: Fleet, inventory: Inventory = NO_INVENTORY) -> None:
        """Execute every step that is possible now."""
        if self._machine not in fleet.machines:
            return
        try:
            await self._scan_backend(fleet, inventory)
            self.assigned = {unit.name: unit for unit in local_units(fleet, self._machine)}
            lost = self._trusted_registry.orphans(fleet, self.loaded, inventory)
            self._orphans = lost | fleet.unreadable
            self._save_handover()
            if self.next_inventory is not None:
                self.step_done.set()
            while tasks := self._due_tasks(fleet):
                await self._execute(tasks)
        except (BackendError, OSError) as error:
            _log.error("cannot reconcile units (will retry): %s", error)

    async def observe(self, states: Mapping[str, RunState], queried_s: float) -> None:
        """Record the units' states; `queried_s` is the time just before they were queried."""
        started = self.launched - self._running_tasks.keys()
        units = [self.assigned[name] for name in sorted(started & self.assigned.keys())]
        await self._bound_units.observe(states, units, queried_s, self.assigned)
        self._save_handover()

    async def leave(self) -> bool:
        """Stop and unload all units; return whether all have stopped within the timeout."""
        await self.close()
        try:
            self.loaded |= await self._backend.units()
            self.has_scanned = True
        except (BackendError, OSError) as error:
            _log.error("cannot stop all units before exiting: %s", error)
            return False
        tasks = [
            Task(Action.UNLOAD, name, "the agent is shutting down") for name in sorted(self.loaded)
        ]
        await self._run_tasks(tasks)
        deadline_s = asyncio.get_running_loop().time() + LEAVE_TIMEOUT_S
        while (
            self._running_tasks and (left_s := deadline_s - asyncio.get_running_loop().time()) > 0
        ):
            await asyncio.wait(self._running_tasks.values(), timeout=left_s)
        if self.loaded:
            _log.error("exiting while units are still stopping: %s", ", ".join(sorted(self.loaded)))
        await self.close()
        return not self.loaded

    async def close(self) -> None:
        """Finish the running tasks and start no others; units keep running."""
        if self._running_tasks:
            await asyncio.wait(self._running_tasks.values(), timeout=TASK_WAIT_S)
        if running := list(self._running_tasks.values()):
            for future in running:
                future.cancel()
            await asyncio.wait(running)
            self._running_tasks.clear()

    async def _scan_backend(self, fleet: Fleet, inventory: Inventory) -> None:
        """Refresh `loaded`; the first call also adopts the units of a previous agent."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self._scan_due_s:
            return
        # Only this machine's units are named, because another fleet may use the same systemd.
        if not self.has_scanned and await self._backend.adopt(
            sorted(self._reported_units(fleet) | inventory.placed)
        ):
            # What was saved in this directory predates the daemon that loaded those units.
            self._handover.remove()
        # For units with a running task, `loaded` is more up to date than the backend's list.
        busy = frozenset(self._running_tasks)
        found = dict(await self._backend.units())
        if not self.has_scanned:
            found |= await self._adopt_units(fleet, found)
        known = {name: self.loaded[name] for name in busy & self.loaded.keys()}
        self.loaded = {name: found[name] for name in found.keys() - busy} | known
        self.launched &= self.loaded.keys()
        self.has_scanned = True
        self._save_handover()
        self._scan_due_s = now_s + RECONCILE_INTERVAL_S

    async def _adopt_units(self, fleet: Fleet, found: Mapping[str, str]) -> dict[str, str]:
        """Adopt the units that a previous agent started; return those that it was stopping."""
        # The machine may have rebooted since these jobs ran, so only the registry knows of them.
        here = local_units(fleet, self._machine)
        self._earlier_jobs = {(unit.name, unit.once) for unit in here if unit.is_spent}
        reported = self._reported_units(fleet)
        needed = (fleet.units[name].bound_to() for name in found if name in fleet.units)
        states = await self._backend.states(reported.union(found, *needed))
        handover = self._handover.saved or infer(
            fleet, self._machine, found, states, self._is_acknowledged
        )
        # A launched unit that has not run since boot must start again.
        started_s = {**handover.starting, **dict.fromkeys(handover.launched, 0.0)}
        self.launched = {
            name
            for name in sorted(found.keys() & started_s.keys())
            if not states[name].at_rest or await self._has_run_since(name, started_s[name])
        }
        self._bound_units.stopped_by = dict(handover.stopped_by)
        if found:
            _log.info("found units from a previous run: %s", ", ".join(sorted(found)))
        return {name: "" for name in reported - found.keys() if not states[name].at_rest}

    def _reported_units(self, fleet: Fleet) -> set[str]:
        return {unit for unit, machine in fleet.states if machine == self._machine}

    async def _has_run_since(self, name: str, moment_s: float) -> bool:
        return await self._backend.unchanged_for_s(name) < self._clock() - moment_s

    def _save_handover(self) -> None:
        stopped_by = self._bound_units.stopped_by
        launched = frozenset(self.launched)
        self._handover.save(
            Handover(
                launched,
                dict(self._starting),
                {name: stopped_by[name] for name in launched & stopped_by.keys()},
                self._trusted_registry.protected,
            )
        )

    # --- tasks ----------------------------------------------------------------------------------

    def _due_tasks(self, fleet: Fleet) -> list[Task]:
        """Return the steps that can run now, except those that have just failed."""
        tasks = reconciler.next_tasks(self.assigned.values(), self.loaded, self.launched)
        tasks += self._restart_tasks({task.name for task in tasks})
        now_s = asyncio.get_running_loop().time()
        self._failures = {
            task.name: failure
            for task in tasks
            if (failure := self._failures.get(task.name)) is not None and failure.task == task
        }
        self._find_blocked_units(fleet, tasks)
        deferred = {name for name, failure in self._failures.items() if now_s < failure.retry_s}
        deferred |= self._running_tasks.keys() | self.blocked_units.keys() | self._orphans
        return [task for task in tasks if task.name not in deferred]

    def _restart_tasks(self, changing: Set[str]) -> list[Task]:
        """Return starts for units that stopped with another unit, which now runs again."""
        steady = (self.launched & self.assigned.keys()) - self._running_tasks.keys() - changing
        return [
            Task(Action.START, name, f"it stopped with {min(others)}, which is running again")
            for name, others in self._bound_units.restartable().items()
            if name in steady
            and others & self.loaded.keys() <= steady
            and self.assigned[name].desired is DesiredState.LAUNCHED
            and not self.assigned[name].is_spent
        ]

    def _find_blocked_units(self, fleet: Fleet, tasks: Iterable[Task]) -> None:
        """Find the units that must not start yet, and log those that wait for others."""
        leaving = self.loaded.keys() - self.assigned.keys()
        units = [self.assigned[task.name] for task in tasks if task.action is Action.START]
        found = {unit.name: start_blocker(fleet, self._machine, unit, leaving) for unit in units}
        if NOT_YET_REPORTED in found.values() and self._is_loading_batch():
            found = {name: reason or NOT_YET_REPORTED for name, reason in found.items()}
        for unit in units:
            # The backend also starts what a unit needs.
            needed = reachable(unit.name, self._started_with)
            blocked = next((name for name in sorted(needed) if found.get(name)), "")
            if blocked and not found[unit.name]:
                found[unit.name] = f"{blocked} cannot start yet"
        for name, reason in found.items():
            if reason not in ("", NOT_YET_REPORTED) and self.blocked_units.get(name) != reason:
                _log.info("%s is waiting to start: %s", name, reason)
        self.blocked_units = {name: reason for name, reason in found.items() if reason}

    def _started_with(self, name: str) -> Iterable[str]:
        unit = self.assigned.get(name)
        return () if unit is None else unit.started_units()

    def _is_loading_batch(self) -> bool:
        """True if units were just loaded; they are then started together, in dependency order."""
        return asyncio.get_running_loop().time() < self._last_load_s + LOAD_BATCH_S

    async def _execute(self, tasks: list[Task]) -> None:
        """Load and unload first: interdependent units must all be loaded before one starts."""
        file_tasks = [task for task in tasks if task.action in _FILE_ACTIONS]
        if file_tasks:
            await self._run_tasks(file_tasks)
            # A rejected load changes nothing, and its retries must not reload systemd each time.
            changed = self.loaded.keys() | self._running_tasks.keys()
            if any(task.action is Action.UNLOAD or task.name in changed for task in file_tasks):
                await self._backend.reload()
        await self._run_tasks([task for task in tasks if task.action not in _FILE_ACTIONS])

    async def _run_tasks(self, tasks: Sequence[Task]) -> None:
        """Do tasks at the same time; slow ones continue in the background."""
        for task in tasks:
            self._running_tasks[task.name] = asyncio.create_task(
                self._run_task(task), name=f"fleet {task.name}"
            )
        if running := [self._running_tasks[task.name] for task in tasks]:
            await asyncio.wait(running, timeout=TASK_WAIT_S)

    async def _run_task(self, task: Task) -> None:
        """Run one step. A stopped unit stays busy until it has exited; other units do not wait."""
        if await self._attempt(self._perform_action, task) and task.action in _STOPPING_ACTIONS:
            self._running_tasks[task.name] = asyncio.create_task(
                self._finish_stop(task), name="fleet ending"
            )
        else:
            del self._running_tasks[task.name]

    async def _finish_stop(self, task: Task) -> None:
        await self._attempt(self._wait_for_exit, task)
        del self._running_tasks[task.name]

    async def _attempt(self, step: Callable[[Task], Awaitable[None]], task: Task) -> bool:
        try:
            await step(task)
        except BackendError as error:
            self._record_failure(task, str(error))
        except Exception as error:  # must not affect the other units
            self._record_failure(task, repr(error), error)
        else:
            self.step_done.set()
            return True
        finally:
            self._save_handover()
        return False

    async def _perform_action(self, task: Task) -> None:
        name, unit = task.name, self.assigned.get(task.name)
        if task.action is Action.START and unit and (name, unit.once) in self._earlier_jobs:
            self.launched.add(name)
            _log.info("not starting %s: it is a job of an earlier `fleetctl run`", name)
            return
        if task.action in _STOPPING_ACTIONS:
            await self._bound_units.before_stop(name, self.assigned, self.launched)
            self._save_handover()
        elif name in self.launched:
            # This restarts a unit that was stopped along with another. Let that stop finish first.
            await self._wait_for_exit(task)
        async with self._semaphore:
            if task.action is Action.START:
                await self._start(name)
            elif task.action is Action.STOP:
                await self._backend.stop(name)
                self.launched.discard(name)
            elif task.file is not None:
                await self._backend.load(name, task.file)
                self.loaded[name] = task.file.hash
                self._last_load_s = asyncio.get_running_loop().time()
            else:
                await self._backend.unload(name)
                self.launched.discard(name)
        _log.info("%s %s: %s", _LOG_VERBS[task.action], name, task.reason)

    async def _start(self, name: str) -> None:
        self._starting[name] = self._clock()
        self._save_handover()
        try:
            await self._backend.start(name)
        except Exception:
            # A cancellation is not caught here, because the unit may still start. The unit then
            # stays in `_starting`, so that the next daemon checks whether it ran.
            del self._starting[name]
            raise
        del self._starting[name]
        self._bound_units.forget(name)
        if name in self.launched and name in self.assigned:
            self._bound_units.note_restart(self.assigned[name])
        self.launched.add(name)

    async def _wait_for_exit(self, task: Task) -> None:
        """Wait until a stopped unit has exited. Until then it counts as loaded here."""
        name = task.name
        clock = asyncio.get_running_loop().time
        began_s = clock()
        while not (state := (await self._backend.states((name,)))[name]).at_rest:
            waited_s = clock() - began_s
            if state.active != "deactivating" and waited_s > STOP_EFFECT_TIMEOUT_S:
                if task.action is Action.UNLOAD:
                    raise BackendError("it was started again")
                # The unit was probably started again by a unit that needs it, so stop waiting.
                return
            await asyncio.sleep(min(STOP_POLL_INTERVAL_S, DEBOUNCE_S + waited_s / 4))
        if task.action is Action.UNLOAD:
            self.removed_units.add(name)
            self.loaded.pop(name, None)

    def _record_failure(self, task: Task, text: str, error: Exception | None = None) -> None:
        """Record a failure; a repeated failure is logged once."""
        before = self._failures.get(task.name)
        if before is None or before.text != text:
            _log.error("cannot %s %s: %s", task.action, task.name, text, exc_info=error)
        retry_s = asyncio.get_running_loop().time() + RECONCILE_INTERVAL_S
        self._failures[task.name] = _Failure(task, text, retry_s)

"""Reconciles the units of one machine with the registry, in repeated passes.

Each pass executes the next steps (see `reconciler`) for many units concurrently; a slow or failing
unit blocks no other. While the machine is missing from the fleet view, the agent does nothing and
its units keep running: the registry is unreachable, or has not seen the machine return yet.

Invariant: a unit has stopped on its old machine before it starts on the next one. Until the last
process of a unit has exited, `states/<unit>/<machine>` exists. An agent starts a unit only after
the view has shown that key for its own machine and for no other.

Must not know how units are run, or how the view is maintained.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from typing import Final, NamedTuple

from kvraft.client.refresher import Clock, boot_time
from kvraft.layers.fleet import reconciler
from kvraft.layers.fleet.backend import BackendError, RunState, UnitBackend
from kvraft.layers.fleet.bound_units import BoundUnits
from kvraft.layers.fleet.constraints import local_units, reachable
from kvraft.layers.fleet.live_fleet import SETTLE_S, LiveFleet
from kvraft.layers.fleet.model import DesiredState, Fleet, Unit
from kvraft.layers.fleet.reconciler import UNSEEN, Action, Task, start_blocker
from kvraft.lib.atomic_file import AtomicFile, FileError
from kvraft.lib.program.logs import logger

REGISTRY_ID_FILE = ".registry"

RECONCILE_INTERVAL_S: Final = 5.0  # before a failed task is retried, as in fleet
LOAD_BATCH_S: Final = 1.0  # for all loaded units to appear in the registry before one starts
TASK_WAIT_S: Final = 2.0  # how long one slow unit may delay the others of a pass
MAX_CONCURRENT_TASKS: Final = 16  # more would only wait for the disk
STOP_NOTICE_S: Final = 5.0  # for a stop to take effect; normally milliseconds
END_INTERVAL_S: Final = 1.0  # between polls of a unit that stops slowly
LEAVE_TIMEOUT_S: Final = 80.0  # for units to stop at shutdown; systemd waits 90 s in total

_ON_FILES: Final = frozenset((Action.UNLOAD, Action.LOAD))
_ENDING: Final = frozenset((Action.UNLOAD, Action.STOP))
_DONE: Final = {
    Action.UNLOAD: "unloading",
    Action.LOAD: "loaded",
    Action.STOP: "stopping",
    Action.START: "started",
}

_log = logger("fleet")


class TrustedRegistry:
    """Keeps an agent from stopping its units because the registry is empty or was replaced.

    The leading engine gives each registry an id. After data loss, deletion or rollback, and in
    another cluster, the id is missing or different. Units that such a registry does not know keep
    running until an operator resubmits them or declares that it replaces the old one. The id is
    saved at `path` for the next daemon; without a path it is kept in memory only.
    """

    def __init__(self, path: str = "", replaces_key: str = "") -> None:
        self._path = path
        self._replaces_key = replaces_key
        self._trusted = _read_id(path)
        self._logged: frozenset[str] = frozenset()

    def orphans(self, fleet: Fleet, loaded: Collection[str]) -> frozenset[str]:
        """Return the units that keep running although the registry has no placement for them."""
        if fleet.registry == self._trusted:
            return frozenset()
        unknown = frozenset(name for name in loaded if not _is_placed(fleet.units.get(name)))
        if unknown and self._trusted and fleet.replaces != self._trusted:
            self._log_orphans(unknown)
            return unknown
        if fleet.registry:
            self._trust(fleet.registry)
        return frozenset()

    def forget(self) -> None:
        """Trust whichever registry comes next, since this machine has no units left."""
        self._trusted = ""
        with suppress(OSError):
            os.unlink(self._path)

    def _log_orphans(self, unknown: frozenset[str]) -> None:
        if not unknown <= self._logged:
            _log.error(
                "the registry is empty, or another one than before: what it does not know runs on "
                "(%s). Start these units again to keep them; to end them everywhere: "
                "kvraftctl set %s %s",
                ", ".join(sorted(unknown)),
                self._replaces_key,
                self._trusted,
            )
        self._logged = unknown

    def _trust(self, registry: str) -> None:
        self._trusted = registry
        self._logged = frozenset()
        if not self._path:
            return
        try:
            os.makedirs(os.path.dirname(self._path), exist_ok=True)
            with AtomicFile(self._path) as staged:
                staged.fill(registry.encode(), None, None, None)
                staged.replace()
        except (FileError, OSError) as error:
            _log.warning("the id of the registry is not kept: %s", error)


def _is_placed(unit: Unit | None) -> bool:
    """True if the unit is assigned to a machine; one still being submitted is not."""
    return unit is not None and bool(unit.target or unit.needs.is_global)


def _read_id(path: str) -> str:
    try:
        with open(path, encoding="utf-8") as file:
            return file.read()
    except (OSError, ValueError):
        return ""  # a new machine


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
        launched: Iterable[str] = (),
        *,
        trusted_registry: TrustedRegistry | None = None,
        clock: Clock = boot_time,
    ) -> None:
        self.loaded: dict[str, str] = {}
        """The content hash of each unit that is loaded on this machine."""
        self.launched = set(launched)
        """The loaded units that were started, whatever their state is now."""
        self.assigned: dict[str, Unit] = {}
        """The units that the registry last assigned to this machine."""
        self.gone: set[str] = set()
        """Units that have stopped and were unloaded; the reporter clears the set."""
        self.blocked_units: dict[str, str] = {}
        """Units that cannot start yet, with the reason."""
        self.has_scanned = False
        """True once `loaded` reflects the backend."""
        self.acted = asyncio.Event()
        """Set after each step; the reporter clears it."""
        self._machine = machine
        self._trusted_registry = trusted_registry or TrustedRegistry()
        self._orphans: Set[str] = frozenset()  # kept although the registry has lost them
        self._clock = clock
        self._backend = backend
        self._scan_due_s = 0.0
        self._loaded_s = -math.inf  # when the last unit was loaded
        self._busy: dict[str, asyncio.Task[None]] = {}
        self._failures: dict[str, _Failure] = {}
        self._bound = BoundUnits(backend)
        self._semaphore = asyncio.Semaphore(MAX_CONCURRENT_TASKS)

    @property
    def failures(self) -> Mapping[str, str]:
        """Units whose last step failed, with the reason."""
        return {name: failure.text for name, failure in self._failures.items()}

    async def run(self, live: LiveFleet) -> None:
        """Reconcile in a loop until cancelled."""
        await live.wait_for_index(0)
        while True:
            seen = live.changes
            await self.reconcile(live.fleet())
            changed = asyncio.create_task(live.wait_for_change(seen))
            try:
                await asyncio.wait(
                    (changed, *self._busy.values()),
                    timeout=RECONCILE_INTERVAL_S,
                    return_when=asyncio.FIRST_COMPLETED,
                )
            finally:
                changed.cancel()
            await asyncio.sleep(SETTLE_S)

    async def reconcile(self, fleet: Fleet) -> None:
        """Execute every step that is possible now."""
        if self._machine not in fleet.machines:
            return
        try:
            await self._scan(fleet)
            self.assigned = {unit.name: unit for unit in local_units(fleet, self._machine)}
            self._orphans = self._trusted_registry.orphans(fleet, self.loaded) | fleet.unreadable
            while tasks := self._due(fleet):
                await self._execute(tasks)
        except (BackendError, OSError) as error:
            _log.error("units cannot be looked after (trying again): %s", error)

    async def observe(self, states: Mapping[str, RunState], queried_s: float) -> None:
        """Record the units' states; `queried_s` is the time just before they were queried."""
        started = self.launched - self._busy.keys()
        units = [self.assigned[name] for name in sorted(started & self.assigned.keys())]
        await self._bound.observe(states, units, queried_s, self.assigned)

    async def leave(self) -> bool:
        """Stop and unload all units; return whether all have stopped within the timeout."""
        await self.close()
        try:
            self.loaded |= await self._backend.units()
            self.has_scanned = True
        except (BackendError, OSError) as error:
            _log.error("units are left behind: %s", error)
            return False
        tasks = [Task(Action.UNLOAD, name, "the agent ends") for name in sorted(self.loaded)]
        await self._do_all(tasks)
        deadline_s = asyncio.get_running_loop().time() + LEAVE_TIMEOUT_S
        while self._busy and (left_s := deadline_s - asyncio.get_running_loop().time()) > 0:
            await asyncio.wait(self._busy.values(), timeout=left_s)
        if self.loaded:
            _log.error("left behind while they end: %s", ", ".join(sorted(self.loaded)))
        await self.close()
        return not self.loaded

    async def close(self) -> None:
        """Finish the running tasks and start no others; units keep running."""
        if self._busy:
            await asyncio.wait(self._busy.values(), timeout=TASK_WAIT_S)
        if running := list(self._busy.values()):
            for future in running:
                future.cancel()
            await asyncio.wait(running)
            self._busy.clear()

    async def _scan(self, fleet: Fleet) -> None:
        """Refresh `loaded`; the first call also adopts the units of a previous agent."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self._scan_due_s:
            return
        busy = frozenset(self._busy)  # the agent knows their state better than the backend
        found = dict(await self._backend.units())
        if not self.has_scanned:
            found |= await self._adopt_units(fleet, found)
        known = {name: self.loaded[name] for name in busy & self.loaded.keys()}
        self.loaded = {name: found[name] for name in found.keys() - busy} | known
        self.launched &= self.loaded.keys()
        self.has_scanned = True
        self._scan_due_s = now_s + RECONCILE_INTERVAL_S

    async def _adopt_units(self, fleet: Fleet, found: Mapping[str, str]) -> dict[str, str]:
        """Adopt the units that a previous agent started; return those that it was stopping."""
        reported = {unit for unit, machine in fleet.states if machine == self._machine}
        states = await self._backend.states(found.keys() | reported)
        if found:
            here = {name: states[name] for name in found}
            units = {
                name: unit
                for name, unit in fleet.units.items()
                if unit.started_by == self._machine
                if name in here and here[name].at_rest and await self._has_run(name)
            }
            self.launched |= reconciler.previously_started(self._machine, units, here)
            _log.info("units of an earlier life are here: %s", ", ".join(sorted(found)))
        return {name: "" for name in reported - found.keys() if not states[name].at_rest}

    async def _has_run(self, name: str) -> bool:
        """True if the unit has run since boot; otherwise the registry's record of it is stale."""
        return await self._backend.unchanged_for_s(name) < self._clock()

    # --- tasks ----------------------------------------------------------------------------------

    def _due(self, fleet: Fleet) -> list[Task]:
        """Return the steps that can run now, except those that have just failed."""
        tasks = reconciler.steps(self.assigned.values(), self.loaded, self.launched)
        tasks += self._restarts({task.name for task in tasks})
        now_s = asyncio.get_running_loop().time()
        self._failures = {
            task.name: failure
            for task in tasks
            if (failure := self._failures.get(task.name)) is not None and failure.task == task
        }
        self._find_blocked_units(fleet, tasks)
        held = {name for name, failure in self._failures.items() if now_s < failure.retry_s}
        held |= self._busy.keys() | self.blocked_units.keys() | self._orphans
        return [task for task in tasks if task.name not in held]

    def _restarts(self, changing: Set[str]) -> list[Task]:
        """Return starts for units that stopped with another unit, which now runs again."""
        steady = (self.launched & self.assigned.keys()) - self._busy.keys() - changing
        return [
            Task(Action.START, name, f"it ended with {min(others)}, which runs again")
            for name, others in self._bound.due().items()
            if name in steady
            and others & self.loaded.keys() <= steady
            and self.assigned[name].desired is DesiredState.LAUNCHED
        ]

    def _find_blocked_units(self, fleet: Fleet, tasks: Iterable[Task]) -> None:
        """Find the units that must not start yet, and log those that wait for others."""
        leaving = self.loaded.keys() - self.assigned.keys()
        units = [self.assigned[task.name] for task in tasks if task.action is Action.START]
        found = {unit.name: start_blocker(fleet, self._machine, unit, leaving) for unit in units}
        if UNSEEN in found.values() and self._loading():
            found = {name: reason or UNSEEN for name, reason in found.items()}
        for unit in units:
            # The backend also starts what a unit needs.
            needed = reachable(unit.name, self._started_with)
            blocked = next((name for name in sorted(needed) if found.get(name)), "")
            if blocked and not found[unit.name]:
                found[unit.name] = f"{blocked} cannot start yet"
        for name, reason in found.items():
            if reason not in ("", UNSEEN) and self.blocked_units.get(name) != reason:
                _log.info("%s waits: %s", name, reason)
        self.blocked_units = {name: reason for name, reason in found.items() if reason}

    def _started_with(self, name: str) -> Iterable[str]:
        unit = self.assigned.get(name)
        return () if unit is None else unit.starts()

    def _loading(self) -> bool:
        """True if units were just loaded; they are then started together, in dependency order."""
        return asyncio.get_running_loop().time() < self._loaded_s + LOAD_BATCH_S

    async def _execute(self, tasks: list[Task]) -> None:
        """Load and unload first: interdependent units must all be loaded before one starts."""
        on_files = [task for task in tasks if task.action in _ON_FILES]
        if on_files:
            await self._do_all(on_files)
            await self._backend.reload()
        await self._do_all([task for task in tasks if task.action not in _ON_FILES])

    async def _do_all(self, tasks: Sequence[Task]) -> None:
        """Do tasks at the same time; slow ones continue in the background."""
        for task in tasks:
            self._busy[task.name] = asyncio.create_task(self._do(task), name=f"fleet {task.name}")
        if running := [self._busy[task.name] for task in tasks]:
            await asyncio.wait(running, timeout=TASK_WAIT_S)

    async def _do(self, task: Task) -> None:
        """Run one step. A stopped unit stays busy until it has exited; other units do not wait."""
        if await self._attempt(self._act, task) and task.action in _ENDING:
            self._busy[task.name] = asyncio.create_task(self._finish(task), name="fleet ending")
        else:
            del self._busy[task.name]

    async def _finish(self, task: Task) -> None:
        await self._attempt(self._await_end, task)
        del self._busy[task.name]

    async def _attempt(self, step: Callable[[Task], Awaitable[None]], task: Task) -> bool:
        try:
            await step(task)
        except BackendError as error:
            self._fail(task, str(error))
        except Exception as error:  # must not affect the other units
            self._fail(task, repr(error), error)
        else:
            self.acted.set()
            return True
        return False

    async def _act(self, task: Task) -> None:
        name = task.name
        if task.action in _ENDING:
            await self._bound.before_stop(name, self.assigned, self.launched)
        elif name in self.launched:  # it has stopped with another unit, or is about to
            await self._await_end(task)
        async with self._semaphore:
            if task.action is Action.START:
                await self._backend.start(name)
                self.launched.add(name)
                self._bound.forget(name)
            elif task.action is Action.STOP:
                await self._backend.stop(name)
                self.launched.discard(name)
            elif task.file is not None:
                await self._backend.load(name, task.file)
                self.loaded[name] = task.file.hash
                self._loaded_s = asyncio.get_running_loop().time()
            else:
                await self._backend.unload(name)
        _log.info("%s %s: %s", _DONE[task.action], name, task.reason)

    async def _await_end(self, task: Task) -> None:
        """Wait until a stopped unit has exited. Until then it counts as loaded here."""
        name = task.name
        clock = asyncio.get_running_loop().time
        began_s = clock()
        while not (state := (await self._backend.states((name,)))[name]).at_rest:
            waited_s = clock() - began_s
            if state.active != "deactivating" and waited_s > STOP_NOTICE_S:
                if task.action is Action.UNLOAD:
                    raise BackendError("it was started again")
                return  # another unit needs it, and has started it again
            await asyncio.sleep(min(END_INTERVAL_S, SETTLE_S + waited_s / 4))
        if task.action is Action.UNLOAD:
            self.gone.add(name)
            self.loaded.pop(name, None)
            self.launched.discard(name)

    def _fail(self, task: Task, text: str, error: Exception | None = None) -> None:
        """Record a failure; a repeated failure is logged once."""
        before = self._failures.get(task.name)
        if before is None or before.text != text:
            _log.error("could not %s %s: %s", task.action, task.name, text, exc_info=error)
        retry_s = asyncio.get_running_loop().time() + RECONCILE_INTERVAL_S
        self._failures[task.name] = _Failure(task, text, retry_s)

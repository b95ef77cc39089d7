"""Runs units without systemd: each has a small supervising process, its runner.

Runners outlive fleetd, and nothing supervises them. All state is in each unit's directory (see
`unit_directory`), so a new fleetd finds everything unchanged, also after an upgrade.
After a reboot all units count as stopped.

A unit may depend on other units of the same machine. Any other service that it names, such as
`docker.service`, must exist already: `present` lists those, by default the services of CoreOS and
all units that are not services. Invariant: a unit never runs twice, whichever process was killed.
"""

import asyncio
import contextlib
import json
import os
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import Any, Final

from kvraft.layers.fleet import unit_file
from kvraft.layers.fleet.backend import BAD_UNIT_STATE, NOT_FOUND, BackendError, RunState
from kvraft.layers.fleet.process import directives, jobs, lifecycle, service, status_text
from kvraft.layers.fleet.process.journal import FOLLOW_INTERVAL_S, JournalReader
from kvraft.layers.fleet.process.lifecycle import AT_REST, Result, State
from kvraft.layers.fleet.process.plan import Relations
from kvraft.layers.fleet.process.service import this_host
from kvraft.layers.fleet.process.unit_directory import (
    PLAN,
    REJECTION,
    RELATIONS,
    STATUS,
    UNIT,
    Status,
    UnitDirectory,
)
from kvraft.layers.fleet.requirements import Glob
from kvraft.layers.fleet.start_job import StartJob
from kvraft.layers.fleet.unit_file import UnitFile

# A status ends with this many journal lines, as in systemctl.
STATUS_LINES: Final = 10


DEFAULT_PRESENT_UNITS: Final = tuple(
    "docker.service etcd.service etcd2.service flanneld.service fleet.service *.target *.socket "
    "*.mount *.path *.device *.slice".split()
)
"""What units may depend on although the fleet does not run it."""
# By default, units inherit these environment variables from fleetd: many commands need them.
_INHERITED_VARIABLES: Final = ("PATH", "LANG", "HOME")


def _in_thread[**P, T](function: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Make a blocking function run in a thread. An error, such as a full disk, affects one unit."""

    async def call(*arguments: P.args, **named: P.kwargs) -> T:
        try:
            return await asyncio.to_thread(function, *arguments, **named)
        except (OSError, subprocess.SubprocessError) as error:
            raise BackendError(str(error)) from error

    return call


class ProcessBackend:
    """A `UnitBackend` that keeps its units under a directory."""

    def __init__(
        self, directory: str, machine_id: str, *, present: Iterable[str] = DEFAULT_PRESENT_UNITS
    ) -> None:
        self._directory = os.path.abspath(directory)
        self._machine_id = machine_id
        self._present = tuple(map(Glob, present))
        self._environ = {
            name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ
        }
        # These units have had a runner since this backend was created. Only they are restarted
        # automatically if both their runner and their processes are killed.
        self._supervised: set[str] = set()
        self._plans_refreshed = False

    @property
    def _host(self) -> service.Host:
        """Read each time, since DHCP or a cloud-config may rename the host after fleetd starts."""
        return this_host(self._machine_id, self._directory)

    async def adopt(self, names: Iterable[str]) -> bool:
        """Do nothing: only its own directory leads to a unit's runner."""
        return False

    @_in_thread
    def units(self) -> dict[str, str]:
        self._refresh_plans()
        # The copy omits units that other threads start during the scan.
        supervised = self._supervised.copy()
        found = {}
        for name in self._unit_names():
            unit = self._unit(name)
            # The unit may have been removed since the directory was listed.
            with contextlib.suppress(FileNotFoundError):
                if not unit.is_loaded():
                    jobs.remove_forgotten(unit)
                elif self._is_intact(unit):
                    found[name] = _content_hash(unit.read(UNIT) or "")
        self._supervised -= supervised - found.keys()
        return found

    @_in_thread
    def load(self, name: str, file: UnitFile) -> None:
        """Load even a unit that can never run, as systemd does; its journal has the reason."""
        unit = self._unit(name)
        lines = list(directives.ignored_warnings(file))
        with unit.locked(create=True):
            rejection = self._write_plan(unit, file)
            if unit.read(UNIT) != file.text:
                jobs.log_warnings(unit, [rejection] if rejection else lines)
            unit.write(UNIT, file.text)

    @_in_thread
    def unload(self, name: str) -> None:
        """See `UnitBackend.unload`; the runner stops the unit asynchronously."""
        jobs.stop(self._directory, name, forget=True)

    async def reload(self) -> None:
        """Do nothing: plans are written when units are loaded."""

    @_in_thread
    def start(self, name: str) -> None:
        """See `UnitBackend.start`; the unit's dependencies are started first."""
        self._refresh_plans()
        jobs.start(self._directory, name)
        self._supervised.add(name)

    @_in_thread
    def stop(self, name: str) -> None:
        jobs.stop(self._directory, name)

    @_in_thread
    def states(self, names: Iterable[str]) -> dict[str, RunState]:
        return {name: self._state(name) for name in names}

    @_in_thread
    def unchanged_for_s(self, name: str) -> float:
        return time.time() - self._unit(name).status().since

    async def close(self) -> None:
        """Do nothing: this backend has no connections."""

    @_in_thread
    def status(self, name: str) -> tuple[str, int]:
        unit = self._unit(name)
        text = unit.read(UNIT)
        if text is None:
            return f"Unit {name} could not be found.\n", status_text.NOT_FOUND_CODE
        rejection = unit.rejection()
        description = "" if rejection else unit.plan().description
        title = f"{name} - {description}" if description else name
        path = f"{unit.path}/{UNIT}"
        about, code = status_text.describe(title, path, unit.status(), time.time(), rejection)
        write = status_text.formatter("short", status_text.Source(self._host.name, name))
        reader = JournalReader(unit.journal)
        last = "".join(f"{write(entry)}\n" for entry in reader.last(STATUS_LINES))
        reader.close()
        return f"{about}\n{last}" if last else about, code

    async def journal(
        self, name: str, lines: int, *, follow: bool = False, output: str = "short"
    ) -> AsyncIterator[str]:
        write = status_text.formatter(output, status_text.Source(self._host.name, name))
        reader = JournalReader(self._unit(name).journal)
        try:
            found = await _in_thread(reader.last)(lines)
            if not found and not follow and output.startswith("short"):
                yield status_text.NO_ENTRIES
            for entry in found:
                yield write(entry)
            while follow:
                await asyncio.sleep(FOLLOW_INTERVAL_S)
                for entry in reader.read_new():
                    yield write(entry)
        finally:
            reader.close()

    def _unit(self, name: str) -> UnitDirectory:
        return UnitDirectory(self._directory, name)

    def _unit_names(self) -> list[str]:
        """List the unit directories; dot files belong to the daemon."""
        try:
            return sorted(name for name in os.listdir(self._directory) if name[0] != ".")
        except FileNotFoundError:
            return []

    def _is_intact(self, unit: UnitDirectory) -> bool:
        """True if a unit is as the last fleetd left it; respawn its runner if only that is lost.

        After a reboot, or if a unit died together with fleetd, the unit is unloaded. It may run on
        another machine by now, which only the agent knows.
        """
        if self._ensure_runner(unit):
            return True
        with unit.locked():
            # The unit may have been started since the check above.
            if unit.has_runner():
                return True
            unit.forget()
            unit.write(STATUS, Status().to_json())
        return False

    def _ensure_runner(self, unit: UnitDirectory) -> bool:
        """Give a unit another runner if its own was killed; False if the agent has to decide."""
        if unit.has_runner():
            self._supervised.add(unit.name)
            return True
        return unit.is_of_this_boot() and jobs.replace_killed_runner(
            unit, again=unit.name in self._supervised
        )

    def _write_plan(self, unit: UnitDirectory, file: UnitFile) -> str:
        """Write the plan; if the unit is rejected, write and return the reason."""
        try:
            plan = service.translate(unit.name, file, self._host, self._environ, self._is_present)
        except BackendError as error:
            unit.write(REJECTION, str(error))
            unit.write(RELATIONS, "")
            unit.write(PLAN, "")
            return str(error)
        names_others = plan.relations != Relations()
        unit.write(RELATIONS, json.dumps(plan.relations._asdict()) if names_others else "")
        unit.write(PLAN, plan.to_json())
        return ""

    def _is_present(self, name: str) -> bool:
        return any(glob.matches(name) for glob in self._present)

    def _refresh_plans(self) -> None:
        """Rebuild other releases' plans, which may ignore what this one supports or rejects."""
        if self._plans_refreshed:
            return
        for unit in map(self._unit, self._unit_names()):
            with contextlib.suppress(FileNotFoundError, unit_file.UnitFileError):
                text = unit.read(UNIT)
                if text is not None and not unit.is_planned():
                    with unit.locked():
                        if rejection := self._write_plan(unit, unit_file.parse(text)):
                            jobs.log_warnings(unit, [rejection])
        self._plans_refreshed = True

    def _state(self, name: str) -> RunState:
        unit = self._unit(name)
        if not unit.is_loaded() and not unit.has_runner():
            return NOT_FOUND
        self._ensure_runner(unit)
        status = unit.status()
        state = status.state
        if state in AT_REST and not unit.can_run():
            return BAD_UNIT_STATE
        active = lifecycle.ACTIVE_STATE[state]
        return RunState("loaded", active, status_text.sub_state(state), _start_job(status))


def _start_job(status: Status) -> StartJob:
    """Return why an inactive unit has not run."""
    if status.state is State.WAITING:
        return StartJob.QUEUED
    if status.result in (Result.DEPENDENCY, Result.ASSERT):
        return StartJob(status.result)
    was_canceled = status.result is Result.SUCCESS and status.asked and status.main is None
    return StartJob.CANCELED if status.state is State.DEAD and was_canceled else StartJob.UNREPORTED


def _content_hash(text: str) -> str:
    """Return the hash of a unit file; "" for a corrupt one, so that it is loaded again."""
    try:
        return unit_file.parse(text).hash
    except unit_file.UnitFileError:
        return ""

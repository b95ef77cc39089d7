"""Reports the states of one machine's units to the registry.

Once a second, and after each step of the agent, the reporter queries the backend for all states,
and `Heartbeats` writes them. Other machines rely on this: they do not start a unit that is still
here. The last log lines of a failed unit are stored for a while, so that they can be read after the
machine is gone.
"""

import asyncio
import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from kvraft.client.errors import ClientError, CompareFailed, EtcdError, KeyExists, KeyNotFound
from kvraft.client.operations import KeyOperations
from kvraft.client.tree import parent_of
from kvraft.layers.fleet import records
from kvraft.layers.fleet.agent import Agent
from kvraft.layers.fleet.backend import (
    BAD_UNIT_STATE,
    SAMPLE_INTERVAL_S,
    BackendError,
    RunState,
    UnitBackend,
)
from kvraft.layers.fleet.heartbeats import Heartbeat, Heartbeats
from kvraft.layers.fleet.model import DesiredState, UnitState
from kvraft.layers.fleet.records import KeyLayout
from kvraft.layers.fleet.registry_cache import RegistryCache
from kvraft.lib.program.logs import DedupLogger, logger

# At most this much of the end of a failed unit's log is stored: the store is not a log archive.
MAX_TAIL_CHARS: Final = 64 << 10
# The log tail of a failed unit is kept long enough to investigate the failure.
TAIL_TTL_S: Final = 3600

_log = logger("fleet")
_FAILED: Final = "failed"


def build_heartbeats(
    keys: KeyLayout, machine: str, agent: Agent, states: Mapping[str, RunState]
) -> dict[str, Heartbeat]:
    """Return the keys that report the units of a machine.

    `job-state` marks a unit as started; a global unit has no such key. A unit that can never run
    counts as started, so that no client waits for it.
    """
    heartbeats = {}
    for name in sorted(states.keys() & agent.loaded.keys()):
        value = records.encode_state(_unit_state(name, machine, states[name], agent.loaded[name]))
        heartbeats[keys.state(name, machine)] = Heartbeat(value)
        heartbeats[keys.last_state(name)] = Heartbeat(value, shared=True)
        unit = agent.assigned.get(name)
        if unit is not None and not unit.needs.is_global:
            if name in agent.launched or (
                states[name] == BAD_UNIT_STATE and unit.desired is DesiredState.LAUNCHED
            ):
                heartbeats[keys.job(name, "job-state")] = Heartbeat(machine, shared=True)
    return heartbeats


def _unit_state(name: str, machine: str, state: RunState, file_hash: str) -> UnitState:
    return UnitState(name, machine, state.load, state.active, state.sub, file_hash, state.start_job)


class StateReporter:
    """Reports for one machine; stores the last `tail_lines` log lines of a unit that fails."""

    def __init__(
        self,
        machine: str,
        keys: KeyLayout,
        store: KeyOperations,
        heartbeats: Heartbeats,
        agent: Agent,
        backend: UnitBackend,
        cache: RegistryCache,
        tail_lines: int = 0,
    ) -> None:
        self.states: Mapping[str, RunState] = {}
        """The states of the units at the last query."""
        self._machine = machine
        self._keys = keys
        self._store = store
        self._heartbeats = heartbeats
        self._agent = agent
        self._backend = backend
        self._cache = cache
        # The value of `cache.changes` at the last comparison with the registry.
        self._last_compared_change = 0
        self._view_replaced_s = cache.replaced_s
        self._tail_lines = tail_lines
        self._inventory_errors = DedupLogger(_log, logging.ERROR)

    async def run(self) -> None:
        failures = DedupLogger(_log, logging.ERROR)
        while True:
            try:
                await self.report()
            except (BackendError, OSError) as error:
                failures.update(f"cannot read unit states (will retry): {error}")
            else:
                failures.update()
            with suppress(TimeoutError):
                async with asyncio.timeout(SAMPLE_INTERVAL_S):
                    await self._agent.step_done.wait()

    async def report(self) -> None:
        """Query all states, and report the changes."""
        self._agent.step_done.clear()
        if not self._agent.has_scanned:
            # The loaded units are not known yet. Reporting now would delete the keys that the
            # previous daemon wrote for them.
            return
        self._compare_with_registry()
        before, queried_s = self.states, asyncio.get_running_loop().time()
        try:
            self.states = await self._backend.states(tuple(self._agent.loaded))
            await self._agent.observe(self.states, queried_s)
        except BackendError, OSError:
            # Report the last known states. The units may still be running here, so their keys must
            # not expire.
            await self._write_heartbeats()
            raise
        await asyncio.gather(self._write_inventory(), self._write_heartbeats())
        await self._remove_directories(sorted(before.keys() - self.states.keys()))
        for name, state in self.states.items():
            if state.active == _FAILED and before.get(name) != state:
                _log.warning("%s has failed (%s)", name, state.sub)
                if self._tail_lines:
                    await self._store_log_tail(name)

    def _compare_with_registry(self) -> None:
        """Find missing and outdated keys, and keys of units that this machine does not have."""
        cache, keys = self._cache, self._keys
        if cache.changes == self._last_compared_change:
            return
        fleet = cache.fleet()
        if self._machine not in fleet.machines:
            # `fleet` omits the unit states of an unregistered machine, so they cannot be compared.
            return
        self._last_compared_change = cache.changes
        if self._view_replaced_s != cache.replaced_s:
            self._view_replaced_s = cache.replaced_s
            self._heartbeats.distrust_versions()
        reported_units = {unit for unit, machine in fleet.states if machine == self._machine}
        started = [unit.name for unit in fleet.units.values() if unit.started_by == self._machine]
        self._heartbeats.adopt(
            {keys.state(name, self._machine): None for name in sorted(reported_units)}
        )
        self._heartbeats.adopt({keys.job(name, "job-state"): self._machine for name in started})
        # A write that timed out may arrive late, and replace a newer state.
        outdated = (
            keys.state(name, self._machine)
            for name, state in self.states.items()
            if fleet.states.get((name, self._machine))
            != _unit_state(name, self._machine, state, self._agent.loaded.get(name, ""))
        )
        self._heartbeats.mark_missing(outdated, cache.index)
        unmarked = (
            keys.job(name, "job-state")
            for name in self.states
            if name in fleet.units and not fleet.units[name].started_by
        )
        self._heartbeats.mark_missing(unmarked, cache.index)

    async def _write_inventory(self) -> None:
        if (inventory := self._agent.next_inventory) is None:
            return
        key, value = self._keys.inventory(self._machine), records.encode_inventory(inventory)
        # Each report repeats the write, until the view shows a new version.
        try:
            if inventory.version:
                await self._store.compare_and_swap(key, value, prev_index=inventory.version)
            else:
                await self._store.create(key, value)
        except CompareFailed, KeyExists, KeyNotFound:
            pass  # the view is behind
        except EtcdError as error:
            self._inventory_errors.update(
                f"cannot write {key}, which protects units after a restore (will retry): "
                f"{error.message}"
            )
        except ClientError:
            pass  # the client logs an outage
        else:
            self._inventory_errors.update()

    async def _write_heartbeats(self) -> None:
        self._withdraw_removed_units()
        await self._heartbeats.sync(
            build_heartbeats(self._keys, self._machine, self._agent, self.states)
        )

    def _withdraw_removed_units(self) -> None:
        """Adopt the state keys of removed units, even a previous daemon's, so they are deleted."""
        gone, self._agent.removed_units = self._agent.removed_units, set()
        self._heartbeats.adopt({self._keys.state(name, self._machine): None for name in gone})

    async def leave(self) -> None:
        """Withdraw all reports."""
        self._withdraw_removed_units()
        self._heartbeats.adopt({self._keys.inventory(self._machine): None})
        await self._heartbeats.sync({})
        await self._remove_directories(self.states)

    async def _remove_directories(self, names: Iterable[str]) -> None:
        """Remove the directories of units that are gone; the store keeps those with content."""
        # Stop at the first request that gets no response, because the rest would probably fail too.
        with suppress(ClientError):
            for name in names:
                states = parent_of(self._keys.state(name, self._machine))
                for directory in (states, self._keys.job(name)):
                    with suppress(EtcdError):
                        await self._store.delete_dir(directory)

    async def _store_log_tail(self, name: str) -> None:
        try:
            lines = [line async for line in self._backend.journal(name, self._tail_lines)]
            text = "\n".join(line.rstrip("\n") for line in lines)[-MAX_TAIL_CHARS:]
            await self._store.set(self._keys.tail(name), text, ttl=TAIL_TTL_S)
        except (BackendError, ClientError) as error:
            _log.warning("cannot store the last log lines of %s: %s", name, error)

"""One machine of a fleet: its registration, agent, reporter, engine and API.

All parts share one view of the registry and one backend. `leave` removes the machine and its units
from the fleet; `close` only stops the daemon, and the next one finds units and heartbeats
unchanged.
"""

import asyncio
import os
from collections.abc import Collection
from functools import partial
from typing import Final

from aiohttp import web

from kvraft.client.operations import KeyOperations
from kvraft.client.refresher import Clock, boot_time
from kvraft.layers.fleet.agent import Agent
from kvraft.layers.fleet.api.application import application
from kvraft.layers.fleet.api.sockets import advertised_url
from kvraft.layers.fleet.backend import UnitBackend
from kvraft.layers.fleet.engine import Engine
from kvraft.layers.fleet.handover import HandoverFile
from kvraft.layers.fleet.heartbeats import Heartbeats
from kvraft.layers.fleet.machine import Registration, local_address
from kvraft.layers.fleet.model import LEAVING, WEIGHTED, Machine
from kvraft.layers.fleet.records import KeyLayout
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registry_cache import RETRY_S, RegistryCache
from kvraft.layers.fleet.scheduler import LostMachines
from kvraft.layers.fleet.settings import FleetSettings
from kvraft.layers.fleet.state_reporter import StateReporter
from kvraft.layers.fleet.trusted_registry import TrustedRegistry
from kvraft.lib.program.logs import logger
from kvraft.lib.versions import FLEET_VERSION

# The TTL of the keys that report a machine's units, as a multiple of the machine's TTL. It can be
# long, because `Fleet.states` omits those reports once the machine's own key has expired.
HEARTBEAT_TTLS: Final = 12

_log = logger("fleet")


class Daemon:
    """Takes part in the fleet while `run` is running."""

    def __init__(
        self,
        settings: FleetSettings,
        machine: str,
        store: KeyOperations,
        backend: UnitBackend,
        *,
        handover: HandoverFile | None = None,
        trusted_registry: TrustedRegistry | None = None,
        clock: Clock = boot_time,
    ) -> None:
        keys = KeyLayout(settings.etcd_key_prefix)
        self._leaving = False
        self._settings = settings
        self._machine = machine
        self._backend = backend
        self._cache = RegistryCache(store, keys)
        self._registry = Registry(store, keys)
        self._registration = Registration(
            store, keys.machine(machine), settings.ttl, self._describe_machine, clock=clock
        )
        self._trusted_registry = trusted_registry or TrustedRegistry()
        self._handover = handover or HandoverFile()
        self._agent = Agent(
            machine,
            backend,
            handover=self._handover,
            is_acknowledged=partial(self._cache.view.is_acknowledged, machine),
            trusted_registry=self._trusted_registry,
            clock=clock,
        )
        heartbeats = Heartbeats(store, settings.ttl * HEARTBEAT_TTLS, clock=clock)
        self._reporter = StateReporter(
            machine, keys, store, heartbeats, self._agent, backend, self._cache, settings.log_tail
        )
        self._engine = Engine(
            self._cache,
            self._registry,
            machine,
            store,
            keys,
            interval_s=settings.engine_reconcile_interval,
            lost=LostMachines(settings.ttl, settings.move_after, settings.max_lost),
            weighted=settings.weighted,
            uptime_s=self._registration.uptime_s,
            clock=clock,
        )

    @property
    def ready(self) -> bool:
        """True once the machine is registered and has a view of the fleet."""
        return self._registration.registered and self._cache.connected

    @property
    def launched(self) -> Collection[str]:
        """The units that were started."""
        return self._agent.launched

    def application(self) -> web.Application:
        return application(
            self._cache,
            self._registry,
            self._backend,
            self._settings.token_limit,
            self._engine.metrics,
            self._machine,
        )

    async def run(self) -> None:
        """Run all parts until cancelled. Raises unexpected errors."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._cache.run())
            group.create_task(self._registration.run())
            group.create_task(self._agent.run(self._cache))
            group.create_task(self._reporter.run())
            if not self._settings.disable_engine:
                group.create_task(self._engine.run())

    async def leave(self) -> None:
        """Stop and unload all units, then deregister, within a timeout.

        Until a unit has stopped, the fleet sees it here and does not start it elsewhere. If one
        takes too long, the machine's key is left to expire.
        """
        self._leaving = True
        reporting = asyncio.create_task(self._reporter.run())
        ending = asyncio.create_task(self._agent.leave())
        while not await self._registration.renew() and not ending.done():
            await asyncio.wait((ending,), timeout=RETRY_S)
        all_ended = await ending
        reporting.cancel()
        await asyncio.wait((reporting,))
        if all_ended:
            self._trusted_registry.forget()
            self._handover.remove()
            await asyncio.gather(self._reporter.leave(), self._registration.leave())
        else:
            self._registration.close()

    async def close(self) -> None:
        """Stop working, and leave units and keys as they are."""
        await self._agent.close()
        self._registration.close()

    def _describe_machine(self) -> Machine:
        settings = self._settings
        public_ip = settings.public_ip or local_address()
        capabilities = {
            "DISABLE_ENGINE": settings.disable_engine,
            "GRPC": False,
            WEIGHTED: settings.weighted,
        }
        if self._leaving:
            capabilities[LEAVING] = True
        return Machine(
            self._machine,
            public_ip,
            settings.metadata,
            capabilities,
            FLEET_VERSION,
            advertised_url(settings.api_listen, public_ip, os.environ),
        )

    def state(self) -> dict[str, object]:
        """Return the internal state, for debugging."""
        agent = self._agent
        return {
            "machine": self._machine,
            "registered": self._registration.registered,
            "connected": self._cache.connected,
            "index": self._cache.index,
            "leads": self._engine.is_leader,
            "units": {
                name: {
                    "hash": file_hash,
                    "launched": name in agent.launched,
                    "state": "/".join(self._reporter.states.get(name, ())),
                }
                for name, file_hash in sorted(agent.loaded.items())
            },
            "failures": agent.failures,
            "waiting": agent.blocked_units,
        }

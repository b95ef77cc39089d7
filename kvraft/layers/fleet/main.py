"""`kvraft-fleetd`: the process, from its settings to its end.

SIGTERM and SIGINT take the machine out of the fleet. If the process crashes, its units run on, and
the next process finds them. SIGHUP reads the settings again and makes a new `Daemon`; the units
notice nothing. SIGUSR1 prints the inner state.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import sys
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from kvraft.client.client import Client
from kvraft.errors import KvraftError
from kvraft.layers.fleet import settings
from kvraft.layers.fleet.agent import REGISTRY_ID_FILE, TrustedRegistry
from kvraft.layers.fleet.api.sockets import serve
from kvraft.layers.fleet.backend import UnitBackend, open_backend
from kvraft.layers.fleet.daemon import Daemon
from kvraft.layers.fleet.machine import local_id
from kvraft.layers.fleet.records import Keys
from kvraft.layers.fleet.settings import FleetSettings
from kvraft.lib.program import daemon, logs, process
from kvraft.lib.program.daemon import Server, Shutdown
from kvraft.lib.program.flags import Exit
from kvraft.lib.program.process import refused

MAX_CONFIG_BYTES: Final = 1 << 20  # a file of settings has some hundred

_log = logs.logger("fleet")


def main(argv: list[str] | None = None) -> None:
    """Entry point of the command; ends the process."""
    words = sys.argv[1:] if argv is None else argv
    given = settings.parse(words, os.environ, _load)
    if isinstance(given, Exit):
        given.exit()
    logs.configure(_level(given), formatter=process.log_formatter("text", os.environ))
    process.prepare()
    logs.emit(given.lines)
    how = process.runner()(daemon.run(partial(start, words, given)))
    sys.exit(0 if isinstance(how, signal.Signals) else how)


class Parts(NamedTuple):
    """All that a daemon needs, opened as the settings say."""

    given: FleetSettings
    machine: str
    store: Client
    backend: UnitBackend


def prepare(given: FleetSettings) -> Parts:
    """Open what the settings name, without connecting to anything. Raises KvraftError."""
    machine = local_id(given.machine_id)
    backend = open_backend(
        given.unit_backend,
        given.units_directory,
        machine,
        given.systemd_user,
        present=given.present_units,
    )
    return Parts(given, machine, given.access.client(), backend)


class FleetServer(Server):
    """Runs one daemon after the other: each change of the settings makes a new one."""

    def __init__(self, words: Sequence[str], parts: Parts, shutdown: Shutdown) -> None:
        self._words = words
        self._parts = parts
        self._daemon = Daemon(*parts, trusted_registry=_trusted_registry(parts.given))
        self._stop_daemon = asyncio.Event()
        self._leaving = False
        self._work = asyncio.create_task(self._run_daemons(shutdown))
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, self._show)

    async def _run_daemons(self, shutdown: Shutdown) -> None:
        try:
            while await self._run_daemon(self._parts):
                trusted_registry = _trusted_registry(self._parts.given)
                self._daemon = Daemon(
                    *self._parts, self._daemon.launched, trusted_registry=trusted_registry
                )
        except KvraftError as error:
            _log.critical("%s", error)
            shutdown.begin(1)
        except Exception as error:
            shutdown.fatal(error)

    async def _run_daemon(self, parts: Parts) -> bool:
        """Run one daemon to its end; whether another one follows, with other settings."""
        api = await serve(self._daemon.application(), parts.given.api_listen, os.environ)
        work = asyncio.create_task(self._daemon.run())
        stopped = asyncio.create_task(self._stop_daemon.wait())
        await asyncio.wait((work, stopped), return_when=asyncio.FIRST_COMPLETED)
        failure = work.exception() if work.done() else None
        leaving = self._leaving
        self._stop_daemon.clear()
        work.cancel()
        stopped.cancel()
        await asyncio.wait((work, stopped))
        await api.cleanup()
        await (self._daemon.leave() if leaving else self._daemon.close())
        await parts.backend.close()
        await parts.store.close()
        if failure is not None:
            raise failure
        return not leaving

    def ready(self) -> bool:
        return self._daemon.ready

    def status(self) -> str:
        units = len(self._daemon.launched)
        return f"part of the fleet, {units} units" if self.ready() else "joining the fleet"

    def reload(self) -> None:
        """Apply the settings as they are now; keep the old ones if these are invalid."""
        given = settings.parse(self._words, os.environ, _load)
        try:
            if isinstance(given, Exit):
                raise KvraftError(given.text.strip())
            self._parts = prepare(given)
        except KvraftError as error:
            _log.error("the settings stay as they were: %s", error)
            return
        logs.set_levels(_level(given))
        logs.emit(line for line in given.lines if line.level > logging.INFO)
        _log.info("the settings have been read again")
        self._stop_daemon.set()

    async def stop(self) -> None:
        """Take the machine out of the fleet."""
        self._leaving = True
        self._stop_daemon.set()
        await self._work

    def _show(self) -> None:
        json.dump(self._daemon.state(), sys.stdout, indent=2)
        sys.stdout.write("\n")
        sys.stdout.flush()


async def start(words: Sequence[str], given: FleetSettings, shutdown: Shutdown) -> FleetServer:
    """Start to take part in the fleet. Raises StartRefused."""
    try:
        return FleetServer(words, prepare(given), shutdown)
    except KvraftError as error:
        raise refused(str(error), "fleet") from error


def _trusted_registry(given: FleetSettings) -> TrustedRegistry:
    return TrustedRegistry(
        f"{given.units_directory}/{REGISTRY_ID_FILE}", Keys(given.etcd_key_prefix).replaces
    )


def _load(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read(MAX_CONFIG_BYTES)


def _level(given: FleetSettings) -> int:
    return logging.DEBUG if given.verbosity else logging.INFO


if __name__ == "__main__":
    main()

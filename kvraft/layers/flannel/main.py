"""`kvraft-flanneld`: the entry point.

It exits with status 0 after a signal, or when its lease is lost. The kernel's state remains, so
that a restart interrupts no traffic.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import signal
import sys
from functools import partial

from kvraft.client.client import Client
from kvraft.client.store_access import InvalidStoreSettings
from kvraft.errors import KvraftError
from kvraft.layers.flannel import diagnostics, settings
from kvraft.layers.flannel.daemon import Daemon
from kvraft.layers.flannel.kernel import Kernel
from kvraft.layers.flannel.settings import FlannelSettings
from kvraft.lib.program import daemon, logs, process
from kvraft.lib.program.daemon import Server, Shutdown
from kvraft.lib.program.flags import Exit

_log = logs.logger("flannel")


def main(argv: list[str] | None = None) -> None:
    given = settings.parse(sys.argv[1:] if argv is None else argv, os.environ)
    if isinstance(given, Exit):
        given.exit()
    level = logging.DEBUG if given.v else logging.INFO
    logs.configure(level, formatter=process.log_formatter("text", os.environ))
    process.prepare()
    # Not uvloop, which does not support netlink.
    if given.status or given.check or given.cleanup:
        sys.exit(asyncio.run(run_action(given)))
    logs.emit(given.log_messages)
    how = asyncio.run(daemon.run(partial(start, given)))
    if isinstance(how, signal.Signals):
        _log.info("Exiting cleanly...")
        how = 0
    sys.exit(how)


async def run_action(given: FlannelSettings) -> int:
    """Run `-status`, `-check` or `-cleanup`; returns the exit status."""
    try:
        async with Kernel() as kernel, client(given) as store:
            if given.cleanup:
                return await diagnostics.clean_up(given, kernel, sys.stdout.write)
            action = diagnostics.show if given.status else diagnostics.check
            return await action(given, store, kernel, sys.stdout.write)
    except KvraftError as error:
        sys.stderr.write(f"{error}\n")
        return 1


class FlannelServer(Server):
    """The daemon as a `Server`."""

    def __init__(self, given: FlannelSettings, shutdown: Shutdown) -> None:
        self._daemon: Daemon | None = None
        self._work = asyncio.create_task(self._run(given, shutdown))

    async def _run(self, given: FlannelSettings, shutdown: Shutdown) -> None:
        runner = None
        try:
            if given.healthz_port:
                from kvraft.layers.flannel import health  # an HTTP server takes a moment to load

                runner = await health.serve(given.healthz_ip, given.healthz_port)
            async with Kernel() as kernel, client(given) as store:
                self._daemon = Daemon(given, store, kernel, random.Random())
                await self._daemon.run()
            shutdown.begin(0)
        except KvraftError as error:
            _log.critical("%s", error)
            shutdown.begin(1)
        except Exception as error:
            shutdown.fatal(error)
        finally:
            if runner is not None:
                await runner.cleanup()

    def ready(self) -> bool:
        return self._daemon is not None and self._daemon.ready.is_set()

    def status(self) -> str:
        return "connected to all other subnets" if self.ready() else "joining the network"

    async def stop(self) -> None:
        self._work.cancel()
        await asyncio.wait((self._work,))


async def start(given: FlannelSettings, shutdown: Shutdown) -> FlannelServer:
    """Start the daemon; this is the `Start` callback of `program.daemon`."""
    return FlannelServer(given, shutdown)


def client(given: FlannelSettings) -> Client:
    """Create a client of the store. Raises KvraftError for invalid endpoints or TLS files."""
    try:
        return given.access.client()
    except InvalidStoreSettings as error:
        raise KvraftError(f"Failed to create SubnetManager: {error}") from error


if __name__ == "__main__":
    main()

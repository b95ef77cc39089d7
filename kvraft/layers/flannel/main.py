"""`kvraft-flanneld`: the entry point.

It exits with status 0 after a signal, or when its lease is lost. The kernel's state remains, so
that a restart interrupts no traffic.
"""

import asyncio
import logging
import os
import random
import signal
import sys
from functools import partial

from kvraft.client.client import Client
from kvraft.client.store_access import InvalidStoreSettings, has_lost_store
from kvraft.errors import KvraftError
from kvraft.layers.flannel import diagnostics, settings
from kvraft.layers.flannel.daemon import Daemon
from kvraft.layers.flannel.kernel import Kernel
from kvraft.layers.flannel.settings import FlannelSettings
from kvraft.lib import system
from kvraft.lib.program import daemon, logs, process
from kvraft.lib.program.daemon import Server, Shutdown
from kvraft.lib.program.flags import Exit
lazy from kvraft.layers.flannel import health

_log = logs.logger("flannel")


def main(argv: list[str] | None = None) -> None:
    options = settings.parse(sys.argv[1:] if argv is None else argv, os.environ)
    if isinstance(options, Exit):
        options.exit()
    system.exit_if(system.linux_only("kvraft-flanneld"))
    level = logging.DEBUG if options.v else logging.INFO
    logs.configure(level, formatter=process.log_formatter("text", os.environ))
    process.prepare()
    # Not uvloop, which does not support netlink.
    if options.status or options.check or options.cleanup:
        sys.exit(asyncio.run(run_action(options)))
    logs.emit(options.log_messages)
    outcome = asyncio.run(daemon.run(partial(start, options)))
    if isinstance(outcome, signal.Signals):
        _log.info("Exiting cleanly...")
        outcome = 0
    sys.exit(outcome)


async def run_action(options: FlannelSettings) -> int:
    """Run `-status`, `-check` or `-cleanup`; returns the exit status."""
    try:
        async with Kernel() as kernel, make_client(options) as store:
            if options.cleanup:
                return await diagnostics.clean_up(options, kernel, sys.stdout.write, store)
            action = diagnostics.show_status if options.status else diagnostics.check
            return await action(options, store, kernel, sys.stdout.write)
    except KvraftError as error:
        sys.stderr.write(f"{error}\n")
        return 1


class FlannelServer(Server):
    """The daemon as a `Server`."""

    def __init__(self, options: FlannelSettings, shutdown: Shutdown) -> None:
        self._daemon: Daemon | None = None
        self._store: Client | None = None
        self._work = asyncio.create_task(self._run(options, shutdown))

    async def _run(self, options: FlannelSettings, shutdown: Shutdown) -> None:
        runner = None
        try:
            if options.healthz_port:
                runner = await health.serve(
                    options.healthz_ip, options.healthz_port, self._store_problem
                )
            async with Kernel() as kernel, make_client(options) as store:
                self._store = store
                self._daemon = Daemon(options, store, kernel, random.Random())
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

    def _store_problem(self) -> str:
        if self._daemon is not None and self._daemon.is_unauthorized:
            return "the store rejects its credentials"
        if self._store is not None and has_lost_store(self._store):
            return "cannot reach the store"
        return ""

    def status(self) -> str:
        if problem := self._store_problem():
            return f"{problem}; routes are not updated"
        return "connected to all other subnets" if self.ready() else "joining the network"

    async def stop(self) -> None:
        self._work.cancel()
        await asyncio.wait((self._work,))


async def start(options: FlannelSettings, shutdown: Shutdown) -> FlannelServer:
    """Start the daemon; this is the `Start` callback of `program.daemon`."""
    return FlannelServer(options, shutdown)


def make_client(options: FlannelSettings) -> Client:
    """Create a client of the store. Raises KvraftError for invalid endpoints or TLS files."""
    try:
        return options.store_access.client()
    except InvalidStoreSettings as error:
        raise KvraftError(f"Failed to create SubnetManager: {error}") from error


if __name__ == "__main__":
    main()

"""Asks endpoints for signs of life, so that no request waits at a dead one.

`waits.py` decides when to ask and which requests give up; the director puts silent endpoints last.
This module does their I/O.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from kvraft.lib.clock import Clock
from kvraft.lib.program import logs
from kvraft.server.proxy.director import Director
from kvraft.server.proxy.limits import CHECK_TICK_S
from kvraft.server.proxy.waits import Waits

_log = logs.logger("proxy")


class HealthChecker:
    """The checks of one proxy.

    `is_alive` asks an endpoint, and answers within a second; `on_fatal` hears of a defect.
    """

    def __init__(
        self,
        director: Director,
        is_alive: Callable[[str], Awaitable[bool]],
        clock: Clock,
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self._director = director
        self._is_alive = is_alive
        self._on_fatal = on_fatal
        self.waits = Waits(clock)
        self._probes: dict[str, asyncio.Task[None]] = {}
        self._running: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Look after those who wait, from now on."""
        self._running = asyncio.create_task(self._probe_regularly())
        self._running.add_done_callback(self._ended)

    async def stop(self) -> None:
        """Stop all checks."""
        tasks = [*self._probes.values()]
        if self._running is not None:
            tasks.append(self._running)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    async def probe(self, endpoints: Iterable[str]) -> None:
        """Ask these endpoints at once; then the director has them in order."""
        if tasks := [self._start_probe(endpoint) for endpoint in endpoints]:
            await asyncio.wait(tasks)

    def mark_unresponsive(self, endpoint: str) -> None:
        """Note that an endpoint lets requests wait."""
        if self._director.mark_unresponsive(endpoint):
            _log.info("endpoint %s does not answer, the others are asked before it", endpoint)

    async def _probe_regularly(self) -> None:
        while True:
            await asyncio.sleep(CHECK_TICK_S)
            await self.probe(self.waits.due())

    def _start_probe(self, endpoint: str) -> asyncio.Task[None]:
        """Ask an endpoint, unless that is under way."""
        task = self._probes.get(endpoint)
        if task is None:
            task = self._probes[endpoint] = asyncio.create_task(self._check(endpoint))
            task.add_done_callback(lambda _: self._probes.pop(endpoint))
            task.add_done_callback(self._ended)
        return task

    async def _check(self, endpoint: str) -> None:
        responded = await self._is_alive(endpoint)
        if not responded:
            self.mark_unresponsive(endpoint)
        elif self._director.mark_responsive(endpoint):
            _log.info("endpoint %s answers again", endpoint)
        self.waits.checked(endpoint, responded)

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._on_fatal(error)

"""Status texts and journals of this machine's units, as `systemctl` and `journalctl` print them.

For a unit on another machine, clients ask the fleetd there.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from http import HTTPStatus
from typing import Final

from aiohttp import hdrs, web

from kvraft.errors import CallerError
from kvraft.layers.fleet.api.resources import RequestRefused
from kvraft.layers.fleet.backend import BackendError, UnitBackend

MAX_FOLLOWERS: Final = 64  # of journals: each holds a connection and, with systemd, a process
MAX_JOURNAL_LINES: Final = 10_000  # a megabyte or so; the machine itself has them all
EXIT_STATUS: Final = "X-Exit-Status"
"""The header with the exit status of `systemctl status`: 0 for a unit that is active."""

MACHINE_ID: Final = "X-Machine-Id"
"""The header with this machine's id, as several machines may have a unit."""

_NUMBER: Final = re.compile("[0-9]{1,9}")


class Output:
    """The answers about output."""

    def __init__(self, machine: str, backend: UnitBackend) -> None:
        self._machine = machine
        self._backend = backend
        self._followers: set[asyncio.Timeout] = set()

    async def status(self, request: web.Request) -> web.Response:
        """`.../status`"""
        text, code = await self._backend.status(request.match_info["name"])
        headers = {EXIT_STATUS: str(code), MACHINE_ID: self._machine}
        return web.Response(text=text, headers=headers)

    async def journal(self, request: web.Request) -> web.StreamResponse:
        """`.../journal?lines=10&follow=true&output=short`"""
        name, count = request.match_info["name"], _count(request.query.get("lines", "10"))
        output = request.query.get("output", "short")
        if request.query.get("follow") != "true":
            lines = self._backend.journal(name, count, output=output)
            return web.Response(text="".join([f"{line}\n" async for line in lines]))
        if len(self._followers) >= MAX_FOLLOWERS:
            message = f"{MAX_FOLLOWERS} clients follow journals here already"
            raise RequestRefused(HTTPStatus.TOO_MANY_REQUESTS, message)
        response = web.StreamResponse(headers={hdrs.CONTENT_TYPE: "text/plain; charset=utf-8"})
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout:
                self._followers.add(timeout)
                try:
                    await response.prepare(request)
                    await self._write_lines(name, count, output, response)
                finally:
                    self._followers.discard(timeout)
        return response

    async def _write_lines(
        self, name: str, count: int, output: str, response: web.StreamResponse
    ) -> None:
        """Write lines as they come, until the client leaves."""
        try:
            async for line in self._backend.journal(name, count, follow=True, output=output):
                await response.write(f"{line}\n".encode())
        except BackendError as error:  # too late for a status
            await response.write(f"{error}\n".encode())

    async def end_followers(self, _application: web.Application) -> None:
        """End the answers that would never end by themselves."""
        for timeout in self._followers:
            timeout.reschedule(asyncio.get_running_loop().time())


def _count(text: str) -> int:
    if not _NUMBER.fullmatch(text) or int(text) > MAX_JOURNAL_LINES:
        raise CallerError(f"lines: a number up to {MAX_JOURNAL_LINES} is needed")
    return int(text)

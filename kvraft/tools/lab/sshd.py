"""Runs the commands of `ssh` on the hosts of a lab, in the supervisor."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from kvraft.tools.lab import programs
from kvraft.tools.lab.programs import SSH_S

MAX_COMMAND_BYTES: Final = 64 << 10  # for another host; arrives in one piece
_STREAMS: Final = 3
# The terminal belongs to the caller's session, so a shell gets a new one.
_TERMINAL: Final = (
    f"import os, pty, sys;sys.exit(os.waitstatus_to_exitcode(pty.spawn({programs.SHELL!r})))"
)


class RunningHost(NamedTuple):
    """A host that is on: its name, its first process, and its root as in `programs.entrance`."""

    name: str
    init: int
    root: str


class SshServer:
    """Listens at a socket in the file system, which only the hosts see."""

    def __init__(self, path: str, find: Callable[[str], RunningHost | None]) -> None:
        """`find` gives the host with an address or a name, if it is on."""
        self._find = find
        self._listening = socket.socket(socket.AF_UNIX)
        self._listening.bind(path)
        self._listening.listen()
        self._listening.setblocking(False)

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as group:
            while True:
                connection, _ = await loop.sock_accept(self._listening)
                group.create_task(self._serve(connection))

    async def _serve(self, connection: socket.socket) -> None:
        """Run one command; it ends with its caller."""
        with connection, suppress(OSError, ValueError, TypeError):  # the request may be malformed
            connection.settimeout(SSH_S)
            data, streams, _, _ = await asyncio.to_thread(
                socket.recv_fds, connection, MAX_COMMAND_BYTES, _STREAMS
            )
            connection.setblocking(False)
            try:
                process = await self._start(*json.loads(data), *streams)
            finally:
                for stream in streams:
                    os.close(stream)
            if process is None:
                return
            loop = asyncio.get_running_loop()
            ended = asyncio.create_task(process.wait())
            gone = asyncio.create_task(loop.sock_recv(connection, 1))
            await asyncio.wait((ended, gone), return_when=asyncio.FIRST_COMPLETED)
            gone.cancel()
            if not ended.done():
                os.killpg(process.pid, signal.SIGHUP)
            code = await ended
            await loop.sock_sendall(connection, b"%d\n" % (code if code >= 0 else 128 - code))

    async def _start(
        self, host: str, command: str, terminal: str, in_: int, out: int, errors: int
    ) -> asyncio.subprocess.Process | None:
        found = self._find(host)
        if found is None:
            return None
        if command:
            words = ["sh", "-c", f"cd; {command}"]
        elif os.isatty(in_):
            words = [sys.executable, "-c", _TERMINAL]
        else:
            words = list(programs.SHELL)
        return await asyncio.create_subprocess_exec(
            *programs.entrance(found.init, found.root),
            *words,
            stdin=in_,
            stdout=out,
            stderr=errors,
            env=programs.environment(found.name, found.root, terminal),
            start_new_session=True,
        )

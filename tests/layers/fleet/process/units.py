"""Helpers for tests that run units on the process backend."""

import asyncio
import os
import select
import subprocess
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

from kvraft.layers.fleet.process.backend import ProcessBackend
from kvraft.layers.fleet.process.unit_directory import UnitDirectory
from kvraft.layers.fleet.unit_file import parse

PAUSE_S = 0.02
MACHINE = "0682a8f2b6f04ae5a1bbdc6ce4a49a65"

FILES = {
    "1.env": 'OPTS=-Dname="a b"\nPEM="one\ntwo"\n',
    "2.env": "GONE=1\nKEPT=kept\n",
    "who": "echo $(id -u) $(umask) $(ulimit -n) $(pwd)\ngrep -E 'CapBnd|NoNew' /proc/self/status\n",
    "ready.py": """import os, socket
address = os.environ["NOTIFY_SOCKET"].replace("@", chr(0))
with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as speaking:
    speaking.sendto(b"STATUS=serving\\nREADY=1", address)
os.execlp("sleep", "sleep", "1000")
""",
    "end": "echo $1 $SERVICE_RESULT $EXIT_CODE $EXIT_STATUS\n",
    "await": 'until test -e "${0%/*}/$1"; do sleep 0.1; done\n',
    "crash": 'echo ran; exec 2>/dev/null; until rm "${0%/*}/$1"; do sleep 0.1; done; exit 1\n',
    "quotes": r"""TITLE="Bob's shop"
SIZE='a 19" rack '
MIXED="'a b' 'c \"d\""
LONE="'"
ESCAPES='\x41 \d'
""",
}


def service(*lines, unit=""):
    """A service of these lines."""
    return parse("\n".join(("[Unit]", unit, "[Service]", *lines, "")))


async def start(backend, name, *lines, unit=""):
    """Load and start a service of these lines."""
    await backend.load(name, service(*lines, unit=unit))
    await backend.start(name)


def unit_in(directory, name):
    """Where a unit of `backend_in(directory)` lives."""
    return UnitDirectory(str(directory / "units"), name)


async def wait_for_state(backend, name, *states):
    """Wait until a unit is in one of these states, named as systemd does."""
    while (state := (await backend.states([name]))[name].sub) not in states:  # noqa: ASYNC110
        await asyncio.sleep(PAUSE_S)
    return state


async def at_rest(unit):
    """Wait until a unit has no runner; return its final state."""
    if (runner := unit.open_runner_pipe()) is not None:
        poll = select.poll()
        poll.register(runner, 0)
        await asyncio.to_thread(poll.poll)
        os.close(runner)
    return str(unit.status().state)


def is_alive(pid):
    """Whether a process runs; a zombie does not count."""
    try:
        return bool(Path(f"/proc/{pid}/environ").read_bytes())
    except FileNotFoundError, ProcessLookupError:
        return False


@asynccontextmanager
async def backend_in(directory, **options):
    """Units below a directory; none is left behind."""
    backend = ProcessBackend(str(directory / "units"), MACHINE, **options)
    try:
        yield backend
    finally:
        names = await backend.units()
        for name in names:
            await backend.unload(name)
        for name in names:
            await at_rest(unit_in(directory, name))


async def logged(backend, name):
    return [line async for line in backend.journal(name, 1000, output="cat")]


async def wait_for_line(backend, name, text):
    """Wait until a unit has logged this line."""
    async with aclosing(backend.journal(name, 1000, follow=True, output="cat")) as lines:
        async for line in lines:
            if line == text:
                return


def may_change_rights():
    """Whether this process is privileged enough to switch users and create mount namespaces."""
    return not subprocess.run(["unshare", "--mount", "true"], check=False).returncode

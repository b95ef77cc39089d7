"""The output of systemctl and journalctl for a unit, with their errors."""

from __future__ import annotations

import asyncio
import contextlib
from asyncio.subprocess import DEVNULL, PIPE, STDOUT, Process
from collections.abc import AsyncIterator
from typing import Final

from kvraft.layers.fleet.backend import BackendError

STATUS_TIMEOUT_S: Final = 30.0  # systemctl looks through the whole journal for the last lines
MAX_LINE_BYTES: Final = 1 << 20  # of the journal, which cuts what programs print at 48 KiB
_SINCE: Final = "StateChangeTimestampMonotonic"


async def unit_status(name: str, user: bool) -> tuple[str, int]:
    return await _systemctl(user, "status", "--no-pager", "-l", "--", name)


async def unchanged_since_s(name: str, user: bool) -> float:
    """The time of a unit's last change, by `time.monotonic`; 0 if there was none."""
    said, _ = await _systemctl(user, "show", f"--property={_SINCE}", "--", name)
    since_us = said.strip().removeprefix(f"{_SINCE}=")
    if not since_us.isdecimal():
        raise BackendError(f"systemctl does not say since when {name} is so: {said.strip()}")
    return int(since_us) / 1_000_000


async def _systemctl(user: bool, *words: str) -> tuple[str, int]:
    """Returns its output and its exit status."""
    scope = ["--user"] if user else []
    async with _running("systemctl", *scope, *words) as process:
        try:
            async with asyncio.timeout(STATUS_TIMEOUT_S):
                said, _ = await process.communicate()
        except TimeoutError:
            reason = f"systemctl {words[0]} {words[-1]} has not ended in {STATUS_TIMEOUT_S:.0f} s"
            raise BackendError(reason) from None
    return said.decode(errors="replace"), process.returncode or 0


async def unit_journal(
    name: str, user: bool, lines: int, *, follow: bool, output: str
) -> AsyncIterator[str]:
    unit = f"--user-unit={name}" if user else f"--unit={name}"
    words = [unit, "--no-pager", f"--lines={lines}", f"--output={output}"]
    if follow:
        words.append("--follow")
    async with _running("journalctl", *words) as process:
        assert process.stdout is not None
        try:
            async for line in process.stdout:
                yield line.decode(errors="replace").removesuffix("\n")
        except ValueError:
            reason = f"{name} has put out a line of more than {MAX_LINE_BYTES} bytes"
            raise BackendError(reason) from None


@contextlib.asynccontextmanager
async def _running(*command: str) -> AsyncIterator[Process]:
    """A program that ends with the block at the latest."""
    try:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT, limit=MAX_LINE_BYTES
        )
    except OSError as error:
        raise BackendError(f"{command[0]} cannot be run: {error.strerror}") from None
    try:
        yield process
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.communicate()  # to the end of the pipe, which closes it

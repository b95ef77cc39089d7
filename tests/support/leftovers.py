"""Ends the programs that a run of the tests leaves behind, however the run itself has ended.

A run that is killed cannot end its servers. So a small process beside it waits until it is gone,
then looks for what carries the mark of the run in its environment, and for all that this started.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

MARK: Final = "KVRAFT_TESTS"  # in the environment of all that a run starts
PATIENCE_S: Final = 10.0  # a leader hands over before it ends
POLL_S: Final = 0.1


def end_with_this_process() -> None:
    """End all that this process starts from now on, directly or not, soon after it."""
    if sys.platform != "linux":
        return
    # A run within a test of another one has a mark of its own.
    mark = f"{os.getpid()}-{time.time_ns()}"
    unmarked = {name: value for name, value in os.environ.items() if name != MARK}
    os.environ[MARK] = mark
    os.posix_spawn(
        sys.executable,
        [sys.executable, "-I", "-S", __file__, str(os.getpid()), mark],
        unmarked,
        # who reads what the run prints does not wait for this process too
        file_actions=[
            (os.POSIX_SPAWN_OPEN, stream, os.devnull, os.O_RDWR, 0) for stream in range(3)
        ],
        setpgroup=0,  # Ctrl-C is for the run; conda's Python has no setsid here
    )


def started_with(mark: str) -> set[int]:
    """The processes with this mark, and all below them: some have an environment of their own."""
    wanted = f"{MARK}={mark}".encode()
    found = set()
    children: dict[int, list[int]] = {}
    for place in Path("/proc").glob("[0-9]*"):
        try:
            parent = int((place / "stat").read_text().rpartition(")")[2].split()[1])
            children.setdefault(parent, []).append(int(place.name))
            if wanted in (place / "environ").read_bytes().split(b"\0"):
                found.add(int(place.name))
        except OSError:
            continue  # ended meanwhile, or of another user
    below = list(found)
    while below:
        more = set(children.get(below.pop(), ())) - found
        found |= more
        below += more
    return found


def send(number: int, processes: Iterable[int]) -> None:
    for process in processes:
        try:
            os.kill(process, number)
        except ProcessLookupError:
            pass  # ended meanwhile


def main(run: int, mark: str) -> None:
    """Wait for the end of the run; ask what is left to end, and kill what does not."""
    try:
        select.select([os.pidfd_open(run)], [], [])
    except ProcessLookupError:
        pass  # gone already
    left = started_with(mark)
    send(signal.SIGTERM, left)
    deadline = time.monotonic() + PATIENCE_S
    while left and time.monotonic() < deadline:
        time.sleep(POLL_S)
        # what has lost its parent may no longer be found by it
        left = {process for process in left if Path(f"/proc/{process}").exists()} | started_with(
            mark
        )
    send(signal.SIGKILL, left)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])

"""Stops the processes that a test run leaves behind, even if the run was killed.

A killed run cannot stop its servers. A small watchdog process therefore waits for the run to exit,
then stops each process that has the run's mark in its environment, and that process's descendants.
"""

import os
import signal
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

MARK: Final = "KVRAFT_TESTS"  # an environment variable that the run's processes inherit
GRACE_PERIOD_S: Final = 10.0  # a leader transfers leadership before it exits
POLL_S: Final = 0.1


def end_with_this_process() -> None:
    """Stop all future descendants of this process soon after it exits."""
    if sys.platform != "linux":
        return
    # A nested test run gets its own mark.
    mark = f"{os.getpid()}-{time.time_ns()}"
    unmarked = {name: value for name, value in os.environ.items() if name != MARK}
    os.environ[MARK] = mark
    os.posix_spawn(
        sys.executable,
        [sys.executable, "-I", "-S", __file__, str(os.getpid()), mark],
        unmarked,
        # otherwise a reader of the run's output would also wait for the watchdog
        file_actions=[
            (os.POSIX_SPAWN_OPEN, stream, os.devnull, os.O_RDWR, 0) for stream in range(3)
        ],
        setpgroup=0,  # Ctrl-C is for the run; conda's Python has no setsid here
    )


def started_with(mark: str) -> set[int]:
    """The marked processes and their descendants, which may have a different environment."""
    wanted = f"{MARK}={mark}".encode()
    found = set()
    children: dict[int, list[int]] = {}
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            parent = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
            children.setdefault(parent, []).append(int(entry.name))
            if wanted in (entry / "environ").read_bytes().split(b"\0"):
                found.add(int(entry.name))
        except OSError:
            continue  # already exited, or owned by another user
    pending = list(found)
    while pending:
        more = set(children.get(pending.pop(), ())) - found
        found |= more
        pending += more
    return found


def send(number: int, processes: Iterable[int]) -> None:
    for process in processes:
        try:
            os.kill(process, number)
        except ProcessLookupError:
            pass  # already exited


def main(run: int, mark: str) -> None:
    """Wait for the run to exit, then stop its processes: first SIGTERM, later SIGKILL."""
    # This polls, because conda's Pythons lack os.pidfd_open.
    while os.getppid() == run:
        time.sleep(POLL_S)
    left = started_with(mark)
    send(signal.SIGTERM, left)
    deadline = time.monotonic() + GRACE_PERIOD_S
    while left and time.monotonic() < deadline:
        time.sleep(POLL_S)
        # an orphan can no longer be found through its parent
        left = {process for process in left if Path(f"/proc/{process}").exists()} | started_with(
            mark
        )
    send(signal.SIGKILL, left)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])

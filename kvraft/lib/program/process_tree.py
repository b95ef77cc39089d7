"""Starts, finds, signals and reaps the descendants of a process on Linux.

A process that adopts orphans stays the ancestor of everything that it starts, including daemons and
processes of other users. The command supervisor and fleet's unit runner both rely on this.
"""

import contextlib
import ctypes
import os
import signal
from collections.abc import Callable, Iterator
from typing import Final, NoReturn

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NAME: Final = 15
_PR_SET_CHILD_SUBREAPER: Final = 36
# Fields of /proc/PID/stat, counted from the one after the name.
_STATE: Final = 0
_PARENT: Final = 1
_ARGUMENTS: Final = slice(45, 47)


def adopt_orphans(wanted: bool = True) -> None:
    """Become the parent of all descendants whose own parent exits, or stop doing so."""
    if ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, wanted, 0, 0, 0):
        raise OSError("cannot become a child subreaper")


def die_with_parent() -> None:
    """Get SIGKILL when the parent exits. The kernel clears this when the user changes."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


def set_title(title: bytes) -> None:
    """Replace the name and the command line that ps shows and pkill matches."""
    ctypes.CDLL(None).prctl(_PR_SET_NAME, title, 0, 0, 0)
    if addresses := _stat("self")[_ARGUMENTS]:
        start, end = map(int, addresses)
        ctypes.memset(start, 0, end - start)
        ctypes.memmove(start, title, max(0, min(len(title), end - start - 1)))


def fork(child_main: Callable[[], NoReturn]) -> int:
    """Call `child_main` in a new child, with all signals blocked; return the child's pid."""
    # Block signals until the child has replaced the handlers that it inherits.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    pid = -1
    try:
        pid = os.fork()
    finally:  # also if the fork fails
        if pid:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
    if pid == 0:
        child_main()
    return pid


def reap(options: int = 0) -> Iterator[tuple[int, int]]:
    """Process id and wait status of each child that has exited, or that `options` selects.

    Raises ChildProcessError if no child is left.
    """
    while (child := os.waitpid(-1, os.WNOHANG | options))[0]:
        yield child


def descendants(ancestor: int) -> list[int]:
    """All processes that a process has started, and those that these have started, and so on.

    Parents come first: a shell that is signaled after its child would report the child's death.
    """
    children: dict[int | None, list[int]] = {}
    for pid in all_pids():
        children.setdefault(parent(pid), []).append(pid)
    found: list[int] = []
    new = [ancestor]
    while new:
        new = [child for pid in new for child in children.get(pid, ())]
        found += new
    return found


def kill_all(ancestor: int) -> None:
    """Kill all descendants, including those that are forked meanwhile."""
    killed: set[int] = set()
    while new := [pid for pid in descendants(ancestor) if pid not in killed]:
        for pid in new:
            send(pid, signal.SIGKILL)
        killed.update(new)


def send(pid: int, number: int) -> None:
    """Signal a process; do nothing if it has exited or permission is denied."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)


def parent(pid: int) -> int | None:
    """Return the pid of a process's parent; None if the process has exited."""
    return int(fields[_PARENT]) if (fields := _stat(pid)) else None


def is_alive(pid: int) -> bool:
    """Whether the process exists and is not a zombie."""
    return bool(fields := _stat(pid)) and fields[_STATE] != "Z"


def is_stopped(pid: int) -> bool:
    """Whether a signal has suspended the process."""
    return bool(fields := _stat(pid)) and fields[_STATE] == "T"


def all_pids() -> list[int]:
    """List all pids; none if /proc is missing or belongs to another pid namespace."""
    if os.path.realpath("/proc/self") != f"/proc/{os.getpid()}":
        return []
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()]


def _stat(pid: int | str) -> list[str]:
    try:
        with open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:
            return file.read().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return []

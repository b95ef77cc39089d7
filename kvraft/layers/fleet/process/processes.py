"""Starts, finds, signals and reaps the processes of a unit.

The runner is a subreaper, so every process of a unit is its descendant and none can escape.
Processes that a previous runner left are found by a mark in their environment.
"""

import ctypes
import os
import select
import signal
import time
from collections.abc import Callable, Iterator
from typing import Final

from kvraft.layers.fleet.process.exit_status import Exit
from kvraft.lib.program.process_tree import (
    adopt_orphans,
    all_pids,
    descendants,
    fork,
    kill_all,
    reap,
    send,
)

# How long killed processes may take to disappear. That normally takes milliseconds, but longer on a
# machine that swaps.
KILL_TIMEOUT_S: Final = 30.0

# Re-exported: the other modules of this package handle processes through this one alone.
__all__ = ["adopt_orphans", "descendants", "fork", "kill_all", "send"]

MARK_VARIABLE: Final = "KVRAFT_UNIT"
"""The variable that names a unit's directory in the environment of all its processes. The runner
has it, too: what it forks keeps the runner's environment until the program begins."""
TRIGGER_PREFIX: Final = "MONITOR_"
"""The prefix of the variables that describe the unit whose exit triggered this one."""
LIBC: Final = ctypes.CDLL(None, use_errno=True)
_SYS_PIDFD_OPEN: Final = 434  # on all architectures except Alpha and MIPS
_KILL_INTERVAL_S: Final = 0.005
# How long to wait for another process to finish execve(2) before reading its environment. An execve
# takes a millisecond, or seconds from a slow disk.
_EXEC_TIMEOUT_S: Final = 5.0

_OUTPUT_DESCRIPTORS: Final = (1, 2)  # the descriptors of stdout and stderr


def reap_children() -> Iterator[tuple[int, Exit]]:
    """Reap and yield the children that have exited. Raises ChildProcessError if none is left."""
    for pid, how in reap():
        code = os.waitstatus_to_exitcode(how)
        yield pid, Exit(code) if code >= 0 else Exit(int(os.WCOREDUMP(how)), -code)


def open_pidfd(pid: int) -> int:
    """`os.pidfd_open`, which is missing if Python was built for old systems, as in our packages."""
    descriptor: int = LIBC.syscall(ctypes.c_long(_SYS_PIDFD_OPEN), pid, 0)
    if descriptor < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return descriptor


def find_marked(mark: str) -> list[int]:
    """Return the processes of a unit, except this one."""
    return list(_find_by_environment(_mark_matcher(mark)))


def kill_marked(mark: str) -> bool:
    """Kill the processes that a killed runner left; False if some survive."""
    return kill_by_environment(_mark_matcher(mark))


def _mark_matcher(mark: str) -> Callable[[bytes], bool]:
    assignment = f"{MARK_VARIABLE}={mark}".encode()
    return lambda environ: assignment in environ.split(b"\0")


def kill_by_environment(matches: Callable[[bytes], bool]) -> bool:
    """Kill all other processes whose environment `matches`, also those forked meanwhile.

    Returns False if some survive.
    """
    deadline_s = time.monotonic() + KILL_TIMEOUT_S
    while found := list(_find_by_environment(matches)):
        if time.monotonic() > deadline_s:
            return False
        for pid in found:
            send(pid, signal.SIGKILL)
        time.sleep(_KILL_INTERVAL_S)
    return True


def _find_by_environment(matches: Callable[[bytes], bool]) -> Iterator[int]:
    for pid in all_pids():
        try:
            if matches(_read_environment(pid)) and pid != os.getpid():
                yield pid
        except FileNotFoundError, ProcessLookupError, PermissionError:
            continue


def _read_environment(pid: int) -> bytes:
    """Read a process's environment. It is empty during execve(2), so wait for that to finish."""
    if environ := _read_proc_file(pid, "environ"):
        return environ
    deadline_s = time.monotonic() + _EXEC_TIMEOUT_S
    while _is_in_exec(pid) and time.monotonic() < deadline_s:
        time.sleep(_KILL_INTERVAL_S)
    return _read_proc_file(pid, "environ")


def _is_in_exec(pid: int) -> bool:
    """True if a process is busy, and has an address space but no code in it yet."""
    fields = _read_proc_file(pid, "stat").rpartition(b")")[2].split()
    state, size, code_start = fields[0], fields[20], fields[23]  # 3, 23 and 26 in proc(5)
    return state in b"RD" and size != b"0" and code_start == b"0"


def _read_proc_file(pid: int, name: str) -> bytes:
    with open(f"/proc/{pid}/{name}", "rb") as file:
        return file.read()


class OrphanedProcesses:
    """The processes that a killed runner left, as seen by the next; none until `adopt` is called.

    They are not its children: the kernel reports when one exits, but not how. What they start is
    found by its mark. Each still holds its output pipe, which the new runner reopens.
    """

    def __init__(self, mark: str, poll: select.poll) -> None:
        self._mark = mark
        self._poll = poll
        self._pids: dict[int, int] = {}  # pidfd -> PID

    def __iter__(self) -> Iterator[int]:
        return iter(self._pids.values())

    def __len__(self) -> int:
        return len(self._pids)

    def adopt(self) -> None:
        """Start watching the marked processes that are not known yet."""
        known = {*self._pids.values(), *descendants(os.getpid())}
        for pid in find_marked(self._mark):
            if pid in known:
                continue
            try:
                descriptor = open_pidfd(pid)
            except ProcessLookupError:
                continue
            self._pids[descriptor] = pid
            self._poll.register(descriptor, select.POLLIN)

    def ended(self, descriptor: int) -> int | None:
        """Return the process whose exit this descriptor signals, if any."""
        pid = self._pids.pop(descriptor, None)
        if pid is not None:
            self._poll.unregister(descriptor)
            os.close(descriptor)
        return pid

    def outputs(self) -> Iterator[tuple[int, int]]:
        """Reopen and yield each output pipe of the orphans, with the PID of one of its writers."""
        seen = set()
        for pid in self:
            for number in _OUTPUT_DESCRIPTORS:
                path = f"/proc/{pid}/fd/{number}"
                try:
                    pipe = os.readlink(path)
                    if pipe.startswith("pipe:") and pipe not in seen:
                        yield os.open(path, os.O_RDONLY | os.O_NONBLOCK), pid
                        seen.add(pipe)
                except OSError:
                    # The process has exited, or has closed the descriptor.
                    continue


def kernel_error(what: str = "") -> OSError:
    """Return an OSError for the errno of the last `LIBC` call."""
    number = ctypes.get_errno()
    reason = os.strerror(number)
    return OSError(number, f"{what}: {reason}" if what else reason)

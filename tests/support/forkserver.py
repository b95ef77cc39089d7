"""Members that need not load kvraft: forks of a process that has done so.

Loading it is most of what the start of a member costs, and the tests start hundreds. The process
has no threads and does nothing but fork; a fork calls the server's `main` as the command does.
"""

from __future__ import annotations

import atexit
import gc
import json
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import IO, Final, NoReturn

from jepsen_like.cluster.members import KVRAFT, launch

ROOT: Final = Path(__file__).parents[2]
# With PYTHONSAFEPATH an installed kvraft comes before the sources that lie here.
PROGRAM: Final = (
    f"import sys; sys.path.append({str(ROOT)!r}); from tests.support.forkserver import main; main()"
)
REQUEST_BYTES: Final = 1 << 20  # flags and environment
# All modules that servers load, so that edits of the sources meanwhile do not reach the forks.
LOADED: Final = (
    "kvraft.main",
    "kvraft.server.lifecycle",
    "kvraft.server.bootstrap.running_cluster",
)


class Fork(subprocess.Popen[bytes]):
    """A member, with what `subprocess.Popen` offers for a process without pipes."""

    def __init__(
        self, arguments: Sequence[str], log: IO[bytes], environment: Mapping[str, str]
    ) -> None:
        self._child_created = False  # for what it inherits: there is nothing to reap
        self.args = arguments
        self.stdin = self.stdout = self.stderr = None
        self.returncode = None
        request = json.dumps([arguments[len(KVRAFT) :], dict(environment), os.getcwd()])
        told, tell = os.pipe()
        socket.send_fds(_forkserver(), [request.encode()], [log.fileno(), tell])
        os.close(tell)
        self._told = os.fdopen(told, "rb", buffering=0)
        self.pid = int(self._told.readline())

    def poll(self) -> int | None:
        return self._ended(0)

    def wait(self, timeout: float | None = None) -> int:
        status = self._ended(None if timeout is None else timeout * 1000)
        if status is None:
            assert timeout is not None
            raise subprocess.TimeoutExpired(self.args, timeout)
        return status

    def _ended(self, timeout_ms: float | None) -> int | None:
        if self.returncode is None:
            poll = select.poll()
            poll.register(self._told, select.POLLIN)
            if poll.poll(timeout_ms):
                with self._told:
                    self.returncode = int(self._told.readline())
        return self.returncode


def start(
    arguments: Sequence[str], log: IO[bytes], environment: Mapping[str, str]
) -> subprocess.Popen[bytes]:
    """Start a server; one that is not kvraft's, or behind another command, as any program."""
    loaded_otherwise = any(
        name.startswith(("LD_", "PYTHON", "MALLOC_")) and os.environ.get(name) != value
        for name, value in environment.items()
    )
    if sys.platform != "linux" or loaded_otherwise or tuple(arguments[: len(KVRAFT)]) != KVRAFT:
        return launch(arguments, log, environment)
    return Fork(arguments, log, environment)


@cache
def _forkserver() -> socket.socket:
    """The socket for requests; the process behind it ends with this one."""
    ours, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with its:
        process = subprocess.Popen(
            [sys.executable, "-c", PROGRAM, str(its.fileno())],
            cwd=ROOT,
            pass_fds=[its.fileno()],
        )

    def end() -> None:
        ours.close()
        process.wait()

    atexit.register(end)
    return ours


# --- the process that forks ---------------------------------------------------------------------


def serve(requests: socket.socket) -> None:
    """Fork for each request; write the fork's pid into its pipe, and its exit code at the end."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the tests
    woken, wake = os.pipe()
    os.set_blocking(wake, False)
    signal.set_wakeup_fd(wake)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    pipes: dict[int, int] = {}
    while True:
        readable, _, _ = select.select([requests, woken], [], [])
        if woken in readable:
            os.read(woken, 4096)
            _tell_who_ended(pipes)
        if requests in readable:
            request, descriptors, _, _ = socket.recv_fds(requests, REQUEST_BYTES, 2)
            if not request:
                return
            log, tell = descriptors
            pid = os.fork()
            if pid == 0:
                _become_member(log, *json.loads(request))
            os.close(log)
            os.write(tell, b"%d\n" % pid)
            pipes[pid] = tell


def _tell_who_ended(pipes: dict[int, int]) -> None:
    while pipes:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if not pid:
            return
        tell = pipes.pop(pid)
        try:
            os.write(tell, b"%d\n" % os.waitstatus_to_exitcode(status))
        except BrokenPipeError:
            pass  # the test has ended
        os.close(tell)


def _become_member(
    log: int, flags: list[str], environment: dict[str, str], directory: str
) -> NoReturn:
    """In the fork: leave nothing of the process that it comes from, and run the server."""
    from kvraft.main import main

    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    nowhere = os.open(os.devnull, os.O_RDONLY)
    for stream, place in enumerate((nowhere, log, log)):
        os.dup2(place, stream)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor > 2:
            with suppress(OSError):  # the one that the list was read from
                os.close(descriptor)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[1:] = flags
    sys.orig_argv[:] = [*KVRAFT, *flags]
    status: object = 1
    try:
        main()
    except SystemExit as end:
        if isinstance(end.code, str):
            print(end.code, file=sys.stderr)
        status = end.code if isinstance(end.code, int) else int(end.code is not None)
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


def main() -> None:
    """Load what all members need, then serve."""
    for module in LOADED:
        import_module(module)
    gc.freeze()
    serve(socket.socket(fileno=int(sys.argv[1])))

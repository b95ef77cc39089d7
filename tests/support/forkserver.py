"""Starts members quickly, by forking a process that has already imported kvraft.

Imports take most of a member's startup time, and the tests start hundreds of members. The fork
server has no threads and only forks; each child calls the server's `main`, as the command does.
"""

import atexit
import gc
import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import IO, Final, NoReturn

from jepsen_like.cluster.members import KVRAFT, launch

ROOT: Final = Path(__file__).parents[2]
# With PYTHONSAFEPATH an installed kvraft takes precedence over this checkout.
PROGRAM: Final = (
    f"import sys; sys.path.append({str(ROOT)!r}); from tests.support.forkserver import main; main()"
)
REQUEST_BYTES: Final = 1 << 20  # flags and environment
# Imported up front, so that editing the sources during a run does not affect the forks.
LOADED: Final = (
    "kvraft.main",
    "kvraft.server.lifecycle",
    "kvraft.server.bootstrap.running_cluster",
)


class Fork(subprocess.Popen[bytes]):
    """A forked member, with the interface of a `subprocess.Popen` that has no pipes."""

    def __init__(
        self, arguments: Sequence[str], log: IO[bytes], environment: Mapping[str, str]
    ) -> None:
        self._child_created = False  # tells Popen that there is no child to reap
        self.args = arguments
        self.stdin = self.stdout = self.stderr = None
        self.returncode = None
        self._status_lock = threading.Lock()  # one thread may poll while another waits
        request = json.dumps([arguments[len(KVRAFT) :], dict(environment), os.getcwd()])
        status_reader, status_writer = os.pipe()
        socket.send_fds(_forkserver(), [request.encode()], [log.fileno(), status_writer])
        os.close(status_writer)
        self._status_reader = os.fdopen(status_reader, "rb", buffering=0)
        self.pid = int(self._status_reader.readline())

    def poll(self) -> int | None:
        return self._wait_for_status(0)

    def wait(self, timeout: float | None = None) -> int:
        status = self._wait_for_status(-1 if timeout is None else max(0, timeout))
        if status is None:
            assert timeout is not None
            raise subprocess.TimeoutExpired(self.args, timeout)
        return status

    def _wait_for_status(self, timeout_s: float) -> int | None:
        """A timeout of -1 is none."""
        if self._status_lock.acquire(timeout=timeout_s):
            try:
                if self.returncode is None:
                    self._read_status(timeout_s)
            finally:
                self._status_lock.release()
        return self.returncode

    def _read_status(self, timeout_s: float) -> None:
        poll = select.poll()
        poll.register(self._status_reader, select.POLLIN)
        if poll.poll(timeout_s * 1000):
            with self._status_reader:
                self.returncode = int(self._status_reader.readline())


def start(
    arguments: Sequence[str], log: IO[bytes], environment: Mapping[str, str]
) -> subprocess.Popen[bytes]:
    """Fork a member if possible; start any other command as an ordinary subprocess."""
    needs_new_interpreter = any(
        name.startswith(("LD_", "PYTHON", "MALLOC_")) and os.environ.get(name) != value
        for name, value in environment.items()
    )
    if (
        sys.platform != "linux"
        or needs_new_interpreter
        or tuple(arguments[: len(KVRAFT)]) != KVRAFT
    ):
        return launch(arguments, log, environment)
    return Fork(arguments, log, environment)


@cache
def _forkserver() -> socket.socket:
    """Start the fork server and return its request socket. The server exits with this process."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-c", PROGRAM, str(theirs.fileno())],
            cwd=ROOT,
            pass_fds=[theirs.fileno()],
        )

    def end() -> None:
        ours.close()
        process.wait()

    atexit.register(end)
    return ours


# --- the process that forks ---------------------------------------------------------------------


def serve(requests: socket.socket) -> None:
    """Fork for each request; write the fork's pid into the pipe, and later the exit code."""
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
            _report_exits(pipes)
        if requests in readable:
            request, descriptors, _, _ = socket.recv_fds(requests, REQUEST_BYTES, 2)
            if not request:
                return
            log, status_writer = descriptors
            pid = os.fork()
            if pid == 0:
                _become_member(log, *json.loads(request))
            os.close(log)
            os.write(status_writer, b"%d\n" % pid)
            pipes[pid] = status_writer


def _report_exits(pipes: dict[int, int]) -> None:
    while pipes:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if not pid:
            return
        status_writer = pipes.pop(pid)
        try:
            os.write(status_writer, b"%d\n" % os.waitstatus_to_exitcode(status))
        except BrokenPipeError:
            pass  # the test has ended
        os.close(status_writer)


def _become_member(
    log: int, flags: list[str], environment: dict[str, str], directory: str
) -> NoReturn:
    """In the child: reset the state inherited from the fork server, and run the member."""
    from kvraft.main import main

    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    devnull = os.open(os.devnull, os.O_RDONLY)
    for stream, source in enumerate((devnull, log, log)):
        os.dup2(source, stream)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor > 2:
            with suppress(OSError):  # the descriptor of listdir itself is closed already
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

"""Runs the check and reload commands of a resource.

Both may refer to the file as `{{.src}}` and `{{.dest}}`. A check is a template, as in confd. In a
reload only those two are replaced, so that `docker ps --format '{{.Names}}'` is left intact.

Each command leads a process group, so that a timeout also kills its children. `Commands` does not
wait for the end of the output, which a service started in the background may keep open
indefinitely.

Pid 1 of a container inherits all orphans and must reap them, but must not reap its own children
before `Commands` has read their status. So only `Commands` starts any.
"""

import contextlib
import logging
import os
import re
import signal
import threading
from collections.abc import Callable
from typing import IO, Final
lazy import subprocess
lazy import tempfile

from kvraft.errors import CallerError
from kvraft.layers.confd.logger import log
from kvraft.lib import system
from kvraft.lib.go.template import Template
from kvraft.lib.quoting import quote

# At most this much of a command's output is logged: the end, which usually has the error.
MAX_OUTPUT_BYTES: Final = 16 << 10

SHELL: Final = "/bin/sh"
FILE_FIELD: Final = re.compile(r"\{\{\s*\.(?:src|dest)\s*\}\}")

type _Hook = Callable[[], object]


class CommandError(CallerError):
    """A command has failed; the message has its exit status or signal."""


class CommandNotStarted(CommandError):
    """A command has not run, for example because the system is out of processes."""


class Commands:
    """Runs check and reload commands; thread-safe."""

    def __init__(self) -> None:
        """Commands keep the present limit of open files: a higher one breaks users of `select`."""
        self._descriptor_limit = system.descriptor_limit()
        self._lock = threading.Lock()
        # The value is True for a check command. `end` kills checks, but not reloads.
        self._running: dict[subprocess.Popen[bytes], bool] = {}
        self._is_init = False
        self._ended = False

    def check(
        self, text: str, src: str, dest: str, timeout_s: float | None, name: str = ""
    ) -> None:
        """Run a check command, which has no side effects. Raises CommandError, TemplateError.

        `name` is the last part of a key of `each`. The whole key is not offered, as it is not
        shell-safe.
        """
        fields = {"src": src, "dest": dest} | ({"name": name} if name else {})
        command = Template.parse("checkcmd", text, {}).render(fields)
        self._run(command, dest, timeout_s, is_check=True)

    def reload(
        self, text: str, dest: str, timeout_s: float | None, on_start: _Hook | None = None
    ) -> None:
        """Run a reload command. It has side effects, so it is not killed when the program exits.

        `on_start` is called right before the command starts, after any wait for other commands.
        """
        command = FILE_FIELD.sub(lambda _: dest, text)
        self._run(command, dest, timeout_s, is_check=False, on_start=on_start)

    def end(self) -> None:
        """Kill running checks, and start no more.

        Reloads still start, since their files are in place.
        """
        with self._lock:
            self._ended = True
            for process, is_check in self._running.items():
                if is_check:
                    _kill(process)

    def collect_orphans(self) -> None:
        """Reap orphans that have exited."""
        self._is_init = True
        how = os.WEXITED | os.WNOHANG | os.WNOWAIT
        with self._lock, contextlib.suppress(ChildProcessError):
            own = {process.pid for process in self._running}
            while (ended := os.waitid(os.P_ALL, 0, how)) and ended.si_pid not in own:
                os.waitpid(ended.si_pid, 0)

    def _run(
        self,
        command: str,
        dest: str,
        timeout_s: float | None,
        is_check: bool,
        on_start: _Hook | None = None,
    ) -> None:
        log.debug("Running %s", command)
        with contextlib.ExitStack() as stack:
            try:
                output = stack.enter_context(_output_file(dest))
                process = self._start(command, output, is_check, on_start)
            except OSError as error:
                raise CommandNotStarted(f"cannot start {quote(command)}: {error}") from None
            status = self._wait(process, timeout_s, is_check)
            text = _tail(output)
        if text:
            log.log(logging.DEBUG if status == 0 else logging.ERROR, "%s", quote(text))
        if status is None:
            raise CommandError(f"killed after {timeout_s:g} s: {command}")
        if status:
            raise CommandError(_describe(status))

    def _start(
        self, command: str, output: IO[bytes], is_check: bool, on_start: _Hook | None
    ) -> subprocess.Popen[bytes]:
        words = [SHELL, "-c", command]
        if system.descriptor_limit() != self._descriptor_limit:
            # A shell restores the limit, because `preexec_fn` can deadlock in a threaded process.
            words = [SHELL, "-c", f'ulimit -S -n {self._descriptor_limit}; exec "$0" "$@"', *words]
        with self._lock:
            if self._ended and is_check:
                raise CommandError("kvraft-confd is shutting down")
            if on_start:
                on_start()
            process = subprocess.Popen(
                words,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=system.child_environ(),
                start_new_session=True,
            )
            self._running[process] = is_check
        return process

    def _wait(
        self, process: subprocess.Popen[bytes], timeout_s: float | None, is_check: bool
    ) -> int | None:
        """Wait for the exit status; after the timeout, kill the command and return None."""
        try:
            return process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            _kill(process)
            process.wait()
            return None
        except BaseException:
            if is_check:
                _kill(process)
            raise
        finally:
            with self._lock:
                del self._running[process]
            if self._is_init:
                # `collect_orphans` stops at an exited command that is still in `_running`. Call it
                # again for the orphans that it could not reach.
                self.collect_orphans()


def _output_file(dest: str) -> IO[bytes]:
    """Create a file without a name; on a read-only root, only the directory of `dest` takes it."""
    try:
        return tempfile.TemporaryFile()
    except OSError:
        return tempfile.TemporaryFile(dir=os.path.dirname(dest) or os.curdir)


def _kill(process: subprocess.Popen[bytes]) -> None:
    """Kill the whole process group, unless its command has ended."""
    if process.poll() is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def _tail(output: IO[bytes]) -> str:
    size = output.seek(0, os.SEEK_END)
    output.seek(max(0, size - MAX_OUTPUT_BYTES))
    return output.read().decode(errors="replace")


def _describe(status: int) -> str:
    """Describe an exit status or signal in Go's wording."""
    if status >= 0:
        return f"exit status {status}"
    return f"signal: {(signal.strsignal(-status) or str(-status)).lower()}"

"""Runs the command of `kvraftctl lock` or `kvraft-confd -exec`, and can stop all that it starts.

    owner ─┬─ supervisor ── command ── ...
           └─ relay

The *supervisor* adopts orphans. If the command exits normally, the supervisor exits too and leaves
them running: the command's job may be to start a service. After a signal or a deadline, it stops
them all and exits after the last one. It is in a session of its own, so it still stops them if the
owner, or the owner's process group, is killed or suspended. If it is killed, the owner kills them.

The *command* stays in the owner's process group, and inherits what the owner inherited:
descriptors, terminal, environment, signal mask and ignored signals. So a signal to that group, such
as Ctrl-C, reaches the command directly and must not be forwarded as well. The kernel does not say
whether a signal was sent to a group; the *relay*, which is in the group too, finds out.
"""

import contextlib
import errno
import json
import math
import os
import resource
import select
import shutil
import signal
import socket
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, NoReturn

from kvraft.lib import system
from kvraft.lib.limits import GRACE_S
from kvraft.lib.program import process_tree

# If `_handle_leftovers` stops the processes that outlive the command, they get SIGTERM after this
# delay, so that a `tee` can write its last lines. A forwarded SIGTERM or a deadline is not delayed.
LEFTOVER_GRACE_S: Final = 2.0
# Deadlines are checked at least this often, because timers pause while a machine sleeps.
DEADLINE_POLL_S: Final = 1.0
# A forwarded signal counts as sent to the whole process group if the relay received it at most this
# long ago, which allows for heavy load. Signals in `_SUSPENDING_SIGNALS` have no time limit.
GROUP_SIGNAL_S: Final = 5.0
# A longer message between the processes is truncated and cannot be parsed. Most messages are a word
# and a few numbers, but `start` carries environment variables, which must fit.
MAX_SUPERVISOR_MESSAGE_BYTES: Final = 4096


_FAULT_SIGNALS: Final = {signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL}
_IGNORED_BY_PYTHON: Final = {signal.SIGPIPE, signal.SIGXFSZ}
_CATCHABLE_SIGNALS: Final = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
_SUSPENDING_SIGNALS: Final = {signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU}
FORWARDED: Final[Collection[int]] = (
    _CATCHABLE_SIGNALS - _FAULT_SIGNALS - _IGNORED_BY_PYTHON - {signal.SIGCHLD}
)
"""All signals but those that the kernel sends about the owner's own actions."""
FATAL: Final = {*FORWARDED} - _SUSPENDING_SIGNALS - {signal.SIGCONT, signal.SIGURG, signal.SIGWINCH}
"""The forwarded signals that terminate a process by default."""
# After these signals, as after SIGTERM, leftover processes are stopped even if the command exits
# with 0. SIGHUP is not among them, because it may mean "reload".
_INTERRUPTS: Final = {signal.SIGINT, signal.SIGQUIT}
_SHELL: Final = b"/bin/sh"
_CANNOT_RUN: Final = 126  # exit codes, as in shells
_NOT_FOUND: Final = 127
_SIGNAL_BASE: Final = 128


class Supervisor:
    """The owner's handle for one run of a command.

    It forks, so create it before any thread, connection or signal handler. After `start`, pass the
    signals in FORWARDED to `forward`, and call `poll` after each SIGCHLD. The owner adopts orphans,
    and has to reap them.
    """

    def __init__(self, name: str, command: Sequence[bytes], grace_s: float) -> None:
        """`name` begins the messages on stderr; `grace_s` is the time from SIGTERM to SIGKILL.

        If that is infinite, GRACE_S still applies after a crash of the command or of the owner.
        """
        self.pid = 0
        # `expired` reports whether the deadline passed before the command's processes had exited.
        self.expired = False
        self._name = name
        self._status: int | None = None
        self._channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            tree = _Tree(name, _Command(command), grace_s, theirs)
            self._helpers = [_fork(b"kv-supervisor", tree.supervise, self._channel)]
        self._relay, signals = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with signals:
            relay = _fork(b"kv-relay", lambda: _relay(signals, self._channel), self._relay)
        self._helpers.append(relay)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())

    def start(self, variables: Mapping[str, str]) -> None:
        """Start the command, with these variables added to its environment."""
        process_tree.adopt_orphans()
        _send(self._channel, "start", variables)
        self._read_report()

    def set_deadline(self, term_in_s: float, kill_in_s: float) -> None:
        """Have all processes stopped at these times, unless a later call postpones that."""
        _send(self._channel, "deadline", _now() + term_in_s, _now() + kill_in_s)

    def forward(self, number: int) -> None:
        """Forward a signal that the owner has received. SIGTERM stops all processes."""
        if not _send(self._relay, number):
            _send(self._channel, "forward", number, -math.inf)

    def send(self, pid: int, number: int) -> None:
        """Signal one process, if it still is one of the command's."""
        _send(self._channel, "send", pid, number)

    def poll(self) -> int | None:
        """The command's exit code or negated signal, once no process is left to wait for."""
        while self._status is None and _readable([self._channel], 0):
            if not self._read_report():
                process_tree.kill_all(os.getpid())
                if any(map(process_tree.is_alive, process_tree.descendants(os.getpid()))):
                    break
                _print_message(self._name, "the supervisor process died; killed the command")
                self._status = -signal.SIGKILL
        return self._status

    def close(self) -> None:
        """Stop the command if it still runs, and wait until all of its processes are gone."""
        self._relay.close()
        self._channel.close()
        while self._helpers:
            pid = self._helpers.pop()
            process_tree.send(pid, signal.SIGCONT)
            with contextlib.suppress(ChildProcessError):
                os.waitpid(pid, 0)

    def _read_report(self) -> bool:
        """Read and apply one report of the supervisor; return False if it has exited."""
        match _receive(self._channel):
            case ["started", pid]:
                self.pid = pid
            case ["suspended", number]:
                # A shell's job control sees only the owner, so the owner suspends itself with the
                # command.
                if process_tree.is_stopped(self.pid):
                    handler = signal.signal(number, signal.SIG_DFL)
                    signal.raise_signal(number)
                    signal.signal(number, handler)
            case ["leftovers"]:
                # The command has exited and left processes behind. Whether they are stopped depends
                # on the signals received, so the relay reports any signals not yet forwarded.
                if not _send(self._relay, "leftovers"):
                    _send(self._channel, "leftovers", [])
            case ["exited", status, expired]:
                self._status, self.expired = status, expired
            case _:
                return False
        return True


def catch_signals(numbers: Collection[int]) -> None:
    """Install no-op handlers, so that these signals only reach `signal.set_wakeup_fd`."""
    for number in numbers:
        signal.signal(number, lambda *_: None)


def exit_as(status: int) -> NoReturn:
    """Exit with a status of `Supervisor.poll`: shells and systemd tell signals from exit codes."""
    if status < 0:
        # A core dump of this process must not overwrite the command's core file.
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        if -status in _CATCHABLE_SIGNALS:
            signal.signal(-status, signal.SIG_DFL)
        signal.raise_signal(-status)
        # Pid 1 survives its own signal, and exits with the code that a shell would report.
        status = _SIGNAL_BASE - status
    os._exit(status)


class _Command:
    """A command line, and the signal state that this process inherited."""

    def __init__(self, words: Sequence[bytes]) -> None:
        self._words = list(words)
        self._owner = b"%d" % os.getpid()
        self._mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())
        self.ignored = {n for n in _CATCHABLE_SIGNALS if signal.getsignal(n) == signal.SIG_IGN}
        self.ignored -= _IGNORED_BY_PYTHON

    def execute(self, name: str, variables: Mapping[str, str]) -> NoReturn:
        """Replace this process, as execvp(3) does."""
        code, program = _CANNOT_RUN, self._words[0]
        try:
            # The command must not keep running if both the owner and the supervisor are killed.
            process_tree.die_with_parent()
            environ = self._environ() | {k.encode(): v.encode() for k, v in variables.items()}
            signal.set_wakeup_fd(-1)
            for number in _CATCHABLE_SIGNALS:
                signal.signal(number, signal.SIG_IGN if number in self.ignored else signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)
            program = shutil.which(program) or program
            try:
                os.execvpe(program, self._words, environ)
            except OSError as error:
                if error.errno != errno.ENOEXEC:
                    raise
            os.execve(_SHELL, [_SHELL, program, *self._words[1:]], environ)  # a script without #!
        except OSError as error:
            cause = os.strerror(error.errno or 0).lower()
            if error.errno == errno.ENOENT:
                code = _NOT_FOUND
                if shutil.which(program):
                    cause = "its interpreter does not exist; check the #! line and its line ending"
            _print_message(name, f"cannot run {os.fsdecode(program)}: {cause}")
        finally:
            os._exit(code)

    def _environ(self) -> dict[bytes, bytes]:
        environ = system.child_environ()
        # Sockets that systemd has passed to the owner are meant for the command.
        if environ.get(b"LISTEN_PID") == self._owner:
            environ[b"LISTEN_PID"] = b"%d" % os.getpid()
        return environ


class _Tree:
    """The command's processes, as the supervisor process manages them."""

    def __init__(self, name: str, command: _Command, grace_s: float, owner: socket.socket) -> None:
        self._name = name
        self._command = command
        self._grace_s = grace_s
        self._owner = owner
        self._owner_pid = os.getpid()
        self._group = os.getpgrp()
        self._main_pid = 0
        self._status: int | None = None
        self._started_s = math.inf
        self._deadline_term_s = self._deadline_kill_s = math.inf
        self._leftover_term_s = self._grace_kill_s = math.inf
        self._expired = False
        self._killed = False
        self._terminated: set[int] = set()  # the processes that have had SIGTERM
        # `_suspended_by` is the signal that has suspended the command. It returns to 0 when the
        # owner is notified or the command continues.
        self._suspended_by = 0
        self._suspend_requested = False
        self._received: set[int] = set()  # the signals that the owner has received
        self._leftovers_reported = False
        self._detached = False  # whether the remaining processes are left running

    def supervise(self) -> None:
        """Handle the owner's requests until the last process is gone or detached."""
        process_tree.adopt_orphans()
        while not self._main_pid:
            if not self._handle_request():
                return
        wakeups, wakeup_writer = socket.socketpair()
        wakeup_writer.setblocking(False)
        signal.set_wakeup_fd(wakeup_writer.fileno(), warn_on_full_buffer=False)
        catch_signals([signal.SIGCHLD])
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
        sources = [wakeups, self._owner]
        while self._reap() and not self._detached:
            self._report_suspension()
            if self._status is not None and not self._leftovers_reported:
                self._leftovers_reported = True
                self._report("leftovers")
            ready = _readable(sources, self._enforce_deadlines())
            if wakeups in ready:
                wakeups.recv(MAX_SUPERVISOR_MESSAGE_BYTES)
            if self._owner in ready and not self._handle_request():
                sources.remove(self._owner)
                self._limit_grace()
                self._terminate()
                self._grace_kill_s = min(self._grace_kill_s, _now() + self._grace_s)
        self._report("exited", self._status, self._expired)
        self._resume_owner()

    def _handle_request(self) -> bool:
        """Read and execute one request of the owner; return False if the owner has exited."""
        match _receive(self._owner):
            case ["start", variables]:
                self._start(variables)
            case ["deadline", term_s, kill_s]:
                if _now() < self._deadline_term_s:  # an expired deadline cannot be extended
                    self._deadline_term_s, self._deadline_kill_s = term_s, kill_s
            case ["forward", number, group_signaled_s]:
                self._forward(number, group_signaled_s)
            case ["leftovers", group_signals]:
                self._received.update(group_signals)
                self._handle_leftovers()
            case ["send", pid, number]:
                if pid in self._all_pids():
                    process_tree.send(pid, number)
            case _:
                return False
        return True

    def _start(self, variables: Mapping[str, str]) -> None:
        """Fork the command, which waits until this process has left the owner's process group."""

        def child_main() -> NoReturn:
            os.close(gate_writer)
            if not os.read(gate, 1):  # the supervisor was killed
                os._exit(_CANNOT_RUN)
            self._command.execute(self._name, variables)

        gate, gate_writer = os.pipe()
        # If SIGCHLD were ignored, the kernel would discard the exit statuses of children.
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        self._main_pid = process_tree.fork(child_main)
        self._started_s = _now()
        os.setsid()
        os.write(gate_writer, b".")
        self._report("started", self._main_pid)

    def _handle_leftovers(self) -> None:
        """Detach the processes that have outlived the command, unless a signal has ended it."""
        assert self._status is not None
        if self._terminated:
            return
        fatal = self._received & FATAL - self._command.ignored
        if fatal & {signal.SIGTERM, *_INTERRUPTS} or self._status < 0 or (fatal and self._status):
            self._leftover_term_s = _now() + LEFTOVER_GRACE_S
            if not fatal:
                self._limit_grace()
        else:
            self._detached = True

    def _limit_grace(self) -> None:
        """After a crash, nobody is there to follow up with SIGKILL."""
        if math.isinf(self._grace_s):
            self._grace_s = GRACE_S

    def _forward(self, number: int, group_signaled_s: float) -> None:
        self._received.add(number)
        # The owner may have been suspended before it could forward the signal that suspended it.
        recent = number in _SUSPENDING_SIGNALS or _now() - group_signaled_s < GROUP_SIGNAL_S
        to_group = recent and group_signaled_s > self._started_s
        if number in _SUSPENDING_SIGNALS or number == signal.SIGCONT:
            self._suspend_requested = number != signal.SIGCONT
        if number == signal.SIGTERM and not self._terminated:
            self._terminate(to_group)
        elif self._status is None:
            self._signal([self._main_pid], number, to_group)
        elif self._terminated or self._leftover_term_s < math.inf:
            # Leftover processes get the signal only if they are being stopped. Processes that may
            # be left running must not get it.
            self._signal(self._all_pids(), number, to_group)

    def _reap(self) -> bool:
        """Collect the status changes of all children; return False if no child is left."""
        try:
            for pid, status in process_tree.reap(os.WUNTRACED | os.WCONTINUED):
                if pid != self._main_pid or self._status is not None:
                    continue
                self._suspended_by = os.WSTOPSIG(status) if os.WIFSTOPPED(status) else 0
                if os.WIFEXITED(status) or os.WIFSIGNALED(status):
                    self._status = os.waitstatus_to_exitcode(status)
                elif os.WIFCONTINUED(status):
                    self._resume_owner()
        except ChildProcessError:
            return False
        return True

    def _report_suspension(self) -> None:
        """Suspend the owner for job control, but not for a SIGSTOP to the command alone."""
        if self._suspended_by == signal.SIGSTOP and self._suspend_requested:
            self._suspended_by = signal.SIGTSTP
        if self._suspended_by in _SUSPENDING_SIGNALS:
            self._report("suspended", self._suspended_by)
            self._suspended_by = 0

    def _enforce_deadlines(self) -> float:
        """Send the signals that are due; returns the seconds until the next check."""
        now_s = _now()
        kill_s = min(self._deadline_kill_s, self._grace_kill_s)
        self._expired |= now_s >= self._deadline_term_s
        if now_s >= kill_s:
            if self._status is None:
                process_tree.send(self._main_pid, signal.SIGKILL)
            process_tree.kill_all(os.getpid())
            # The message follows the kill, because writing to stderr may block.
            if not self._killed:
                _print_message(self._name, "the command did not stop in time; sent SIGKILL")
            self._killed = True
        elif self._terminated:
            # A process that was forked during SIGTERM has missed it, and has lost its parent.
            missed = [pid for pid in self._all_pids() if pid not in self._terminated]
            orphans = [pid for pid in missed if process_tree.parent(pid) == os.getpid()]
            self._signal(orphans, signal.SIGTERM)
        elif self._expired:
            self._terminate()
        elif now_s >= self._leftover_term_s:
            self._terminate()
            _print_message(self._name, "the command left processes running; sent them SIGTERM")
        times = (self._deadline_term_s, self._leftover_term_s, kill_s, self._grace_kill_s)
        return min([DEADLINE_POLL_S, *(due_s - now_s for due_s in times if due_s > now_s)])

    def _terminate(self, skip_group: bool = False) -> None:
        """Send SIGTERM to all processes and begin the grace period; later calls do nothing."""
        if not self._terminated:
            self._grace_kill_s = min(self._grace_kill_s, _now() + self._grace_s)
            self._signal(self._all_pids(), signal.SIGTERM, skip_group)

    def _signal(self, pids: list[int], number: int, skip_group: bool = False) -> None:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                if not (skip_group and os.getpgid(pid) == self._group):
                    process_tree.send(pid, number)
            if number == signal.SIGTERM:
                self._terminated.add(pid)
                if process_tree.is_stopped(pid):
                    process_tree.send(pid, signal.SIGCONT)

    def _all_pids(self) -> list[int]:
        """Return the pids of the command's processes; without /proc, only that of the main one."""
        return process_tree.descendants(os.getpid()) or (
            [self._main_pid] if self._status is None else []
        )

    def _report(self, *message: object) -> None:
        if _send(self._owner, *message):
            process_tree.send(self._owner_pid, signal.SIGCHLD)

    def _resume_owner(self) -> None:
        if os.getppid() == self._owner_pid and process_tree.is_stopped(self._owner_pid):
            process_tree.send(self._owner_pid, signal.SIGCONT)


def _relay(owner: socket.socket, supervisor: socket.socket) -> None:
    """Forward each of the owner's signals, with the time when this process also received it."""
    process_tree.die_with_parent()
    received_s: dict[int, float] = {}
    signal.set_wakeup_fd(-1)
    for number in FORWARDED:
        signal.signal(number, lambda number, _: received_s.update({number: _now()}))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, FORWARDED)
    while message := _receive(owner):
        if message == ["leftovers"]:
            _send(supervisor, "leftovers", list(received_s.copy()))
            continue
        number = message[0]
        # SIGCONT discards pending stop signals, so this process may have missed the stop signal.
        # Use the time of SIGCONT instead.
        if number in _SUSPENDING_SIGNALS and signal.SIGCONT in received_s:
            received_s[number] = received_s[signal.SIGCONT]
        _send(supervisor, "forward", number, received_s.pop(number, -math.inf))


def _fork(title: bytes, work: Callable[[], None], owners_end: socket.socket) -> int:
    def child_main() -> NoReturn:
        try:
            owners_end.close()
            # With its own title, this process survives `pkill -9 kvraftctl`.
            process_tree.set_title(title)
            work()
        except BaseException:
            sys.excepthook(*sys.exc_info())
        finally:
            os._exit(0)

    return process_tree.fork(child_main)


def _send(channel: socket.socket, *message: object) -> bool:
    """Send a message as JSON; return False if either end of the channel is closed."""
    try:
        channel.send(json.dumps(message).encode())
    except OSError:
        return False
    return True


def _receive(channel: socket.socket) -> Any:
    """The next message; None if the other process is gone."""
    try:
        return json.loads(channel.recv(MAX_SUPERVISOR_MESSAGE_BYTES) or "null")
    except ConnectionResetError:
        # The kernel reports a reset only once, ahead of the messages that are still queued.
        return _receive(channel)


def _readable(sources: list[socket.socket], timeout_s: float) -> list[socket.socket]:
    # `select.select` would fail if more than about 1,000 descriptors were inherited.
    poll = select.poll()
    for source in sources:
        poll.register(source, select.POLLIN)
    ready = dict(poll.poll(timeout_s * 1000))
    return [source for source in sources if source.fileno() in ready]


def _print_message(name: str, text: str) -> None:
    with contextlib.suppress(OSError):
        os.write(2, os.fsencode(f"{name}: {text}\n"))


def _now() -> float:
    """Return the boot time in seconds: like a lock's TTL, it also runs during system suspend."""
    return system.boot_time()

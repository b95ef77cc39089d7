"""Runs a server or daemon from startup to shutdown, and reports its state to systemd.

Every daemon except confd calls `run` with a function that starts its `Server`. SIGINT and SIGTERM
stop it gracefully, and a second one immediately. SIGHUP reloads its files, unless the terminal has
closed. SIGUSR1 is ignored, as in etcd.

Invariant: when `run` returns, `start` has returned or been cancelled, and its server has stopped.
"""

import asyncio
import logging
import os
import signal
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final

from kvraft.errors import StorageError
from kvraft.lib import system
from kvraft.lib.files import has_terminal
from kvraft.lib.program import logs, memory, process, watchdog
from kvraft.lib.program.background import log_errors, logged_task
from kvraft.lib.program.notify import Notifier
from kvraft.lib.program.process import ExitStatus, StartRefused, count_descriptors
from kvraft.lib.system import loops

# A daemon that was started from a terminal exits if the terminal or the shell disappears within
# this time after SIGHUP. Either may still exist when the signal arrives.
HANGUP_S: Final = 2
HANGUP_POLL_S: Final = 0.05  # interval of those checks

_SIGNAL_NAMES: Final = {signal.SIGINT: "interrupt", signal.SIGTERM: "terminated"}
SHUTDOWN_SIGNALS: Final = tuple(_SIGNAL_NAMES)
_TICK_S: Final = 1.0
_WAITING_TICK_S: Final = 0.05
_EXTENSION_S: Final = 120.0
"""The extra time for a startup that reads a large log or waits for other members."""
_EXTEND_EVERY_S: Final = 30.0
_DESCRIPTOR_CHECK_S: Final = 5.0
_REPEAT_WARNING_S: Final = 60.0
"""Once a minute is enough for a warning that stays true."""
_MEMORY_WARNING_RATIO: Final = 0.8

_log = logs.logger("etcdserver")
_os_log = logs.logger("osutil")


class Server(ABC):
    """The interface of a member, proxy or daemon to `run`."""

    @abstractmethod
    def ready(self) -> bool:
        """Whether clients are served."""

    @abstractmethod
    def status(self) -> str:
        """A one-line status for operators."""

    # The default does nothing, because some servers have no files to reload.
    def reload(self) -> None:  # noqa: B027
        """Reload files that may have been renewed, such as certificates."""

    # The default does nothing, because only members can be Raft leaders.
    async def transfer_leadership(self) -> None:  # noqa: B027
        """Called before `stop` when a signal ends the process."""

    @abstractmethod
    async def stop(self) -> None:
        """Stop gracefully."""


class Shutdown:
    """The shutdown of the process: whether it has begun, and the exit status."""

    def __init__(self) -> None:
        self.future: asyncio.Future[ExitStatus] = asyncio.get_running_loop().create_future()

    def begin(self, exit_status: ExitStatus) -> None:
        """Begin the shutdown. Later calls are ignored, but a second signal kills the process."""
        if not self.future.done():
            self.future.set_result(exit_status)
        elif isinstance(exit_status, signal.Signals):
            _os_log.log(
                logs.NOTICE,
                "received %s signal again, exiting immediately",
                _SIGNAL_NAMES[exit_status],
            )
            process.die_by(exit_status)

    def fatal(self, error: BaseException) -> None:
        """Log an error that ends the process, and stop, acknowledging nothing more."""
        memory.exit_if_exhausted(error)
        _log.critical("%s", error, exc_info=None if isinstance(error, StorageError) else error)
        logging.shutdown()
        if isinstance(error, StorageError):
            # The disk's state is unknown, so a graceful shutdown must not write to it.
            os._exit(1)
        self.begin(1)


type Start = Callable[[Shutdown], Coroutine[Any, Any, Server]]
"""Starts the server, or raises StartRefused; the server uses the `Shutdown` for later errors."""


async def run(
    start: Start,
    signals: Sequence[signal.Signals] = SHUTDOWN_SIGNALS,
    *,
    abort_if_hung: bool = True,
) -> ExitStatus:
    """Run a server until one of the signals or a failure ends it.

    `abort_if_hung` applies between startup and shutdown, which may block the loop for long.
    """
    loop = asyncio.get_running_loop()
    memory.exit_on_exhaustion(loop)
    shutdown = Shutdown()
    for number in signals:
        loops.on_signal(loop, number, partial(shutdown.begin, number))
    hangup = Hangup()
    hangup.handle(lambda: None)  # there is nothing to reload yet
    notifier = Notifier(os.environ)
    starting = asyncio.ensure_future(start(shutdown))
    while not starting.done() and not shutdown.future.done():
        notifier.still_starting(_EXTENSION_S)
        await asyncio.wait(
            (starting, shutdown.future),
            timeout=_EXTEND_EVERY_S,
            return_when=asyncio.FIRST_COMPLETED,
        )
    # A signal may arrive during startup, for example while the server waits for its peers.
    if not starting.done():
        starting.cancel()
        await asyncio.wait((starting,))
    if starting.cancelled():
        return _log_shutdown(await shutdown.future)
    memory.exit_if_exhausted(starting.exception())
    try:
        server = starting.result()
    except StartRefused as refusal:
        logs.emit(refusal.lines)
        # Until the next attempt, `systemctl status` shows this instead of the log.
        notifier.status(" ".join(line.text for line in refusal.lines))
        notifier.close()
        return refusal.code
    return await _serve(server, shutdown, notifier, hangup, abort_if_hung)


async def _serve(
    server: Server, shutdown: Shutdown, notifier: Notifier, hangup: Hangup, abort_if_hung: bool
) -> ExitStatus:
    reporter = StatusReporter(server, notifier)

    def reload() -> None:
        notifier.reloading()
        server.reload()
        notifier.ready()

    hangup.handle(reload)
    reporter.start()
    if abort_if_hung:
        await watchdog.watch_loop(until=shutdown.future)
    exit_status = _log_shutdown(await shutdown.future)
    notifier.stopping()
    if isinstance(exit_status, signal.Signals):
        await server.transfer_leadership()
    await server.stop()
    await reporter.stop()
    notifier.close()
    return exit_status


def _log_shutdown(exit_status: ExitStatus) -> ExitStatus:
    if isinstance(exit_status, signal.Signals):
        _os_log.log(logs.NOTICE, "received %s signal, shutting down...", _SIGNAL_NAMES[exit_status])
    return exit_status


class Hangup:
    """Distinguishes the two meanings of SIGHUP: the terminal has closed, or reload the files.

    When the terminal closes or the shell exits, the process dies of the signal immediately, like
    most programs: a graceful stop would still hold the ports at the next start. Without a terminal,
    or with `nohup`, the signal always means reload. Create this at startup: the terminal at that
    time decides.
    """

    def __init__(self) -> None:
        # `nohup` makes a process ignore the signal, and Windows does not have it.
        ignored = system.WINDOWS or signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
        self._from_terminal = not ignored and has_terminal()

    def handle(self, reload: Callable[[], None]) -> None:
        """From now on call `reload` when files are to be read again; needs a running loop."""
        if not system.WINDOWS:
            asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, self._on_signal, reload)

    def _on_signal(self, reload: Callable[[], None]) -> None:
        if self._from_terminal:
            now_s = asyncio.get_running_loop().time()
            self._die_with_terminal(os.getppid(), now_s + HANGUP_S)
        reload()

    def _die_with_terminal(self, parent: int, deadline_s: float) -> None:
        """Exit if the terminal or the shell is gone; either may happen just after the signal."""
        if not has_terminal() or os.getppid() != parent:
            process.die_by(signal.SIGHUP)
        loop = asyncio.get_running_loop()
        if loop.time() < deadline_s:
            loop.call_later(HANGUP_POLL_S, self._die_with_terminal, parent, deadline_s)


class StatusReporter:
    """Reports a server's status to systemd, flushes merged log lines, and warns about limits.

    One timer does this every second, and more often until readiness has been reported.
    """

    def __init__(self, server: Server, notifier: Notifier) -> None:
        self._server = server
        self._notifier = notifier
        self._awaiting_ready = notifier.connected
        self._timer: asyncio.TimerHandle | None = None
        self._descriptor_check: asyncio.Task[None] | None = None
        self._next_extension_s = self._next_descriptor_check_s = self._next_warning_s = 0.0
        self._next_memory_check_s = 0.0

    def start(self) -> None:
        self._notifier.start_watchdog()
        self._tick()

    async def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._descriptor_check is not None:
            await asyncio.gather(self._descriptor_check, return_exceptions=True)
        logs.flush_repeats()

    def _tick(self) -> None:
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        with log_errors("status report"):
            self._report(now_s)
        if now_s >= self._next_descriptor_check_s:
            self._next_descriptor_check_s = now_s + _DESCRIPTOR_CHECK_S
            self._descriptor_check = logged_task(self._check_descriptors(), "descriptors")
        self._timer = loop.call_later(
            _WAITING_TICK_S if self._awaiting_ready else _TICK_S, self._tick
        )
        logs.flush_repeats()
        if now_s >= self._next_memory_check_s:
            self._next_memory_check_s = now_s + (_REPEAT_WARNING_S if _warn_of_memory() else 0)

    def _report(self, now_s: float) -> None:
        if not self._notifier.connected:
            return
        if self._awaiting_ready and self._server.ready():
            self._awaiting_ready = False
            self._notifier.ready()
        elif self._awaiting_ready and now_s >= self._next_extension_s:
            self._next_extension_s = now_s + _EXTEND_EVERY_S
            self._notifier.still_starting(_EXTENSION_S)
        self._notifier.status(self._server.status())

    async def _check_descriptors(self) -> None:
        limit = system.descriptor_limit()
        if limit == system.NO_LIMIT:
            return
        used = await asyncio.to_thread(count_descriptors)
        now_s = asyncio.get_running_loop().time()
        if used >= limit // 5 * 4 and now_s >= self._next_warning_s:
            self._next_warning_s = now_s + _REPEAT_WARNING_S
            _log.warning(
                "80%% of the file descriptor limit is used [used = %d, limit = %d]", used, limit
            )


def _warn_of_memory() -> bool:
    """Warn if a memory limit is near; returns whether one is."""
    usage = memory.nearest_limit()
    if usage.ratio < _MEMORY_WARNING_RATIO:
        return False
    _log.warning(
        "%d%% of the %s is used [used = %d, limit = %d]: %s; if many keys were deleted, restart "
        "the process, since only that frees all their memory",
        100 * usage.ratio,
        *usage,
        memory.ADVICE,
    )
    return True

"""`lock`: runs a command on one machine at a time.

The supervisor knows when the lock can expire, and stops all of the command's processes before that,
even if this process is killed or suspended.
"""

import asyncio
import contextlib
import math
import signal
import socket
from collections.abc import Iterator
from functools import partial
from typing import Final

from kvraft.client.claim import Claim
from kvraft.client.errors import ClientError, LockTimeout, Unauthorized
from kvraft.client.lock_queue import queue_nodes
from kvraft.client.once import Period
from kvraft.lib.program import process_tree
from kvraft_cli.extra_command import (
    CommandFailed,
    Parser,
    Settings,
    add_value,
    duration_parser,
    parse_key,
    print_line,
)
lazy from kvraft.client.client import Client
lazy from kvraft.client.held_lock import MutexBase
lazy from kvraft.lib.program.supervisor import (
    DEADLINE_POLL_S,
    FATAL,
    FORWARDED,
    Supervisor,
    catch_signals,
    exit_as,
)
lazy from kvraft_cli.context import Context

# The command gets SIGTERM when only 1/6 of the lock's TTL is left, which gives it time to exit.
TERM_TTL_DIVISOR: Final = 6
# The command gets SIGKILL when only 1/30 of the TTL is left, so that it is gone before the expiry.
KILL_TTL_DIVISOR: Final = 30
# The longest delay until SIGKILL if the lock is lost before SIGTERM is due, for example because its
# key was deleted. It is short, because the next holder may be running.
LOCK_LOST_GRACE_S: Final = 2

EPILOG: Final = """\
COMMAND starts once the lock is acquired. When it exits, the lock is released, and its background
processes keep running. Signals are forwarded. On SIGTERM, all processes get SIGTERM, and the lock
is held until they are gone. If the lock is lost, they get SIGTERM, then SIGKILL.
KVRAFT_FENCE is set to a fencing token that increases from holder to holder.

examples:
  30 2 * * * kvraftctl lock --once-per 1h nightly -- report     (crontab of each machine)
  ExecStart=kvraftctl lock mailer -- mailer                     (unit on each machine)
  kvraftctl lock --claim tcp://10.0.0.1:8786 /dask/scheduler -- dask scheduler

exit status: that of COMMAND; 0 if --once-per skips it; 2 invalid arguments, no permission, a full
quota, or no server is reachable; 75 the lock is taken (--try, --wait); 76 the lock was lost
"""
EXIT_LOCK_HELD: Final = 75
EXIT_LOCK_LOST: Final = 76
_COMMAND_NAME: Final = "kvraftctl lock"


def add_arguments(parser: Parser) -> None:
    parser.usage = "%(prog)s [options] NAME -- COMMAND [ARGUMENT ...]"
    name = "name of the lock, the same on all machines"
    parser.add_argument("name", type=parse_key, metavar="NAME", help=name)
    waiting = parser.add_mutually_exclusive_group()
    at_once = "do not wait if the lock is taken"
    waiting.add_argument("--try", dest="wait", action="store_const", const=0, help=at_once)
    add_value(
        waiting,
        "--wait",
        "DURATION",
        "wait at most this long (default: no limit)",
        duration_parser(0),
    )
    period = "do nothing if COMMAND has started on any machine within this time, such as 1h"
    add_value(parser, "--once-per", "DURATION", period, parse_ttl)
    add_value(parser, "--claim", "VALUE", "lock the key NAME itself, and set it to this value")
    ttl = "time until the lock of a machine that is down expires (default: 30s)"
    add_value(parser, "--ttl", "DURATION", ttl, partial(parse_ttl, lowest=1), 30)
    grace = "time from SIGTERM to SIGKILL (default: no limit while the lock is held)"
    add_value(parser, "--kill-after", "DURATION", grace, duration_parser(0), math.inf)


def parse_ttl(text: str, lowest: float = 0) -> int:
    """Parse a duration for the TTL of a key, rounding up to whole seconds."""
    return max(1, math.ceil(duration_parser(lowest)(text)))


async def run(context: Context, settings: Settings) -> int:
    """Run the command under the lock and return its exit code, or die of the fatal signal."""
    if settings.name == "/":
        raise CommandFailed("NAME is empty: use a name such as `nightly`")
    with contextlib.closing(
        Supervisor(_COMMAND_NAME, settings.command, settings.kill_after)
    ) as supervisor:
        async with context.client() as client:
            status = await _Job(context, settings, client, supervisor).run()
    if status < 0:
        exit_as(status)
    return status


class _Job:
    """Acquires the lock, runs the command, and releases the lock."""

    def __init__(
        self, context: Context, settings: Settings, client: Client, supervisor: Supervisor
    ) -> None:
        self._stderr = context.stderr
        self._settings = settings
        self._client = client
        self._supervisor = supervisor
        self._interrupted_by = 0
        self._changed = asyncio.Event()
        self._lock: MutexBase = client.lock(settings.name, ttl=settings.ttl)
        if settings.claim is not None:
            # A key with the same value may belong to another run of the same crontab line.
            self._lock = Claim(
                client, settings.name, settings.claim, ttl=settings.ttl, resume=False
            )
        self._period = None
        if settings.once_per:
            self._period = Period(client, settings.name, settings.once_per)

    async def run(self) -> int:
        """Run the job; return an exit code, or a negated signal number."""
        try:
            with self._receiving_signals():
                return await self._run_locked()
        except asyncio.CancelledError:
            self._report("interrupted")
            # `_interrupted_by` is 0 if asyncio handled SIGINT before our handlers were installed.
            return -(self._interrupted_by or signal.SIGINT)
        except Unauthorized as error:
            raise CommandFailed(f"cannot lock {self._lock.directory}: {error}") from None

    @contextlib.contextmanager
    def _receiving_signals(self) -> Iterator[None]:
        """Receive signals through a wakeup socket.

        `add_signal_handler` does not work: uvloop rejects SIGCHLD, and reports some signals twice.
        """
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert task is not None
        numbers, writer = socket.socketpair()
        with numbers, writer:
            writer.setblocking(False)
            before = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
            loop.add_reader(numbers, lambda: self._on_signal(numbers.recv(1)[0], task))
            catch_signals(
                [signal.SIGCHLD, *(n for n in FATAL if signal.getsignal(n) != signal.SIG_IGN)]
            )
            try:
                yield
            finally:
                loop.remove_reader(numbers)
                signal.set_wakeup_fd(before)

    async def _run_locked(self) -> int:
        # The first check keeps machines that start together from queuing behind the one that runs.
        if not await self._is_due():
            return 0
        try:
            if not await self._acquire():
                return EXIT_LOCK_HELD
            try:
                return await self._run_command() if await self._is_due() else 0
            finally:
                self._supervisor.close()
                await self._lock.release()
        finally:
            # If the command never started, remove the mark of --once-per, so that another machine
            # can run the command.
            if self._period is not None and not self._supervisor.pid:
                await self._period.withdraw()

    async def _is_due(self) -> bool:
        return self._period is None or await self._period.start()

    async def _acquire(self) -> bool:
        lock, wait_s = self._lock, self._settings.wait
        # Waiting continues through outages; the first try shows whether there is a server at all.
        if await lock.try_acquire():
            return True
        if self._stderr.isatty():
            waiting = "" if wait_s == 0 else "; waiting"
            self._report(f"{lock.directory} is held by {await self._holder()}{waiting}")
        if wait_s == 0:
            return False
        try:
            await lock.acquire(timeout_s=wait_s)
        except LockTimeout:
            self._report(f"timed out after {wait_s:g}s waiting for {lock.directory}")
            return False
        return True

    async def _holder(self) -> str:
        with contextlib.suppress(ClientError):
            node = (await self._client.get(self._lock.directory)).node
            for holder in queue_nodes(node.nodes) if node.dir else [node]:
                return holder.value or ""
        return "another process"

    async def _run_command(self) -> int:
        lock, supervisor = self._lock, self._supervisor
        if self._update_deadline() > 0:
            catch_signals(FORWARDED)
            supervisor.start({"KVRAFT_FENCE": str(lock.fencing_index)})
            lost = asyncio.create_task(lock.lost.wait())
            lost.add_done_callback(lambda _: self._changed.set())
            while (status := supervisor.poll()) is None:
                left_s = self._update_deadline()
                self._changed.clear()
                with contextlib.suppress(TimeoutError):
                    pause_s = min(left_s / 2, DEADLINE_POLL_S) if left_s > 0 else None
                    await asyncio.wait_for(self._changed.wait(), pause_s)
            lost.cancel()
            if not supervisor.expired:
                return status
        self._report(f"{lock.directory} was lost, and COMMAND was stopped")
        return EXIT_LOCK_LOST

    def _update_deadline(self) -> float:
        """Set the supervisor's deadlines from the lock's expiry; return the seconds to SIGTERM."""
        ttl: int = self._settings.ttl
        held_s = self._lock.remaining_s()
        term_in_s = held_s - ttl / TERM_TTL_DIVISOR
        kill_in_s = held_s - ttl / KILL_TTL_DIVISOR if held_s else LOCK_LOST_GRACE_S
        self._supervisor.set_deadline(term_in_s, kill_in_s)
        return term_in_s

    def _on_signal(self, number: int, task: asyncio.Task[int]) -> None:
        if number == signal.SIGCHLD:
            with contextlib.suppress(ChildProcessError):
                # This process adopts orphans (see `Supervisor`), so it must reap them.
                list(process_tree.reap())
            self._changed.set()
        elif self._supervisor.pid:
            self._supervisor.forward(number)
        elif not self._interrupted_by:
            # Only the first signal cancels the task.
            # A second cancellation could interrupt the cleanup, such as that of --once-per.
            self._interrupted_by = number
            task.cancel()

    def _report(self, text: str) -> None:
        with contextlib.suppress(OSError):  # the terminal may be gone
            print_line(self._stderr, f"{_COMMAND_NAME}: {text}")

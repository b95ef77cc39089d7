"""The base classes of locks, claims and elections: hold a key, detect its loss, guard a block.

A claim is a lock on a well-known key; the leadership of an election is a lock, too.
"""

import asyncio
import logging
import math
import os
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from types import TracebackType
from typing import Final, Protocol, Self

from kvraft.client.errors import (
    DidNotHappen,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    ReadFailed,
    fork_error_text,
    reject_fork,
)
from kvraft.client.grant_hint import naming_grant
from kvraft.client.lock_queue import index_of
from kvraft.client.operations import KeyOperations
from kvraft.client.refresher import RETRY_PAUSE_S, KeyOwners, finish

# The interval between warnings while an attempt to acquire a lock cannot reach the cluster.
WARN_INTERVAL_S: Final = 60

CANCEL_MESSAGE: Final = "the lock was lost"  # message of the cancellation

CALLING_THREAD: Final[ContextVar[object]] = ContextVar("calling_thread")
"""The thread on whose behalf a task acquires. If it is unset, the task itself is the caller."""

log = logging.getLogger(__name__)


class KeyRefresher(Protocol):
    """Keeps a key alive, and tracks its earliest possible expiry; for example a `Refresher`."""

    key: str
    lost: asyncio.Event
    on_lost: Callable[[], None] | None

    @property
    def reason(self) -> str:
        """Why the key was lost."""

    def remaining_s(self) -> float:
        """Return the key's guaranteed remaining lifetime in seconds."""


class Contender(Protocol):
    """One client's attempt to get a lock: a `QueueEntry`, or the key of a claim."""

    @property
    def refresher(self) -> KeyRefresher | None:
        """The refresher of this client's key; None until the key exists."""

    async def acquire(self, *, wait: bool = True) -> bool:
        """Acquire the lock; return False if `wait` is false and another client holds it.

        After DidNotHappen, OutcomeUnknown or ReadFailed it may be called again.
        """

    async def release(self) -> None:
        """Release the lock, or stop waiting for it."""


class OutageWarnings:
    """Logs the errors of an outage at intervals, also if a caller polls with a short timeout."""

    def __init__(self) -> None:
        self._next_s = -math.inf

    def warn(self, what: str, error: str) -> None:
        if (now_s := asyncio.get_running_loop().time()) >= self._next_s:
            self._next_s = now_s + WARN_INTERVAL_S
            log.warning("cannot acquire the %s, retrying: %s", what, error)


class LockBase:
    """Tracks whether a lock is held, and by whom; base of `Lock`, `Claim` and `Election`.

    As an asynchronous context manager it interrupts its block (by cancellation, as
    `asyncio.timeout` does) when the lock is lost, and then raises `LockLost`. Tasks and threads
    that share one object take turns.
    """

    _noun = "lock"  # what messages call this object
    # How long a cancelled caller waits for the release; None if the release is short anyway.
    _release_grace_s: float | None = None
    _contender_has_timeout = False  # if so, it raises TimeoutError itself

    def __init__(self, operations: KeyOperations, contender: Contender, directory: str) -> None:
        self.directory = directory
        self._operations = operations
        self._contender = contender
        # The client replaces `_key_owners` with its own, so closing the client releases this lock.
        self._key_owners = KeyOwners()
        # A caller holds `_local_lock` from the start of its attempt until the release, so that
        # tasks and threads that share this object take turns.
        self._local_lock = asyncio.Lock()
        self._waiters: dict[object, asyncio.Timeout] = {}  # by task or thread
        self._holder: object = None
        # `_pid` is the process that acquired the lock. It is used to detect a fork.
        self._pid = 0
        self._last_error = ""
        self._warnings = OutageWarnings()
        self._lost_by_close = asyncio.Event()
        self._guarded_task: asyncio.Task[object] | None = None
        self._cancel_count_at_entry = 0
        self._interrupted = False

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.directory}, {'held' if self.held else 'not held'}>"

    @property
    def _held(self) -> bool:
        return self._holder is not None and not fork_error_text(self._pid)

    @property
    def _owns_keys(self) -> bool:
        return self._held

    @property
    def held(self) -> bool:
        """Whether the lock is guaranteed to be held now, according to the local clock."""
        return self.remaining_s() > 0

    def remaining_s(self) -> float:
        """Return how many seconds the lock remains held even if all further refreshes fail."""
        refresher = self._contender.refresher
        return refresher.remaining_s() if self._held and refresher is not None else 0.0

    @property
    def lost(self) -> asyncio.Event:
        """An event that is set as soon as the acquired lock is known to be lost."""
        refresher = self._contender.refresher
        return refresher.lost if self._held and refresher is not None else self._lost_by_close

    @property
    def key(self) -> str:
        """The key that represents the lock in the store. Raises LockLost if it is not held."""
        refresher = self._contender.refresher
        if not self._held or refresher is None:
            raise LockLost(f"the {self._noun} {self.directory} is not held")
        return refresher.key

    @property
    def fencing_index(self) -> int:
        """The index at which the key was created; it increases from holder to holder.

        Send this fencing token with every request made under the lock, and let the receiver reject
        a smaller one than it has seen. Raises LockLost if nothing is held.
        """
        index = index_of(self.key)
        assert index is not None
        return index

    def check(self) -> None:
        """Raise LockLost unless the lock is guaranteed to be held now."""
        if not self.held:
            raise LockLost(self._loss_message())

    # --- for subclasses -------------------------------------------------------------------------

    async def _acquire(self, timeout_s: float | None) -> None:
        """Acquire the lock. Raises LockTimeout or EtcdError, and then leaves no key behind."""
        reject_fork(self._pid)
        caller = CALLING_THREAD.get(asyncio.current_task())
        if caller is self._holder or caller in self._waiters:
            raise RuntimeError(
                f"the {self._noun} {self.directory} cannot be acquired twice: it is not reentrant. "
                "`with` acquires it too; for a timeout, use `try` and `finally` instead"
            )
        self._key_owners.add(self)
        wait = timeout_s is None or timeout_s > 0
        limit = asyncio.timeout(timeout_s if wait and not self._contender_has_timeout else None)
        has_local_lock = acquired = False
        try:
            async with limit:
                busy = self._local_lock.locked() or bool(self._waiters)
                self._waiters[caller] = limit
                if wait or not busy:
                    has_local_lock = await self._local_lock.acquire()
                    acquired = await self._acquire_with_retries(wait)
        except TimeoutError:
            pass
        finally:
            aborted = self._waiters.get(caller) is not limit
            if not aborted:
                del self._waiters[caller]
            if acquired and not aborted:
                self._holder, self._pid = caller, os.getpid()
            elif has_local_lock:
                await self._release_contender()
            self._unregister_if_idle()
        if aborted and self._key_owners.closed:
            raise RuntimeError("the client was closed")
        if aborted:
            raise LockLost(
                f"stopped waiting for the {self._noun} {self.directory}: the attempt was withdrawn"
            )
        if not acquired:
            cause = f"; last error: {self._last_error}" if self._last_error else ""
            what = f"{self._noun} {self.directory}"
            raise LockTimeout(f"timed out after {timeout_s} s waiting for the {what}{cause}")

    async def _acquire_with_retries(self, wait: bool) -> bool:
        """With `wait`, retry during outages, and log them: a wrong URL looks the same."""
        self._last_error = ""
        while True:
            try:
                with naming_grant(self._operations, self.directory):
                    return await self._contender.acquire(wait=wait)
            except (DidNotHappen, OutcomeUnknown, ReadFailed) as error:
                # A stopped embedded node may be restarted, but a removed one cannot.
                if not wait or error._is_permanent:
                    raise
                self._last_error = str(error)
            self._warnings.warn(f"{self._noun} {self.directory}", self._last_error)
            await asyncio.sleep(RETRY_PAUSE_S)

    async def _release(self) -> None:
        reject_fork(self._pid)
        if self._holder is not None:
            self._holder = None
            await self._release_contender()

    async def _release_contender(self) -> None:
        try:
            await finish(self._contender.release(), self._release_grace_s)
        finally:
            self._local_lock.release()
            self._unregister_if_idle()

    def _unregister_if_idle(self) -> None:
        if not self._waiters and not self._local_lock.locked():
            self._key_owners.discard(self)

    async def _abandon(self, caller: object) -> None:
        """Undo the acquisition of a thread whose call was interrupted and is being cancelled."""
        self._waiters.pop(caller, None)
        if caller is self._holder:
            await self._release()

    def _abort_waiters(self) -> None:
        while self._waiters:
            _, limit = self._waiters.popitem()
            if not limit.expired():
                limit.reschedule(0)

    def _close(self) -> Awaitable[None]:
        """Abort the waiters, interrupt the holder, and release the lock; see `KeyOwner`."""
        self._abort_waiters()
        if self._held:
            self.lost.set()
            self._lost_by_close.set()
            # If the holder itself closes the client, its task must not be interrupted.
            if self._guarded_task is not asyncio.current_task():
                self._interrupt()
        return self._release_and_wait()

    async def _release_and_wait(self) -> None:
        await self._release()
        # An aborted waiter may still hold `_local_lock` while it deletes its key. Wait for it too.
        async with self._local_lock:
            pass

    def _loss_message(self) -> str:
        refresher = self._contender.refresher
        reason = refresher.reason if refresher is not None else ""
        if self._key_owners.closed:
            reason = "the client was closed"
        reason = fork_error_text(self._pid) or reason
        return f"the {self._noun} {self.directory} is not held" + (f": {reason}" if reason else "")

    def _guard_current_task(self) -> None:
        """Arrange for the current task to be cancelled when the lock is lost."""
        task = asyncio.current_task()
        refresher = self._contender.refresher
        assert task is not None
        assert refresher is not None
        self._guarded_task = task
        self._cancel_count_at_entry = task.cancelling()
        self._interrupted = False
        refresher.on_lost = self._interrupt

    def _interrupt(self) -> None:
        if self._guarded_task is not None and not self._interrupted:
            self._interrupted = True
            self._guarded_task.cancel(CANCEL_MESSAGE)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Release the lock, and raise LockLost if it was lost inside the block."""
        refresher = self._contender.refresher
        if refresher is not None:
            refresher.on_lost = None
        task, self._guarded_task = self._guarded_task, None
        still_held = self.held
        loss = self._loss_message()
        cancelled_by_us = False
        if self._interrupted:
            assert task is not None
            # As in asyncio.timeout: a cancellation from elsewhere must propagate.
            cancelled_by_us = (
                task.uncancel() <= self._cancel_count_at_entry and kind is asyncio.CancelledError
            )
        # A forked child may exit through its parent's block, and must not release the lock.
        if self._held:
            await self._release()
        if cancelled_by_us or (kind is None and not still_held):
            raise LockLost(loss) from error


class MutexBase(LockBase):
    """Adds `acquire` and `release`; base of `Lock` and `Claim`."""

    async def acquire(self, *, timeout_s: float | None = None) -> Self:
        """Wait until the lock is held, also through outages.

        After an error or a cancellation nothing is held, and no key is left if a server is
        reachable.

        Args:
            timeout_s: The longest wait, plus a few seconds if no server responds to the cleanup.
                None waits indefinitely.

        Raises:
            LockTimeout: The lock was not acquired in time.
            EtcdError: The servers reject the request: no permission, a file instead of a directory,
                or the reverse.
            RuntimeError: The calling task or thread already holds the lock.
        """
        await self._acquire(timeout_s)
        return self

    async def try_acquire(self) -> bool:
        """Acquire the lock if it is free, else return False. Raises ClientError in an outage."""
        try:
            await self._acquire(0)
        except LockTimeout:
            return False
        return True

    async def release(self) -> None:
        """Release the lock. If no server responds, it becomes free when its TTL expires."""
        await self._release()

    async def __aenter__(self) -> Self:
        await self.acquire()
        self._guard_current_task()
        return self

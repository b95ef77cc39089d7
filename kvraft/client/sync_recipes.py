"""The blocking versions of the recipes: locks, claims, elections, leases, mappings and queues.

A claim is a lock on one key that the application names; see `kvraft.client.claim`.

The keys are refreshed in the client's background thread, so they stay alive while the application
computes or waits. That thread cannot interrupt a block whose lock is lost: test `held`, or call
`check()`, before anything that needs the lock.
"""

import asyncio
import contextlib
import sys
import threading
from collections.abc import Awaitable, Callable, ItemsView, Iterator, MutableMapping, ValuesView
from typing import Any, Final, Self, overload

from kvraft.client.election import Election, Leader, LeaderChanges
from kvraft.client.errors import ClientError, reject_fork
from kvraft.client.held_lock import CALLING_THREAD, LockBase, MutexBase
from kvraft.client.job import Job
from kvraft.client.lease import Lease
from kvraft.client.loopthread import Iteration, Portal, SyncProxy, blocking
from kvraft.client.mapping import SharedMapping
from kvraft.client.work_queue import FailedJob, Queue

_NO_DEFAULT: Final = object()


class SyncLockBase[H: LockBase](SyncProxy[H]):
    """The base of `SyncLock` and `SyncElection`, whose lock is the leadership; see `LockBase`.

    Leaving the `with` block raises LockLost if the lock was lost inside it.
    """

    @property
    def held(self) -> bool:
        """Whether the lock is guaranteed to be held now, according to the local clock."""
        return self._wrapped.held

    @property
    def lost(self) -> bool:
        """Whether the lock is known to be lost."""
        return self._wrapped.lost.is_set()

    @property
    def key(self) -> str:
        """The key that represents the lock in the store. Raises LockLost if it is not held."""
        return self._wrapped.key

    @property
    def fencing_index(self) -> int:
        """The fencing token, which increases from holder to holder; see `Lock.fencing_index`."""
        return self._wrapped.fencing_index

    def remaining_s(self) -> float:
        """Return how many seconds the lock remains held even if all further refreshes fail."""
        return self._wrapped.remaining_s()

    def check(self) -> None:
        """Raise LockLost unless the lock is guaranteed to be held now."""
        self._wrapped.check()

    def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Wait until the lock is lost, and return True; return False after `timeout_s`."""
        return self._portal.call(_wait_for_event, self._wrapped.lost, timeout_s)

    def _acquire[T](self, acquire: Callable[..., Awaitable[T]], **options: float | None) -> T:
        """Run `acquire` in the background thread, with the calling thread as the lock's holder."""
        thread = threading.current_thread()

        async def acquire_for_thread() -> T:
            CALLING_THREAD.set(thread)
            return await acquire(**options)

        try:
            return self._portal.call(acquire_for_thread)
        except ClientError, RuntimeError:
            raise
        except BaseException:
            # The wait was interrupted, possibly just after the loop had acquired the lock.
            with contextlib.suppress(RuntimeError):
                self._portal.submit(self._wrapped._abandon, thread)
            raise

    def _release_with(self, release: Callable[[], Awaitable[None]]) -> None:
        # In a forked child, `call_if_open` would do nothing, and the caller would assume that the
        # lock is free.
        reject_fork(self._wrapped._pid)
        self._portal.call_if_open(release)

    def __exit__(self, kind: type[BaseException] | None, *rest: object) -> None:
        try:
            if kind is None:
                self.check()
        finally:
            self._portal.call_if_open(self._wrapped._release)


class SyncLock(SyncLockBase[MutexBase]):
    """A blocking lock and context manager; see `Lock`.

    `SyncClient.lock` returns one that waits in a queue of generated keys. `SyncClient.claim`
    returns one that locks a single key, which the application names; see `Claim`.
    """

    def acquire(self, *, timeout_s: float | None = None) -> Self:
        """Wait until the lock is held; see `Lock.acquire`."""
        self._acquire(self._wrapped.acquire, timeout_s=timeout_s)
        return self

    def try_acquire(self) -> bool:
        """Acquire the lock if it is free; see `Lock.try_acquire`."""
        return self._acquire(self._wrapped.try_acquire)

    def release(self) -> None:
        """Release the lock if it is held. Any thread may call this."""
        self._release_with(self._wrapped.release)

    def __enter__(self) -> Self:
        return self.acquire()


class SyncElection(SyncLockBase[Election]):
    """A blocking election, for campaigning or for observing the leader; see `Election`.

    Created by `SyncClient.election`.
    """

    def campaign(self, *, timeout_s: float | None = None) -> Self:
        """Wait until this candidate leads; see `Election.campaign`."""
        self._acquire(self._wrapped.campaign, timeout_s=timeout_s)
        return self

    def resign(self) -> None:
        """Give up the leadership or the campaign; see `Election.resign`."""
        self._release_with(self._wrapped.resign)

    leader = blocking(Election.leader)

    def observe(self) -> Iteration[Leader | None]:
        """Iterate over the leaders, as `Election.observe` does; the iterator has `close()`."""
        return self._portal.iterate(LeaderChanges(self._wrapped))

    def __enter__(self) -> Self:
        return self.campaign()


class SyncLease(SyncProxy[Lease]):
    """Keys that are refreshed together; created by `SyncClient.lease`; see `Lease`."""

    @property
    def keys(self) -> tuple[str, ...]:
        """The keys that the lease currently refreshes."""
        return self._wrapped.keys

    @property
    def lost(self) -> bool:
        """Whether any key of the lease is known to be lost."""
        return self._wrapped.lost.is_set()

    @property
    def lost_keys(self) -> dict[str, str]:
        """Maps each lost key to the reason why it was lost."""
        return dict(self._wrapped.lost_keys)

    def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Wait until any key is lost, and return True; return False after `timeout_s`."""
        return self._portal.call(_wait_for_event, self._wrapped.lost, timeout_s)

    check = blocking(Lease.check)
    create = blocking(Lease.create)
    set = blocking(Lease.set)
    adopt = blocking(Lease.adopt)
    restore = blocking(Lease.restore)
    detach = blocking(Lease.detach)
    revoke = blocking(Lease.revoke)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._portal.call_if_open(lambda: self._wrapped.__aexit__(*error))


class SyncJob[V = Any](SyncLockBase[Job[V]]):
    """A job that this thread holds during a `with` block; see `Job`.

    The loss of the job cannot interrupt the block, so test `held` between long steps.
    """

    @property
    def value(self) -> V:
        """What was put; see `Job.value`."""
        return self._wrapped.value

    @property
    def key(self) -> str:
        """The job's key, which is unique, and the same in each attempt."""
        return self._wrapped.key

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1."""
        return self._wrapped.attempt

    def __enter__(self) -> Self:
        self._wrapped._handled_at_entry = sys.exception()
        self._acquire(self._wrapped._take)
        return self

    def __exit__(  # type: ignore[override]
        self, kind: type[BaseException] | None, error: BaseException | None, trace: object
    ) -> bool:
        try:
            self._wrapped._report(error, isinstance(error, Exception))
        finally:
            self._portal.call_if_open(self._wrapped._release)
        return self._wrapped._survives(error)


class SyncQueue[V = Any](SyncProxy[Queue[V]]):
    """A blocking work queue, which threads may share; created by `SyncClient.queue`."""

    def put(self, value: V, *, delay_s: int = 0) -> str:
        """Add a job, and return its key; see `Queue.put`."""
        key: str = self._portal.call(self._wrapped.put, value, delay_s=delay_s)
        return key

    def take(self, *, timeout_s: float | None = None) -> SyncJob[V]:
        """Return a context manager that waits for the oldest free job; see `Queue.take`."""
        return SyncJob(self._portal, self._wrapped.take(timeout_s=timeout_s))

    def failed(self) -> list[FailedJob[V]]:
        """Return the jobs that were set aside, oldest first."""
        return self._portal.call(self._wrapped.failed)

    stats = blocking(Queue.stats)
    requeue = blocking(Queue.requeue)
    discard = blocking(Queue.discard)


class SyncMapping[V = Any](MutableMapping[str, V]):
    """A dictionary that all clients share; created by `SyncClient.mapping`; see `SharedMapping`.

    The local copy is kept current until its client is closed, or its `with` block ends.
    """

    def __init__(self, portal: Portal, mapping: SharedMapping[V]) -> None:
        self._portal = portal
        self._mapping = mapping
        portal.call(mapping.__aenter__)

    def __repr__(self) -> str:
        return self._mapping._describe(type(self).__name__)

    def refresh(self) -> None:
        """Wait until all earlier writes of any client are visible; see `SharedMapping.refresh`."""
        self._portal.call(self._mapping.refresh)

    @property
    def invalid(self) -> dict[str, str]:
        """Maps each name whose stored value does not decode to the error."""
        return self._mapping.invalid

    @property
    def stale(self) -> str:
        """Why the values may be outdated; empty if they are current. See `SharedMapping.stale`."""
        return self._mapping.stale

    def changes(self) -> Iteration[frozenset[str]]:
        """Iterate over the names that change; see `SharedMapping.changes`.

        `next(timeout_s)` waits for one change, or raises TimeoutError.
        """
        return self._portal.iterate(self._portal.call(self._mapping.changes))

    def __getitem__(self, name: str) -> V:
        return self._mapping[name]

    def __setitem__(self, name: str, value: V) -> None:
        self._portal.call(self._mapping.set, name, value)

    def __delitem__(self, name: str) -> None:
        self._portal.call(self._mapping.delete, name)

    def __contains__(self, name: object) -> bool:
        return name in self._mapping

    def __iter__(self) -> Iterator[str]:
        return iter(self._mapping)

    def __len__(self) -> int:
        return len(self._mapping)

    def items(self) -> ItemsView[str, V]:
        """Return a consistent snapshot of the items, unaffected by concurrent changes."""
        return self._mapping.items()

    def values(self) -> ValuesView[V]:
        """Return a consistent snapshot of the values."""
        return dict(self._mapping.items()).values()

    def setdefault(self, name: str, default: Any = None) -> V:
        """Return the value, first writing `default` if there is none; atomic across clients."""
        value: V = self._portal.call(self._mapping.setdefault, name, default)
        return value

    @overload
    def pop(self, key: str) -> V: ...

    @overload
    def pop[T](self, key: str, default: V | T) -> V | T: ...

    def pop(self, key: str, default: Any = _NO_DEFAULT) -> Any:
        """Delete an item and return its value, or else `default`; atomic across clients."""
        try:
            return self._portal.call(self._mapping._pop, key)
        except KeyError:
            if default is _NO_DEFAULT:
                raise
            return default

    def popitem(self) -> tuple[str, V]:
        """Delete any item and return it, as `pop` does. Raises KeyError if there is none."""
        tried: list[str] = []
        while (names := list(self)) and names != tried:
            for name in names:
                with contextlib.suppress(KeyError):
                    return name, self.pop(name)
            # Other clients have deleted all of these, but may have added others.
            tried = names
            self.refresh()
        raise KeyError("the mapping is empty")

    def clear(self) -> None:
        """Delete the items that exist now, one by one; items added meanwhile remain."""
        for name in {*self, *self.invalid}:
            with contextlib.suppress(KeyError):  # another client has deleted it
                del self[name]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._portal.call_if_open(self._mapping.__aexit__)


async def _wait_for_event(event: asyncio.Event, timeout_s: float | None) -> bool:
    try:
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    except TimeoutError:
        return False

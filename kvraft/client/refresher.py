"""Keeps a key alive by refreshing its TTL. `KeyOwners` tracks what a client releases on close.

The server counts a TTL from when it receives the request, which is after it was sent. So a
refreshed key lives for at least its TTL from *before the request was sent*, on a monotonic clock of
this machine. At that deadline the holder must stop, whether or not a server responds. A lost
response does not move the deadline: the key may live longer than assumed, never shorter.

This assumes that the clocks on both sides run at the same speed, and that servers do not set theirs
forward. kvraft uses the leader's time, which is monotonic; with etcd, members' clocks must agree.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from kvraft.client.dispatch import hedging
from kvraft.client.errors import ClientError, KeyNotFound
from kvraft.client.model import KeyNode
from kvraft.client.operations import KeyOperations
from kvraft.lib.system import boot_time as boot_time
from kvraft.lib.system.loops import wait_until_done

# A key is refreshed this many times per TTL.
# That leaves two refresh intervals for retries before the key is lost.
REFRESHES_PER_TTL: Final = 3
# A failed refresh is retried after a quarter of the refresh interval, but no sooner than this, so
# as not to overload the servers.
REFRESH_RETRY_MIN_S: Final = 0.1
# The pause before a lock or a claim retries a failed request, so as not to overload the servers.
RETRY_PAUSE_S: Final = 0.2
# The time limit for each cleanup step, such as deleting a lock's key, so that an outage cannot
# block the caller. A key that is not deleted in time is left to expire.
# When `async with lease` exits, this limit applies only if the task is cancelled during cleanup.
RELEASE_TIMEOUT_S: Final = 3.0

type Clock = Callable[[], float]


class ClockOwner(ABC):
    """A store whose TTLs do not follow this machine's clock, such as a fake in virtual time."""

    @abstractmethod
    def _ttl_clock(self) -> float:
        """Return the store's time in seconds."""


def clock_for(operations: KeyOperations, clock: Clock) -> Clock:
    """Return the clock for a recipe. A store's own clock replaces the default one."""
    if clock is boot_time and isinstance(operations, ClockOwner):
        return operations._ttl_clock
    return clock


def check_ttl(ttl: int, name: str = "ttl", lowest: int = 1) -> int:
    """Return `ttl` if it is an integer of at least `lowest`; otherwise raise ValueError."""
    if isinstance(ttl, bool) or not isinstance(ttl, int) or ttl < lowest:
        raise ValueError(
            f"{name} must be a whole number of seconds, at least {lowest}, not {ttl!r}"
        )
    return ttl


class Refresher:
    """Refreshes one key in the background, from `start()` to `stop()` or until it is lost.

    Only for keys that no other client can create, such as in-order keys. A store that has lost data
    uses their names again; `is_foreign` recognizes such a key.
    `sent_s` is the time, by `clock`, just before the request that created the key was sent.
    """

    def __init__(
        self,
        operations: KeyOperations,
        key: str,
        ttl: int,
        sent_s: float,
        clock: Clock,
        is_foreign: Callable[[KeyNode], bool] = lambda _: False,
    ) -> None:
        self.key = key
        self.deadline_s = sent_s + ttl
        self.lost = asyncio.Event()
        self.reason = ""
        self.on_lost: Callable[[], None] | None = None
        self._operations = operations
        self._ttl = ttl
        self._clock = clock
        self._is_foreign = is_foreign
        self._interval_s = ttl / REFRESHES_PER_TTL
        self._next_refresh_s = sent_s + self._interval_s
        self._last_error = ""
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None

    def remaining_s(self) -> float:
        """Return the key's guaranteed remaining lifetime in seconds."""
        return 0.0 if self.lost.is_set() else max(0.0, self.deadline_s - self._clock())

    def start(self) -> None:
        # Most keys are released before their first refresh, and so need no task.
        self._timer = asyncio.get_running_loop().call_later(self._pause_s(), self._start_task)

    async def stop(self) -> None:
        """Stop refreshing, without deleting the key."""
        self.on_lost = None
        if self._timer is not None:
            self._timer.cancel()
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await wait_until_done(task)

    async def refresh(self) -> None:
        """Refresh now; sets `deadline_s`, or `lost`."""
        sent_s = self._clock()
        # One attempt gets only part of the time: its request may have been lost.
        limit_s = self._interval_s
        if self.deadline_s > sent_s:
            limit_s = min(limit_s, self.deadline_s - sent_s)
        try:
            async with hedging(limit_s, is_urgent=True):
                result = await self._operations.refresh(self.key, self._ttl)
        except KeyNotFound:
            self.mark_lost("the key has expired or was deleted")
        except (ClientError, TimeoutError) as error:
            self._last_error = str(error) or "no response in time"
            self._next_refresh_s = self._clock() + max(REFRESH_RETRY_MIN_S, self._interval_s / 4)
        else:
            if self._is_foreign(result.node):
                self.mark_lost("the store has lost the key, and another client has its name")
            self._last_error = ""
            self.deadline_s = sent_s + self._ttl
            self._next_refresh_s = sent_s + self._interval_s

    def mark_lost(self, reason: str) -> None:
        """Report the key as lost; only the first reason is kept."""
        if self.lost.is_set():
            return
        self.reason = reason
        self.lost.set()
        if self.on_lost is not None:
            self.on_lost()

    def _pause_s(self) -> float:
        return max(0.0, min(self._next_refresh_s, self.deadline_s) - self._clock())

    def _start_task(self) -> None:
        self._task = asyncio.create_task(self._run(), name=f"keep {self.key}")

    async def _run(self) -> None:
        try:
            while not self.lost.is_set():
                await asyncio.sleep(self._pause_s())
                if self._clock() >= self.deadline_s:
                    detail = f": {self._last_error}" if self._last_error else ""
                    self.mark_lost(f"it could not be refreshed in time{detail}")
                elif self._clock() >= self._next_refresh_s:
                    await self.refresh()
        except asyncio.CancelledError:
            raise
        except BaseException as error:
            self.mark_lost(f"refreshing it failed: {error!r}")
            raise


async def finish(cleanup: Awaitable[object], grace_period_s: float | None = None) -> None:
    """Complete a cleanup although the caller is cancelled, and then raise that cancellation.

    Otherwise other clients would wait for a TTL. anyio cancels again at each `await`, so one shield
    is not enough. A cleanup without a timeout of its own needs `grace_period_s`.
    """
    task = asyncio.ensure_future(cleanup)
    cancellation: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await wait_until_done(task)
        except asyncio.CancelledError as error:
            if cancellation is None and grace_period_s is not None:
                asyncio.get_running_loop().call_later(grace_period_s, task.cancel)
            cancellation = cancellation or error
    if cancellation is not None:
        raise cancellation
    task.result()


class KeyOwner(Protocol):
    """A lock, claim, election or lease: keeps keys alive until its client closes it."""

    def _close(self) -> Awaitable[None]:
        """Notify the holder at once; the result deletes the keys, and raises no ClientError."""

    @property
    def _owns_keys(self) -> bool:
        """Whether it holds keys, as opposed to waiting for a lock."""


class KeyOwners:
    """One client's active locks, claims, elections and leases. Each adds and removes itself."""

    def __init__(self) -> None:
        self._active: set[KeyOwner] = set()
        self.closed = False
        self._abandoned = False

    def add(self, owner: KeyOwner) -> None:
        """Register an owner. Raises RuntimeError once closing has begun."""
        if self.closed:
            raise RuntimeError("the client is closed")
        self._active.add(owner)

    def discard(self, owner: KeyOwner) -> None:
        self._active.discard(owner)

    @property
    def any_active(self) -> bool:
        return bool(self._active)

    def abandon(self) -> None:
        """Make `close` leave held keys to expire: a job may claim a key for an hour and exit."""
        self._abandoned = True

    async def close(self) -> None:
        """Close the owners in parallel, which deletes their keys."""
        self.closed = True
        owners = [owner for owner in self._active if not (self._abandoned and owner._owns_keys)]
        await finish(asyncio.gather(*(owner._close() for owner in owners)), RELEASE_TIMEOUT_S)

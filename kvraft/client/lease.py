"""A lease: several keys with one TTL, refreshed as long as the lease lasts.

API v2 has no leases, so each key is refreshed separately, three times per TTL. Each refresh is
conditional on the key's modified index. So the lease never revives a key that another client has
replaced, changed or deleted, nor keeps it alive for its new owner. Such a key is lost, and
`lost_keys` has the reason.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, Self

from kvraft.client.dispatch import hedging
from kvraft.client.errors import (
    ClientError,
    CompareFailed,
    DidNotHappen,
    EtcdError,
    KeyNotFound,
    LeaseLost,
    OutcomeUnknown,
    ReadFailed,
    fork_error_text,
    reject_fork,
)
from kvraft.client.grant_hint import naming_grant
from kvraft.client.model import KeyNode, Result
from kvraft.client.operations import KeyOperations
from kvraft.client.refresher import (
    REFRESH_RETRY_MIN_S,
    REFRESHES_PER_TTL,
    RELEASE_TIMEOUT_S,
    Clock,
    KeyOwners,
    boot_time,
    check_ttl,
    clock_for,
    finish,
)
from kvraft.client.requests import Value, stored_key, value_bytes

# Periodic refreshes and deletes run for at most this many keys of a lease at a time, so that a
# lease with many keys does not flood the servers.
MAX_CONCURRENT_REQUESTS: Final = 8

_INTERRUPTIONS: Final = (asyncio.CancelledError, KeyboardInterrupt, SystemExit)
_TOO_LATE: Final = "it could not be refreshed in time"

log = logging.getLogger(__name__)


class _LeasedKey:
    """One key of a lease: our version of it, and the earliest time at which it can expire."""

    __slots__ = (
        "deadline_s",
        "refresh_task",
        "node",
        "index_unknown",
        "unconfirmed",
        "unanswered_index",
    )

    def __init__(self, node: KeyNode, deadline_s: float) -> None:
        self.node = node
        self.deadline_s = deadline_s
        # `index_unknown` is true if `node.modified_index` may be outdated, for example after a
        # refresh without a response. The key is then read before the next refresh or delete.
        self.index_unknown = False
        # These are the values of our writes since the last refresh that may have replaced the key.
        self.unconfirmed: list[str] = []
        # This is the `prev_index` of the last refresh without a response. That refresh can still be
        # applied as long as the key has this index.
        self.unanswered_index = 0
        self.refresh_task: asyncio.Task[None] | None = None

    def cancel_refresh(self) -> None:
        if self.refresh_task is not None:
            self.refresh_task.cancel()


class Lease:
    """Keys with one TTL, kept alive together; created by `client.lease(ttl)`.

        async with client.lease(10) as lease:
            await lease.set("/services/web/host-7", "10.0.0.7:80")
            await lease.lost.wait()      # until some key is lost
            print(lease.lost_keys)       # {key: reason}

    Keys are refreshed from their first write; leaving the block or closing the client deletes them.
    A lost key is reported and no longer refreshed; `restore` or `set` writes it again. If the
    process dies, its keys expire after `ttl` seconds.

    Attributes:
        ttl: The TTL of the keys, in seconds.
        lost: An `asyncio.Event` that is set while any key is lost.
        lost_keys: Maps each lost key to the reason.
    """

    def __init__(self, operations: KeyOperations, ttl: int, *, clock: Clock = boot_time) -> None:
        self.ttl = check_ttl(ttl)
        self.lost = asyncio.Event()
        self.lost_keys: dict[str, str] = {}
        # `on_lost` is called synchronously when a key is lost, but not when the client closes.
        self.on_lost: Callable[[], None] | None = None
        self._lost_values: dict[str, str] = {}
        self._operations = operations
        self._clock = clock_for(operations, clock)
        self._interval_s = ttl / REFRESHES_PER_TTL
        self._keys: dict[str, _LeasedKey] = {}
        # Each revocation in progress has an event that is set at its end.
        self._revocations: list[asyncio.Event] = []
        self._request_slots = asyncio.Semaphore(MAX_CONCURRENT_REQUESTS)
        # The client replaces `_key_owners` with its own, so closing the client revokes this lease.
        self._key_owners = KeyOwners()
        # `_pid` is the process that refreshes the keys. It is used to detect a fork.
        self._pid = 0

    def __repr__(self) -> str:
        return f"<Lease ttl={self.ttl} keys={list(self._keys)} lost={list(self.lost_keys)}>"

    @property
    def keys(self) -> tuple[str, ...]:
        """The keys that the lease currently refreshes."""
        return tuple(self._keys)

    def remaining_s(self, key: str) -> float:
        """Return a key's guaranteed remaining lifetime in seconds; 0 if the key is lost."""
        leased = self._keys.get(stored_key(key))
        return 0.0 if leased is None else max(0.0, leased.deadline_s - self._clock())

    def check(self) -> None:
        """Raise LeaseLost if any key was lost and has not been written again since."""
        reject_fork(self._pid)
        if self.lost_keys:
            raise LeaseLost(dict(self.lost_keys))

    async def create(self, key: str, value: Value) -> Result:
        """Create a key under the lease. Raises KeyExists.

        After OutcomeUnknown the key is not under the lease; if it was created, it expires.
        """
        sent_s = self._clock()
        with naming_grant(self._operations, key):
            result = await self._operations.create(key, value, ttl=self.ttl)
        return self._start_refreshing(result, sent_s)

    async def set(self, key: str, value: Value) -> Result:
        """Set a key, whether it exists or not; from now on it is leased.

        If the write fails or is cancelled, a key that was already leased stays leased, with its old
        or its new value. Any other key is not leased.
        """
        sent_s = self._clock()
        with self._replacing(key, value), naming_grant(self._operations, key):
            result = await self._operations.set(key, value, ttl=self.ttl)
        return self._start_refreshing(result, sent_s)

    async def adopt(self, node: KeyNode) -> Result:
        """Keep an existing key alive, such as one from before a restart; `node` is a read of it.

        Raises KeyNotFound or CompareFailed if the key was deleted or changed since that read.
        """
        sent_s = self._clock()
        result = await self._operations.refresh(node.key, self.ttl, prev_index=node.modified_index)
        return self._start_refreshing(result, sent_s)

    async def restore(self, key: str) -> Result:
        """Create a lost key again with its previous value.

        Raises KeyExists if the key exists, and KeyError if it is not among `lost_keys`.
        """
        key = stored_key(key)
        reason = self.lost_keys[key]
        sent_s = self._clock()
        result = await self._operations.create(key, self._lost_values[key], ttl=self.ttl)
        log.info("lease: restored %s, which was lost: %s", key, reason)
        return self._start_refreshing(result, sent_s)

    def detach(self, key: str) -> None:
        """Stop refreshing a key, so that it expires. Raises KeyError if it is not leased."""
        if self._stop_refreshing(stored_key(key)) is None:
            raise KeyError(key)

    async def revoke(self) -> None:
        """Stop refreshing, and delete all keys that no other client has changed.

        A key that cannot be deleted expires; the first error is raised after all were tried.
        """
        await self._revoke(tries_all=True)

    async def _revoke(self, tries_all: bool) -> None:
        reject_fork(self._pid)
        ended = asyncio.Event()
        self._revocations.append(ended)
        leased = [self._stop_refreshing(key) for key in self.keys]
        tasks = [asyncio.create_task(self._remove(one)) for one in leased if one is not None]
        try:
            if tasks and not tries_all:
                # One failed request is not yet an outage, so the other keys get their chance.
                await asyncio.wait(tasks, timeout=RELEASE_TIMEOUT_S)
            results = await asyncio.gather(*tasks, return_exceptions=tries_all)
        finally:
            for task in tasks:
                task.cancel()
            ended.set()
            self._revocations.remove(ended)
            self._unregister_if_idle()
        for result in results:
            if isinstance(result, BaseException):
                raise result

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        # A forked child may leave a block that its parent entered.
        # It must not delete the parent's keys.
        if not fork_error_text(self._pid):
            # In an outage, trying every key would delay Ctrl-C by one timeout after another.
            tries_all = not any(isinstance(each, _INTERRUPTIONS) for each in exception)
            await finish(self._revoke_or_warn(tries_all), grace_period_s=RELEASE_TIMEOUT_S)

    async def _revoke_or_warn(self, tries_all: bool = True) -> None:
        try:
            await self._revoke(tries_all)
        except ClientError as error:
            log.warning("lease: cannot delete its keys; they will expire: %s", error)

    @property
    def _owns_keys(self) -> bool:
        return bool(self._keys)

    def _close(self) -> Awaitable[None]:
        """Mark all keys as lost, and delete them; see `KeyOwner`."""
        self.lost_keys.update(dict.fromkeys(self._keys, "the client was closed"))
        if self.lost_keys:
            self.lost.set()
        return self._revoke_with_timeout()

    async def _revoke_with_timeout(self) -> None:
        # After a timeout, the remaining keys are left to expire.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_TIMEOUT_S):
                await self._revoke_or_warn()
                # A task that is just leaving the block still needs the client for its deletes.
                while self._revocations:
                    await self._revocations[0].wait()

    def _unregister_if_idle(self) -> None:
        if not self._keys and not self._revocations:
            self._key_owners.discard(self)

    # --- one key --------------------------------------------------------------------------------

    @contextlib.contextmanager
    def _replacing(self, key: str, value: Value) -> Iterator[None]:
        """Pause the refreshes of a leased key during a write, and resume them if it fails."""
        key = stored_key(key)
        leased = self._keys.get(key)
        if leased is None:
            yield
            return

        reject_fork(self._pid)
        task = leased.refresh_task
        # The write would fail too, but the refreshes would then resume on the wrong loop.
        if task and not task.done() and task.get_loop() is not asyncio.get_running_loop():
            raise RuntimeError(
                "cannot use this Lease here: it belongs to the event loop that refreshes its keys; "
                "call it from that loop, or use SyncClient or SyncNode"
            )
        text = value_bytes(value).decode(errors="replace")
        leased.cancel_refresh()
        leased.index_unknown = True
        leased.unconfirmed.append(text)
        expiry = asyncio.get_running_loop().call_later(
            leased.deadline_s - self._clock(), self._mark_lost, leased, _TOO_LATE
        )
        try:
            yield
        except (Exception, asyncio.CancelledError) as error:
            if isinstance(error, DidNotHappen | EtcdError) and text in leased.unconfirmed:
                leased.unconfirmed.remove(text)
            # A caller that retries at once would cancel the task before it checks the deadline.
            if self._clock() >= leased.deadline_s:
                self._mark_lost(leased, _TOO_LATE)
            elif self._keys.get(key) is leased:
                self._schedule_refresh(leased)
            raise
        finally:
            expiry.cancel()

    def _schedule_refresh(self, leased: _LeasedKey) -> None:
        leased.cancel_refresh()
        leased.refresh_task = asyncio.create_task(
            self._keep_alive(leased), name=f"lease {leased.node.key}"
        )

    def _start_refreshing(self, result: Result, sent_s: float) -> Result:
        replaced = self._stop_refreshing(result.key)
        self._key_owners.add(self)
        self._pid = os.getpid()
        leased = self._keys[result.key] = _LeasedKey(result.node, sent_s + self.ttl)
        if replaced is not None:
            # Another write of ours may still be applied after this one.
            leased.unconfirmed = [text for text in replaced.unconfirmed if text != result.value]
            leased.index_unknown = bool(leased.unconfirmed)
        self._schedule_refresh(leased)
        self.lost_keys.pop(result.key, None)
        self._lost_values.pop(result.key, None)
        if not self.lost_keys:
            self.lost.clear()
        return result

    def _stop_refreshing(self, key: str) -> _LeasedKey | None:
        """Remove a key from the lease and return its state; None if it is not leased."""
        leased = self._keys.pop(key, None)
        self._unregister_if_idle()
        if leased is not None:
            leased.cancel_refresh()
        return leased

    async def _keep_alive(self, leased: _LeasedKey) -> None:
        """Refresh a key three times within its TTL, until it is lost."""
        next_s = leased.deadline_s - self.ttl + self._interval_s
        while self._keys.get(leased.node.key) is leased:
            await asyncio.sleep(max(0.0, min(next_s, leased.deadline_s) - self._clock()))
            if self._clock() >= leased.deadline_s:
                self._mark_lost(leased, _TOO_LATE)
                return
            async with self._request_slots:
                refreshed = await self._refresh(leased)
            if refreshed:
                next_s = leased.deadline_s - self.ttl + self._interval_s
            else:
                next_s = self._clock() + max(REFRESH_RETRY_MIN_S, self._interval_s / 4)

    async def _remove(self, leased: _LeasedKey) -> None:
        """Delete a key unless another client has written it."""
        async with self._request_slots, hedging(None, is_urgent=False):
            while not leased.index_unknown or await self._is_still_ours(leased):
                index = leased.node.modified_index
                try:
                    with contextlib.suppress(KeyNotFound):
                        await self._operations.compare_and_delete(leased.node.key, prev_index=index)
                    return
                except CompareFailed:
                    # A successor's `adopt` looks like a refresh of ours. So retry only if a write
                    # of ours can have overtaken the delete.
                    if index != leased.unanswered_index and not leased.unconfirmed:
                        return
                    leased.index_unknown = True

    async def _refresh(self, leased: _LeasedKey) -> bool:
        """Try once to refresh a key, and return whether that succeeded. Detects a lost key."""
        key = leased.node.key
        limit_s = min(self._interval_s, leased.deadline_s - self._clock())
        try:
            async with hedging(max(0.0, limit_s), is_urgent=True):
                if leased.index_unknown and not await self._is_still_ours(leased):
                    return False
                sent_s = self._clock()
                leased.index_unknown = True
                index = leased.node.modified_index
                try:
                    result = await self._operations.refresh(key, self.ttl, prev_index=index)
                except OutcomeUnknown, asyncio.CancelledError:
                    leased.unanswered_index = index
                    raise
        except KeyNotFound:
            self._mark_lost(leased, "it has expired or was deleted")
        except CompareFailed:
            # perhaps a late refresh of ours changed the index; the next attempt checks
            leased.index_unknown = True
        except DidNotHappen:
            leased.index_unknown = False
        except OutcomeUnknown, ReadFailed, TimeoutError:
            pass
        except ClientError as error:
            log.warning("lease: cannot refresh %s: %s", key, error)
        else:
            # A store that has lost data can give the same index to another client's write.
            if result.value != leased.node.value:
                self._mark_lost(leased, "another client has changed it")
                return False
            leased.node = result.node
            leased.index_unknown = False
            leased.unconfirmed.clear()
            leased.deadline_s = sent_s + self.ttl
            return True
        return False

    async def _is_still_ours(self, leased: _LeasedKey) -> bool:
        """Read a key and return whether it is still our version; if not, mark it as lost."""
        try:
            node = (await self._operations.get(leased.node.key, quorum=True)).node
        except KeyNotFound:
            self._mark_lost(leased, "it has expired or was deleted")
            return False
        is_same = (
            node.created_index == leased.node.created_index and node.value == leased.node.value
        )
        if not is_same and node.value not in leased.unconfirmed:
            self._mark_lost(leased, "another client has changed it")
            return False
        leased.node = node
        leased.index_unknown = False
        return True

    def _mark_lost(self, leased: _LeasedKey, reason: str) -> None:
        key = leased.node.key
        if self._keys.get(key) is leased:
            del self._keys[key]
            self._unregister_if_idle()
            self.lost_keys[key] = reason
            self._lost_values[key] = leased.node.value or ""
            self.lost.set()
            log.warning("lease: %s is lost: %s", key, reason)
            if self.on_lost is not None:
                self.on_lost()

"""A lock on a well-known key, held by the client that wrote the key and keeps refreshing it.

A `Lock` generates its own keys. A claim is for a key whose name and value other applications rely
on, such as a role that different implementations compete for. Waiters are not served in order.
`kvraft.client.lock` explains what a TTL does and does not guarantee.

The value identifies the holder, so it must be unique to each claim. A client that finds its own
value resumes that key, which an earlier process or a request with a lost response has written. With
`resume=False` it waits for such a key as for any other, so clients may share a value. Refreshes and
deletes are conditional on the modified index, so they never affect another client's key.

A preempted holder considers itself the holder until its TTL would have ended. So the preempting
client adds that time to the key's TTL, and neither refreshes nor deletes the key meanwhile. The key
then excludes other clients even if this one gives up or dies.
"""

import asyncio
import logging
from collections.abc import Callable

from kvraft.client.dispatch import hedging
from kvraft.client.errors import (
    ClientError,
    CompareFailed,
    DidNotHappen,
    KeyExists,
    KeyNotFound,
    NotADirectory,
    OutcomeUnknown,
    ReadFailed,
)
from kvraft.client.held_lock import MutexBase
from kvraft.client.lease import Lease
from kvraft.client.model import KeyNode, Result
from kvraft.client.operations import KeyOperations
from kvraft.client.refresher import RELEASE_TIMEOUT_S, RETRY_PAUSE_S, Clock, boot_time
from kvraft.client.requests import stored_key
from kvraft.client.watcher import resync_on_reconnect

type Outranks = Callable[[str], bool]
"""Given the current holder's value, returns whether this client may preempt that holder."""

log = logging.getLogger(__name__)


def outranks_none(_value: str) -> bool:
    return False


class Claim(MutexBase):
    """A lock on a fixed key; created by `client.claim(key, value, ttl=30)`. Use it like `Lock`:

        async with client.claim("/roles/scheduler", f"host-7 {uuid.uuid4().hex}", ttl=10):
            ...  # interrupted, with LockLost, if the key is lost

    Claims with equal values do not exclude each other: each resumes the other's key.

    If `outranks(value)` is true for the current holder's value, the claim preempts that holder. It
    then waits out the holder's remaining TTL: the holder may not notice its loss any earlier. If
    `acquire` ends during that wait, the key stays until it expires, after both TTLs.
    """

    _noun = "claim"

    def __init__(
        self,
        operations: KeyOperations,
        key: str,
        value: str,
        *,
        ttl: int = 30,
        outranks: Outranks = outranks_none,
        clock: Clock = boot_time,
        resume: bool = True,
    ) -> None:
        key = stored_key(key)
        self._claimed_key = _ClaimedKey(operations, key, value, ttl, outranks, clock, resume)
        super().__init__(operations, self._claimed_key, key)

    @property
    def fencing_index(self) -> int:
        """The fencing token: the index at which the key was acquired; see `Lock.fencing_index`."""
        assert self.key
        return self._claimed_key.acquired_index


class _ClaimedKey:
    """The key of a claim; implements both `Contender` and `KeyRefresher` of `held_lock.py`."""

    def __init__(
        self,
        operations: KeyOperations,
        key: str,
        value: str,
        ttl: int,
        outranks: Outranks,
        clock: Clock,
        resume: bool,
    ) -> None:
        self.key = key
        self.on_lost: Callable[[], None] | None = None
        self.acquired_index = 0
        self._operations = operations
        self._value = value
        self._outranks = outranks
        self._resume = resume
        # The created index of the key that was last acquired. With `resume=False`, clients may
        # share a value, so `_is_ours` also compares this index.
        self._created_index = 0
        self._lease = Lease(operations, ttl, clock=clock)
        self._lease.on_lost = self._report_loss
        self.lost = self._lease.lost

    @property
    def refresher(self) -> _ClaimedKey:
        return self

    @property
    def reason(self) -> str:
        return self._lease.lost_keys.get(self.key, "")

    def remaining_s(self) -> float:
        """Return the seconds for which the key is guaranteed to remain ours."""
        return self._lease.remaining_s(self.key)

    async def acquire(self, *, wait: bool = True) -> bool:
        """Acquire the key; return False if `wait` is false and another client holds it.

        An outage raises DidNotHappen, OutcomeUnknown or ReadFailed.
        """
        while True:
            try:
                other = await self._try_acquire(replace=wait)
                if other is None:
                    if self.remaining_s() > 0:
                        return True
                elif not wait:
                    return False
                else:
                    await self._wait_until_changed(other)
            except KeyNotFound, CompareFailed:
                continue  # the holder has changed meanwhile

    async def release(self) -> None:
        """Try for up to `RELEASE_TIMEOUT_S` to delete the key; failing that, it expires."""
        if self.key in self._lease.keys:
            self._lease.detach(self.key)
        try:
            async with hedging(RELEASE_TIMEOUT_S, is_urgent=False):
                await self._delete_if_ours()
        except (ClientError, TimeoutError) as error:
            why = str(error) or "no response in time"
            log.warning("cannot release the claim %s; its key will expire: %s", self.key, why)

    def _report_loss(self) -> None:
        if self.on_lost is not None:
            self.on_lost()

    async def _try_acquire(self, *, replace: bool) -> Result | None:
        """Acquire the key and return None, or return the read that shows another holder."""
        self.acquired_index = 0
        try:
            taken = await self._lease.create(self.key, self._value)
        except KeyExists:
            found = await self._operations.get(self.key, quorum=True)
            holder_ttl_s = 0
            # A directory has no holder to wait for; the swap raises NotAFile.
            if not found.node.dir and not self._is_ours(found.node):
                if not replace or not self._outranks(found.value or ""):
                    return found
                holder_ttl_s = found.node.ttl or 0
            elif wait_s := self._preempted_ttl_s(found.node):
                if not replace:
                    return found
                await asyncio.sleep(wait_s)
            taken = await self._operations.compare_and_swap(
                self.key,
                self._value,
                prev_index=found.node.modified_index,
                ttl=self._lease.ttl + holder_ttl_s,
            )
            await asyncio.sleep(holder_ttl_s)
            await self._lease.adopt(taken.node)
        self.acquired_index = taken.node.modified_index
        self._created_index = taken.node.created_index
        return None

    def _is_ours(self, node: KeyNode) -> bool:
        return node.value == self._value and (
            self._resume or node.created_index == self._created_index
        )

    def _preempted_ttl_s(self, node: KeyNode) -> int:
        """Return how long a holder that our key has preempted may still be working.

        This is read from the key, because an earlier process may have preempted that holder.
        """
        if self.acquired_index or self._outranks is outranks_none:
            return 0
        return max(0, (node.ttl or 0) - self._lease.ttl)

    async def _wait_until_changed(self, other: Result) -> None:
        """Wait until the key is gone or has another value; most holders renew it by writing it."""
        watch = self._operations.watch(self.key, after_index=other.etcd_index)
        async with resync_on_reconnect(watch) as changes:
            async for change in changes:
                if change.node is None or change.node.value != other.value:
                    return

    async def _delete_if_ours(self) -> None:
        """Delete the key if it is ours, unless a preempted holder may still be working."""
        while True:
            try:
                node = (await self._operations.get(self.key, quorum=True)).node
                if self._is_ours(node) and not self._preempted_ttl_s(node):
                    await self._operations.compare_and_delete(
                        self.key, prev_index=node.modified_index
                    )
                return
            except KeyNotFound, NotADirectory:
                return
            except CompareFailed, DidNotHappen, OutcomeUnknown, ReadFailed:
                await asyncio.sleep(RETRY_PAUSE_S)

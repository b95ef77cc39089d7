"""The key operations of clients, embedded members and fakes, built on `_perform` and `watch`."""

import asyncio
from abc import abstractmethod
from collections.abc import Sequence
from functools import cached_property
from os import PathLike
from typing import Any

from kvraft.client import requests
from kvraft.client.backlog import Backlog
from kvraft.client.claim import Claim, Outranks, outranks_none
from kvraft.client.election import ELECTIONS, Election
from kvraft.client.errors import EventIndexCleared
from kvraft.client.lease import Lease
from kvraft.client.lock import LOCKS, Lock
from kvraft.client.mapping import SharedMapping
from kvraft.client.model import Result, Resync, WatchEvent
from kvraft.client.once import Period
from kvraft.client.operations import Derive, KeyOperations, rewrite
from kvraft.client.refresher import Clock, KeyOwners, boot_time
from kvraft.client.requests import Request, Value
from kvraft.client.value_codec import JSON, Codec
from kvraft.client.work_queue import Queue


class KeyMethods(KeyOperations):
    """Implements all key operations except `watch`, and creates locks and the other recipes."""

    # The default timeout of `mapping`, or None for no limit. `Client` sets it to its call timeout.
    _timeout_s: float | None = None

    @abstractmethod
    async def _perform(self, request: Request) -> Result:
        """Execute a request on a key."""

    async def get(
        self,
        key: str,
        *,
        recursive: bool = False,
        sorted: bool = False,  # noqa: A002
        quorum: bool = False,
    ) -> Result:
        """Read a key, or a directory with its children.

        Args:
            key: The path of the key or directory, such as "/config/color".
            recursive: Include everything below a directory.
            sorted: Sort the children by key.
            quorum: Make the read linearizable. Otherwise it is a local read, which may be stale,
                but is monotonic on one member.

        Raises:
            KeyNotFound: The key does not exist.
            NotADirectory: A key above it is a file.
            ReadFailed: No member responded in time.
        """
        request = requests.get(key, recursive=recursive, sorted_=sorted, quorum=quorum)
        return await self._perform(request)

    async def set(self, key: str, value: Value, *, ttl: int | None = None) -> Result:
        """Set a key, whether it exists or not, creating missing parents.

        Args:
            key: The path of the key.
            value: The new value, as text or bytes.
            ttl: The seconds until the key expires. None makes it permanent.

        Raises:
            NotAFile: The key is a directory.
            DidNotHappen: The write was certainly not applied.
            OutcomeUnknown: The write may have been applied.
        """
        return await self._perform(requests.put(key, value=value, ttl=ttl))

    async def create(self, key: str, value: Value, *, ttl: int | None = None) -> Result:
        """Create a key, with the arguments of `set`. Raises KeyExists."""
        return await self._perform(requests.put(key, value=value, ttl=ttl, exist=False))

    async def update(self, key: str, value: Value, *, ttl: int | None = None) -> Result:
        """Change an existing key; without `ttl` the key becomes permanent. Raises KeyNotFound."""
        return await self._perform(requests.put(key, value=value, ttl=ttl, exist=True))

    async def delete(
        self,
        key: str,
        *,
        recursive: bool = False,
        dir: bool = False,  # noqa: A002
    ) -> Result:
        """Delete a key or a directory.

        Args:
            key: The path of the key.
            recursive: Also delete a directory with its contents.
            dir: Also delete an empty directory.

        Raises:
            KeyNotFound: The key does not exist.
            NotAFile: The key is a directory, and neither option is set.
            DirectoryNotEmpty: The directory has contents, and only `dir` is set.
        """
        return await self._perform(requests.delete(key, recursive=recursive, directory=dir))

    async def compare_and_swap(
        self,
        key: str,
        value: Value,
        *,
        prev_value: Value | None = None,
        prev_index: int | None = None,
        ttl: int | None = None,
    ) -> Result:
        """Change a key if it matches `prev_value` and `prev_index`.

        Args:
            key: The path of the key.
            value: The new value, as text or bytes.
            prev_value: The value that the key must have. It cannot be empty.
            prev_index: The `modified_index` that the key must have.
            ttl: The seconds until the key expires. None makes it permanent.

        Raises:
            CompareFailed: The key does not match.
            KeyNotFound: The key does not exist.
            ValueError: Neither `prev_value` nor `prev_index` is given.
        """
        request = requests.compare_and_swap(
            key, value, prev_value=prev_value, prev_index=prev_index, ttl=ttl
        )
        return await self._perform(request)

    async def compare_and_delete(
        self, key: str, *, prev_value: Value | None = None, prev_index: int | None = None
    ) -> Result:
        """Delete a key if it matches `prev_value` and `prev_index`; see `compare_and_swap`."""
        request = requests.compare_and_delete(key, prev_value=prev_value, prev_index=prev_index)
        return await self._perform(request)

    async def create_in_order(
        self, directory: str, value: Value, *, ttl: int | None = None
    ) -> Result:
        """Create a key in `directory`, named after the store's index of this write.

        The names sort in order of creation; `Result.key` is the new key.
        """
        return await self._perform(requests.post(directory, value=value, ttl=ttl))

    async def make_dir(self, key: str, *, ttl: int | None = None) -> Result:
        """Create a directory. Raises KeyExists if a file or directory of that name exists."""
        return await self._perform(requests.put(key, ttl=ttl, exist=False, directory=True))

    async def set_dir(self, key: str, *, ttl: int | None = None) -> Result:
        """Create a directory, or replace a file by one. Raises NotAFile if the directory exists."""
        return await self._perform(requests.put(key, ttl=ttl, directory=True))

    async def update_dir(self, key: str, *, ttl: int | None = None) -> Result:
        """Change the TTL of an existing directory; without `ttl` it becomes permanent."""
        return await self._perform(requests.put(key, ttl=ttl, exist=True, directory=True))

    async def delete_dir(self, key: str, *, recursive: bool = False) -> Result:
        """Delete an empty directory, or with `recursive` a directory and its contents."""
        return await self._perform(requests.delete(key, recursive=recursive, directory=True))

    async def refresh(self, key: str, ttl: int, *, prev_index: int | None = None) -> Result:
        """Give a key a new TTL and keep its value, without notifying watchers.

        Args:
            key: The path of the key.
            ttl: The seconds from now until the key expires.
            prev_index: The `modified_index` that the key must have.

        Raises:
            KeyNotFound: The key does not exist.
            CompareFailed: The key does not match `prev_index`.
        """
        return await self._perform(requests.refresh(key, ttl, prev_index))

    async def wait(
        self,
        key: str,
        *,
        recursive: bool = False,
        after_index: int | None = None,
        timeout_s: float | None = None,
    ) -> WatchEvent:
        """Wait for one change of a key.

        Args:
            key: The key or directory, which need not exist.
            recursive: Include everything below the key.
            after_index: Return the first change after this index; by default, the next change.
            timeout_s: The longest wait. None waits indefinitely.

        Raises:
            EventIndexCleared: The history no longer reaches back to `after_index`.
            TimeoutError: Nothing changed in time.
        """
        async with asyncio.timeout(timeout_s):
            async with self.watch(key, recursive=recursive, after_index=after_index) as events:
                async for event in events:
                    if isinstance(event, Resync):
                        raise EventIndexCleared(401, event.reason, "", event.index)
                    return event
        raise RuntimeError("the client was closed")

    # --- recipes --------------------------------------------------------------------------

    @cached_property
    def _key_owners(self) -> KeyOwners:
        return KeyOwners()

    @cached_property
    def _backlogs(self) -> dict[str, Backlog]:
        return {}

    def _track[H: (Lock, Claim, Election, Lease)](self, owner: H) -> H:
        owner._key_owners = self._key_owners
        return owner

    def lock(
        self,
        name: str,
        *,
        ttl: int = 30,
        directory: str = LOCKS,
        clock: Clock = boot_time,
    ) -> Lock:
        """Return a distributed `Lock`, not yet acquired.

        Args:
            name: The name of the lock, the same for all clients.
            ttl: The seconds until the lock of a dead holder is free.
            directory: The directory that contains the locks.
            clock: Returns monotonic seconds; for tests in virtual time.
        """
        return self._track(Lock(self, name, ttl=ttl, directory=directory, clock=clock))

    def claim(
        self,
        key: str,
        value: str,
        *,
        ttl: int = 30,
        outranks: Outranks = outranks_none,
        clock: Clock = boot_time,
    ) -> Claim:
        """Return a `Claim`, which is a lock on one fixed key, not yet acquired.

        Args:
            key: The path of the key.
            value: Identifies the holder, so it must be unique. Claims with equal values do not
                exclude each other, even within one client.
            ttl: The seconds until the key of a dead holder expires.
            outranks: Given the current holder's value, returns whether to preempt that holder. By
                default, no holder is preempted.
            clock: Returns monotonic seconds; for tests in virtual time.
        """
        return self._track(Claim(self, key, value, ttl=ttl, outranks=outranks, clock=clock))

    def election(
        self,
        name: str,
        value: str = "",
        *,
        ttl: int = 30,
        directory: str = ELECTIONS,
        clock: Clock = boot_time,
    ) -> Election:
        """Return an `Election`, for campaigning or for observing.

        Args:
            name: The name of the election, the same for all clients.
            value: What other clients see while this candidate leads, such as its address.
            ttl: The seconds until a dead leader is replaced.
            directory: The directory that contains the elections.
            clock: Returns monotonic seconds; for tests in virtual time.
        """
        return self._track(Election(self, name, value, ttl=ttl, directory=directory, clock=clock))

    def lease(self, ttl: int, *, clock: Clock = boot_time) -> Lease:
        """Return a `Lease`, which keeps several keys with one TTL alive.

        Args:
            ttl: The seconds until the keys of a dead process expire.
            clock: Returns monotonic seconds; for tests in virtual time.
        """
        return self._track(Lease(self, ttl, clock=clock))

    def mapping[V = Any](
        self,
        directory: str,
        *,
        codec: Codec[V] = JSON,
        timeout_s: float | None = None,
        cache_file: str | PathLike[str] | None = None,
    ) -> SharedMapping[V]:
        """Return a `SharedMapping`, a dictionary that all clients share.

        Args:
            directory: The directory whose keys hold the values.
            codec: Converts and validates the values; JSON by default.
            timeout_s: Loading raises MappingTimeout after this time; by default, the client's
                timeout. `math.inf` waits for the cluster indefinitely. By default, a node without
                a quorum raises ReadFailed after one read.
            cache_file: A file that keeps the last valid values. The mapping opens from it instead
                of raising MappingTimeout or ReadFailed. Not available on Windows.
        """
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        return SharedMapping(
            self, directory, limit_s, codec, may_queue=timeout_s is None, cache_file=cache_file
        )

    def queue[V = Any](
        self,
        name: str,
        *,
        codec: Codec[V] = JSON,
        ttl: int = 30,
        attempts: int | None = None,
        retry_delay_s: int | Sequence[int] = 10,
    ) -> Queue[V]:
        """Return a `Queue` of jobs, each of which runs at least once.

        Args:
            name: The directory of the queue, such as "emails" or "/shop/emails".
            codec: Converts and validates the jobs; JSON by default.
            ttl: The seconds until the job of a dead worker returns. A job may run for longer.
            attempts: A job is set aside after this many attempts. The default is 5, or as many as
                it takes to use each of the delays.
            retry_delay_s: The whole seconds from a failure to the next attempt. A sequence has the
                delay after each attempt, and its last one repeats.
        """
        return Queue(self, name, codec, ttl, attempts, retry_delay_s)

    async def once_per(
        self, name: str, period_s: int, *, wait: bool = False, directory: str = LOCKS
    ) -> bool:
        """Return True to at most one caller per period, across all clients.

            while await client.once_per("report", 3600, wait=True):
                await reports.put("hourly")

        Args:
            name: The name of the task, as in `kvraftctl lock --once-per`.
            period_s: The whole seconds from this call until another one can return True.
            wait: Wait for this caller's turn, also through outages, instead of returning False.
            directory: The directory that contains the locks.

        Raises:
            ClientError: Without `wait`, the cluster is unreachable. The period may have started.
        """
        period = Period(self, name, period_s, directory)
        if not wait:
            return await period.start()
        await period.start_when_due()
        return True

    async def rewrite(self, key: str, derive: Derive, *, ttl: int | None = None) -> Result | None:
        """Atomically replace a key's value with `derive(old)`, retrying after conflicts.

            await client.rewrite("/hits", lambda old: str(int(old or 0) + 1))

        Args:
            key: The path of the key.
            derive: Maps the old value (None if the key is missing) to the new one (None to write
                nothing). It may be called several times, so it must have no side effects.
            ttl: The seconds until the key expires. None makes it permanent, even if it had a TTL.

        Returns:
            The result of the write, or None if nothing was written.

        Raises:
            CompareFailed: Every attempt conflicted with another writer. If the last writer created
                or deleted the key, the error is KeyExists or KeyNotFound.
            OutcomeUnknown: The write may have been applied, so another call may apply it twice.
        """
        return await rewrite(self, key, derive, ttl=ttl)

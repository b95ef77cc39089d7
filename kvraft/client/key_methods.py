"""The key operations of clients, embedded members and fakes, built on `_perform` and `watch`."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from functools import cached_property
from typing import TypeVar

from kvraft.client import requests
from kvraft.client.claim import Claim, Outranks, outranks_none
from kvraft.client.election import ELECTIONS, Election
from kvraft.client.errors import EventIndexCleared
from kvraft.client.lease import Lease
from kvraft.client.lock import LOCKS, Lock
from kvraft.client.mapping import SharedMapping
from kvraft.client.model import Result, Resync, WatchEvent
from kvraft.client.operations import Derive, KeyOperations, rewrite
from kvraft.client.refresher import Clock, KeyOwners, boot_time
from kvraft.client.requests import Request, Value

H = TypeVar("H", Lock, Claim, Election, Lease)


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
        """Read a key, or a directory with its children (`recursive`: with everything below it).

        Without `quorum` this is a local read: it may be stale, but is monotonic on one member. With
        `quorum` it is linearizable. Raises KeyNotFound, NotADirectory, ReadFailed.
        """
        request = requests.get(key, recursive=recursive, sorted_=sorted, quorum=quorum)
        return await self._perform(request)

    async def set(self, key: str, value: Value, *, ttl: int | None = None) -> Result:
        """Set a key, whether it exists or not, creating missing parents. `ttl` is in seconds.

        Like every write it raises DidNotHappen if it was certainly not applied, and OutcomeUnknown
        if it may have been.
        """
        return await self._perform(requests.put(key, value=value, ttl=ttl))

    async def create(self, key: str, value: Value, *, ttl: int | None = None) -> Result:
        """Create a key. Raises KeyExists."""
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
        """Delete a key; with `dir` also an empty directory, with `recursive` any directory.

        Raises KeyNotFound, NotAFile, DirectoryNotEmpty.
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
        """Change a key if its value matches `prev_value` and its modified index `prev_index`.

        Give at least one of the two, or ValueError is raised; `prev_value` cannot be empty. Raises
        CompareFailed, KeyNotFound.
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

        Raises KeyNotFound, and CompareFailed if its modified index is not `prev_index`.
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
        """Wait for the first change of a key after `after_index`; with `recursive`, of its tree.

        Raises EventIndexCleared if the history no longer reaches back that far, and TimeoutError.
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

    def _track(self, owner: H) -> H:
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
        """Return a distributed lock, not yet acquired; see `kvraft.client.lock`."""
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
        """Return a lock on `key` itself; `value` names the holder. See `kvraft.client.claim`."""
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
        """Return an election, for campaigning with `value` or for observing; see `Election`."""
        return self._track(Election(self, name, value, ttl=ttl, directory=directory, clock=clock))

    def lease(self, ttl: int, *, clock: Clock = boot_time) -> Lease:
        """Return a lease, which keeps several keys with one TTL alive; see `Lease`."""
        return self._track(Lease(self, ttl, clock=clock))

    def mapping(self, directory: str, *, timeout_s: float | None = None) -> SharedMapping:
        """Return a dictionary that all clients share; see `kvraft.client.mapping`.

        Loading it raises MappingTimeout after `timeout_s` (default: the client's timeout). Pass
        `math.inf` to wait for the cluster indefinitely.
        """
        shared = SharedMapping(self, directory, self._timeout_s if timeout_s is None else timeout_s)
        shared._may_queue = timeout_s is None
        return shared

    async def rewrite(self, key: str, derive: Derive, *, ttl: int | None = None) -> Result | None:
        """Atomically replace a key's value with `derive(old)`; see `kvraft.client.operations`.

        await client.rewrite("/hits", lambda old: str(int(old or 0) + 1))
        """
        return await rewrite(self, key, derive, ttl=ttl)

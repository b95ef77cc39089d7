"""Admits one caller per period: the one that writes a key whose TTL is the period.

The key holds a random mark, so a caller can tell after a lost response whether it has won.

The key is `NAME@once`, beside the directory of the lock NAME, so its expiry leaves nothing. That
directory cannot expire instead, because it would take the keys of the lock with it.

A user whose grant covers only that directory writes `NAME/once`, as release 0.18.0 does. Neither
reads the outer key, and both leave the directory behind. So every caller that finds such a
directory uses the inner key too. A caller wins only if the other key is free after its write.
"""

import asyncio
import contextlib
import logging
import os

from kvraft.client.errors import (
    ClientError,
    CompareFailed,
    DidNotHappen,
    KeyExists,
    KeyNotFound,
    NotADirectory,
    OutcomeUnknown,
    ReadFailed,
    Unauthorized,
)
from kvraft.client.grant_hint import naming_grant
from kvraft.client.lock import LOCKS
from kvraft.client.lock_queue import queue_directory, remove_empty_directories
from kvraft.client.model import KeyNode
from kvraft.client.operations import KeyOperations, rewrite
from kvraft.client.refresher import RETRY_PAUSE_S, check_ttl
from kvraft.client.tree import parent_of
from kvraft.client.watcher import resync_on_reconnect

log = logging.getLogger(__name__)


class Period:
    """One caller's attempt to start a period; used by `once_per` and `kvraftctl lock`."""

    def __init__(
        self, operations: KeyOperations, name: str, period_s: int, parent: str = LOCKS
    ) -> None:
        self._operations = operations
        self._parent = parent
        self._directory = queue_directory(parent, name)
        self._outer_key = f"{self._directory}@once"
        self._inner_key = f"{self._directory}/once"
        self._period_s = check_ttl(period_s, "period_s")
        self._mark = os.urandom(16).hex()
        # The key that this caller has last tried to write.
        self._key = self._outer_key

    async def start(self) -> bool:
        """Start the period, unless another caller's is running. Another call restarts ours."""
        return await self._start() is None

    async def start_when_due(self) -> None:
        """Wait until this caller has started a period, also through outages."""
        has_warned = False
        while True:
            try:
                if (running := await self._start()) is None:
                    return
                has_warned = False
                await self._wait_for_end(running)
            except (DidNotHappen, ReadFailed) as error:
                if error._is_permanent:
                    raise
                if not has_warned:
                    has_warned = True
                    log.warning("cannot start the period %s, retrying: %s", self._directory, error)
                await asyncio.sleep(RETRY_PAUSE_S)

    async def withdraw(self) -> None:
        """Try to end our period, so that another caller can do the work that this one has not."""
        with contextlib.suppress(ClientError):
            await self._operations.compare_and_delete(self._key, prev_value=self._mark)
            await remove_empty_directories(self._operations, parent_of(self._key), self._parent)

    async def _start(self) -> str | None:
        """Start the period and return None, or return the key of another caller's period."""
        while True:
            try:
                with naming_grant(self._operations, self._directory):
                    return await self._try_to_start()
            except CompareFailed, KeyExists, KeyNotFound:
                # The key has changed since it was read.
                continue
            except OutcomeUnknown:
                # If the mark was written, the next attempt finds it.
                await asyncio.sleep(RETRY_PAUSE_S)

    async def _try_to_start(self) -> str | None:
        try:
            self._key = await self._choose_key()
            is_written = await self._write_mark()
        except Unauthorized:
            self._key = self._inner_key
            is_written = await self._write_mark()
        if not is_written:
            return self._key
        other_key = self._inner_key if self._key == self._outer_key else self._outer_key
        try:
            other = await self._read(other_key)
        except Unauthorized:
            return None
        if not self._is_running(other):
            return None
        await self._operations.compare_and_delete(self._key, prev_value=self._mark)
        return other_key

    async def _choose_key(self) -> str:
        directory = await self._read(self._directory)
        if directory is None or not directory.dir:
            return self._outer_key
        # A lock removes its directory at the release, which the inner key would prevent.
        keys = [node.key for node in directory.nodes]
        return self._inner_key if not keys or self._inner_key in keys else self._outer_key

    async def _write_mark(self) -> bool:
        """Write our mark, unless the key holds another caller's running period."""

        def derive(value: str | None) -> str | None:
            return self._mark if value in (None, self._mark) else None

        return await rewrite(self._operations, self._key, derive, ttl=self._period_s) is not None

    def _is_running(self, node: KeyNode | None) -> bool:
        """Whether the node is the mark of another caller."""
        return node is not None and not node.dir and node.value != self._mark

    async def _read(self, key: str) -> KeyNode | None:
        try:
            return (await self._operations.get(key, quorum=True)).node
        except KeyNotFound, NotADirectory:
            return None

    async def _wait_for_end(self, key: str) -> None:
        async with resync_on_reconnect(self._operations.watch(key, initial=True)) as changes:
            async for change in changes:
                if change.node is None or change.node.value is None:
                    return

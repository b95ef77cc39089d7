"""Admits one caller per period: the one that creates a key whose TTL is the period.

The key holds a random mark, so a caller can tell after a lost response whether it has won.
"""

import asyncio
import contextlib
import logging
import os

from kvraft.client.errors import ClientError, DidNotHappen, OutcomeUnknown, ReadFailed
from kvraft.client.grant_hint import naming_grant
from kvraft.client.lock import LOCKS
from kvraft.client.lock_queue import queue_directory, remove_empty_directories
from kvraft.client.operations import KeyOperations, rewrite
from kvraft.client.refresher import RETRY_PAUSE_S, check_ttl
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
        self._key = f"{self._directory}/once"
        self._period_s = check_ttl(period_s, "period_s")
        self._mark = os.urandom(16).hex()

    async def start(self) -> bool:
        """Start the period, unless another caller's is running. Another call restarts ours."""
        # Another caller's mark is not in this table, so it is left unchanged.
        derive = {None: self._mark, self._mark: self._mark}.get
        while True:
            try:
                with naming_grant(self._operations, self._directory):
                    written = await rewrite(self._operations, self._key, derive, ttl=self._period_s)
                return written is not None
            except OutcomeUnknown:
                # If the mark was written, the next attempt finds it.
                await asyncio.sleep(RETRY_PAUSE_S)

    async def start_when_due(self) -> None:
        """Wait until this caller has started a period, also through outages."""
        has_warned = False
        while True:
            try:
                if await self.start():
                    return
                has_warned = False
                await self._wait_for_end()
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
            await remove_empty_directories(self._operations, self._directory, self._parent)

    async def _wait_for_end(self) -> None:
        async with resync_on_reconnect(self._operations.watch(self._key, initial=True)) as changes:
            async for change in changes:
                if change.node is None or change.node.value is None:
                    return

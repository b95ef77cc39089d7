"""The TTL keys through which a machine reports its units. Used by `state_reporter`.

`sync` receives all heartbeats that should exist now, and writes the difference: new and changed
ones immediately, the others when due, as refreshes that wake no watcher. A failed write is retried
on the next call.

Invariant: a shared key is deleted only while it has the value written here, so another writer keeps
a key that it has taken over. Must not know what the values mean.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine, Iterable, Mapping
from functools import partial
from typing import Any, NamedTuple

from kvraft.client.errors import (
    ClientError,
    CompareFailed,
    DidNotHappen,
    KeyNotFound,
    OutcomeUnknown,
)
from kvraft.client.operations import KeyOperations
from kvraft.client.refresher import Clock, boot_time
from kvraft.layers.fleet.registry import MAX_CONCURRENT_WRITES
from kvraft.lib.program.logs import DedupLogger, logger

_log = logger("fleet")


class Heartbeat(NamedTuple):
    """The value of a key; a `shared` key is left to its last writer."""

    value: str
    shared: bool = False


class _WrittenKey(NamedTuple):
    # The value that was last written or adopted. A key that is no longer needed is deleted only if
    # it still has this value; with None, the key is deleted whatever its value.
    value: str | None
    version: int  # its modified index; 0 if unknown
    due_s: float
    # False if the version may be from a store that has since been replaced.
    is_comparable: bool = True


class Heartbeats:
    """The heartbeats of one machine, kept by calling `sync` about once a second."""

    def __init__(self, store: KeyOperations, ttl: int, *, clock: Clock = boot_time) -> None:
        self._store = store
        self._ttl = ttl
        self._interval_s = heartbeat_interval_s(ttl)
        self._clock = clock
        self._written: dict[str, _WrittenKey] = {}
        self._semaphore = asyncio.Semaphore(MAX_CONCURRENT_WRITES)
        self._unreachable = False
        self._rejections = DedupLogger(_log, logging.ERROR)

    async def sync(self, desired: Mapping[str, Heartbeat]) -> None:
        """Make the registry contain exactly these heartbeats, as far as it is reachable."""
        now_s = self._clock()
        self._unreachable = False
        writes = [
            partial(self._remove, key) for key in sorted(self._written.keys() - desired.keys())
        ]
        for key, heartbeat in desired.items():
            written = self._written.get(key)
            if written is None or written.value != heartbeat.value or not written.version:
                writes.append(partial(self._set, key, heartbeat))
            elif now_s >= written.due_s:
                writes.append(partial(self._refresh, key, heartbeat, written))
        await asyncio.gather(*(self._attempt(write) for write in writes))

    def adopt(self, found: Mapping[str, str | None]) -> None:
        """Take over keys that an earlier daemon or a late request has left.

        A key with a value is ours only as long as it has that value.
        """
        for key, value in found.items():
            self._written.setdefault(key, _WrittenKey(value, 0, 0.0))

    def mark_missing(self, keys: Iterable[str], index: int) -> None:
        """Rewrite these keys on the next call: the store lacked their values at this index."""
        for key in keys:
            written = self._written.get(key)
            if written and (written.version <= index or not written.is_comparable):
                self._written[key] = written._replace(version=0)

    def distrust_versions(self) -> None:
        """Stop comparing earlier writes with the store's index, which may have gone back."""
        for key, written in self._written.items():
            self._written[key] = written._replace(is_comparable=False)

    async def _attempt(self, write: Callable[[], Coroutine[Any, Any, None]]) -> None:
        async with self._semaphore:
            if self._unreachable:
                return
            try:
                await write()
            except DidNotHappen, OutcomeUnknown:
                # Skip the remaining writes of this `sync`, because they would probably fail too.
                self._unreachable = True
            except ClientError as error:
                self._rejections.update(f"cannot publish unit states to the registry: {error}")

    async def _set(self, key: str, heartbeat: Heartbeat) -> None:
        sent_s = self._clock()
        # The stored version is unknown until the response arrives.
        self._written[key] = _WrittenKey(heartbeat.value, 0, sent_s)
        result = await self._store.set(key, heartbeat.value, ttl=self._ttl)
        self._record_write(key, heartbeat, result.node.modified_index, sent_s)

    async def _refresh(self, key: str, heartbeat: Heartbeat, written: _WrittenKey) -> None:
        sent_s = self._clock()
        try:
            result = await self._store.refresh(key, self._ttl, prev_index=written.version)
        except KeyNotFound:
            await self._set(key, heartbeat)
        except CompareFailed:
            await self._resolve_conflict(key, heartbeat, written)
        else:
            self._record_write(key, heartbeat, result.node.modified_index, sent_s)

    async def _resolve_conflict(self, key: str, heartbeat: Heartbeat, written: _WrittenKey) -> None:
        """Handle an unexpected version, perhaps from a refresh of ours whose response was lost."""
        sent_s = self._clock()
        try:
            result = await self._store.compare_and_swap(
                key, heartbeat.value, prev_value=heartbeat.value, ttl=self._ttl
            )
        except KeyNotFound, CompareFailed:
            if heartbeat.shared:
                self._record_write(key, heartbeat, written.version, sent_s)
            else:
                await self._set(key, heartbeat)
        else:
            self._record_write(key, heartbeat, result.node.modified_index, sent_s)

    def _record_write(self, key: str, heartbeat: Heartbeat, version: int, sent_s: float) -> None:
        self._written[key] = _WrittenKey(heartbeat.value, version, sent_s + self._interval_s)

    async def _remove(self, key: str) -> None:
        value = self._written[key].value
        with contextlib.suppress(KeyNotFound, CompareFailed):
            if value is None:
                await self._store.delete(key)
            else:
                await self._store.compare_and_delete(key, prev_value=value)
        del self._written[key]


def heartbeat_interval_s(ttl: int) -> float:
    """Return the seconds between two writes of the same value, as in fleet."""
    return ttl * 4 / 5 if ttl > 10 else ttl / 2

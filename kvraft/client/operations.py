"""The key operations that clients and embedded members have in common, and `rewrite`.

Locks, elections and leases need nothing else, so they work on both. The v2 API has no transactions,
so `rewrite` makes its write conditional on the version that it read, and retries after a conflict.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from typing import Final, Protocol, Self
from weakref import WeakKeyDictionary

from kvraft.client.errors import CompareFailed, KeyExists, KeyNotFound
from kvraft.client.model import Result, Resync, WatchEvent
from kvraft.client.requests import Value

# The limit on attempts of `rewrite`.
# With the pauses below, it gives up after about 10 s of conflicts with other writers.
REWRITE_TRIES: Final = 50
# The average pause after the first conflict. It doubles with each further conflict.
# One read and one write take about this long.
REWRITE_PAUSE_MIN_S: Final = 0.01
# The longest pause after a conflict. It is enough to spread out 100 writers of one key.
REWRITE_PAUSE_MAX_S: Final = 0.5


class Watching(Protocol):
    """The events of one watch, in the order of their indices.

    An asynchronous iterator, and a context manager that ends the watch.
    """

    def __aiter__(self) -> AsyncIterator[WatchEvent | Resync]: ...

    async def __anext__(self) -> WatchEvent | Resync: ...

    async def __aenter__(self) -> Self: ...

    async def __aexit__(self, *error: object) -> None: ...

    async def aclose(self) -> None:
        """End the watch; a pending `__anext__` raises StopAsyncIteration."""


class KeyOperations(Protocol):
    """The operations of the keys API. For arguments and errors see `kvraft.Client`."""

    async def get(
        self,
        key: str,
        *,
        recursive: bool = False,
        sorted: bool = False,  # noqa: A002
        quorum: bool = False,
    ) -> Result:
        """Read a key or a directory."""

    async def set(self, key: str, value: Value, *, ttl: int | None = None) -> Result:
        """Set a key, whether it exists or not."""

    async def create(self, key: str, value: Value, *, ttl: int | None = None) -> Result:
        """Create a key that does not exist."""

    async def update(self, key: str, value: Value, *, ttl: int | None = None) -> Result:
        """Change a key that exists."""

    async def delete(
        self,
        key: str,
        *,
        recursive: bool = False,
        dir: bool = False,  # noqa: A002
    ) -> Result:
        """Delete a key or a directory."""

    async def compare_and_swap(
        self,
        key: str,
        value: Value,
        *,
        prev_value: Value | None = None,
        prev_index: int | None = None,
        ttl: int | None = None,
    ) -> Result:
        """Change a key if it matches `prev_value` and `prev_index`."""

    async def compare_and_delete(
        self, key: str, *, prev_value: Value | None = None, prev_index: int | None = None
    ) -> Result:
        """Delete a key if it matches `prev_value` and `prev_index`."""

    async def create_in_order(
        self, directory: str, value: Value, *, ttl: int | None = None
    ) -> Result:
        """Create a key in a directory, with a name that sorts after all earlier such keys."""

    async def make_dir(self, key: str, *, ttl: int | None = None) -> Result:
        """Create a directory that does not exist."""

    async def set_dir(self, key: str, *, ttl: int | None = None) -> Result:
        """Create a directory, or replace a file by one."""

    async def update_dir(self, key: str, *, ttl: int | None = None) -> Result:
        """Change the TTL of a directory."""

    async def delete_dir(self, key: str, *, recursive: bool = False) -> Result:
        """Delete a directory."""

    async def refresh(self, key: str, ttl: int, *, prev_index: int | None = None) -> Result:
        """Give a key a new TTL without notifying watchers."""

    def watch(
        self,
        key: str,
        *,
        recursive: bool = False,
        after_index: int | None = None,
        initial: bool = False,
    ) -> Watching:
        """Follow the changes of a key, or of all below it."""


type Derive = Callable[[str | None], Value | None]
"""Maps the old value (None if the key is missing) to the new one (None to write nothing)."""

_JITTER: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, random.Random]] = WeakKeyDictionary()


async def rewrite(
    operations: KeyOperations, key: str, derive: Derive, *, ttl: int | None = None
) -> Result | None:
    """Set `key` to `derive(current value)`; if that is None, write nothing and return None.

    `derive` may be called several times, so it must have no side effects. Raises CompareFailed or
    KeyExists if every attempt conflicts with another writer. OutcomeUnknown is not retried, since
    the write may have been applied.
    """
    last: CompareFailed | KeyExists | KeyNotFound | None = None
    for conflicts in range(REWRITE_TRIES):
        if conflicts:
            await back_off(conflicts)
        try:
            node = (await operations.get(key, quorum=True)).node
        except KeyNotFound:
            node = None
        value = derive(None if node is None else node.value)
        if value is None:
            return None
        try:
            if node is None:
                return await operations.create(key, value, ttl=ttl)
            return await operations.compare_and_swap(
                key, value, prev_index=node.modified_index, ttl=ttl
            )
        except (CompareFailed, KeyExists, KeyNotFound) as error:
            last = error
    assert last is not None
    raise last


async def back_off(conflicts: int) -> None:
    """Pause for a random time that grows with the conflicts, to spread out competing writers."""
    loop = asyncio.get_running_loop()
    if loop not in _JITTER:
        # Seeding with the loop's clock keeps simulations in virtual time reproducible.
        _JITTER[loop] = random.Random(loop.time())
    jitter = _JITTER[loop].random()
    await asyncio.sleep(jitter * min(REWRITE_PAUSE_MIN_S * 2**conflicts, REWRITE_PAUSE_MAX_S))

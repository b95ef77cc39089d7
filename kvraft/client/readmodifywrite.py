"""Read a key, derive its new value, write it; and again if another client was quicker.

API v2 has no transactions. So each write names the version that was read: of two clients that
change a key at once, neither undoes the change of the other.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

from kvraft.client.errors import CompareFailed, KeyExists, KeyNotFound
from kvraft.client.limits import REWRITE_PAUSE_MAX_S, REWRITE_PAUSE_MIN_S, REWRITE_TRIES
from kvraft.client.model import Result
from kvraft.client.operations import KeyOperations
from kvraft.client.requests import Value

Derive = Callable[[str | None], Value | None]
"""The new value, given the old one or None if there is no key; None leaves the key as it is."""

_JITTER: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, random.Random]] = WeakKeyDictionary()


async def rewrite(
    operations: KeyOperations, key: str, derive: Derive, *, ttl: int | None = None
) -> Result | None:
    """Give `key` the value that `derive` makes of its present one; None if it was left alone.

    `derive` may be called several times, so it must have no effects. Raises CompareFailed
    or KeyExists if others were quicker each time; OutcomeUnknown is not tried again, since the
    change may have happened.
    """
    last: CompareFailed | KeyExists | KeyNotFound | None = None
    for conflicts in range(REWRITE_TRIES):
        if conflicts:
            await _back_off(conflicts)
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


async def _back_off(conflicts: int) -> None:
    loop = asyncio.get_running_loop()
    if loop not in _JITTER:
        # Seeding with the loop's clock keeps simulations in virtual time reproducible.
        _JITTER[loop] = random.Random(loop.time())
    jitter = _JITTER[loop].random()
    await asyncio.sleep(jitter * min(REWRITE_PAUSE_MIN_S * 2**conflicts, REWRITE_PAUSE_MAX_S))

"""The heartbeats of a dead machine expire, whichever request wrote them last."""

import asyncio

import pytest

from kvraft.layers.fleet.heartbeats import Heartbeat, Heartbeats
from kvraft.testing.fakekeys import Fault
from kvraft.testing.virtual import now

TTL = 30


@pytest.mark.asyncio(loop_factories=["virtual"])
@pytest.mark.parametrize("last_request", ["set", "refresh", "swap"])
async def test_abandoned_heartbeat_expires(store, last_request):
    # The response to the first refresh is lost, which leads to a swap.
    store.faults = {1: Fault.UNANSWERED}
    heartbeats = Heartbeats(store, TTL, clock=now)
    async with asyncio.timeout(2 * TTL):
        while f"{last_request} /a" not in store.calls:
            await heartbeats.sync({"/a": Heartbeat("1")})
            await asyncio.sleep(1)
    assert store.keys() == ["/a"]
    await asyncio.sleep(TTL)
    assert store.keys() == []

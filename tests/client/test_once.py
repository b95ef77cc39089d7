"""One caller per period."""

import asyncio
from itertools import pairwise

import pytest

from kvraft.testing.fakekeys import FakeKeys, Fault
from kvraft.testing.virtual import now

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])


@pytest.mark.parametrize("fault", [Fault.LOST, Fault.UNANSWERED, Fault.LATE, Fault.SLOW])
async def test_period_has_one_winner_despite_request_faults(fault):
    keys = FakeKeys({2: fault})
    assert await keys.once_per("report", 3600)
    assert not await keys.once_per("report", 3600)
    assert keys.keys() == ["/_locks/report@once"]
    await keys.settle()
    await asyncio.sleep(3605)
    assert await keys.once_per("report", 3600)


async def test_waiters_share_one_schedule_through_an_outage_without_polling():
    keys, times = FakeKeys(), []

    async def schedule():
        while await keys.once_per("report", 100, wait=True):
            times.append(now())

    tasks = [asyncio.create_task(schedule()) for _ in range(3)]
    await asyncio.sleep(210)
    calls = len(keys.calls)
    await asyncio.sleep(40)
    assert len(keys.calls) == calls
    keys.down = True
    await asyncio.sleep(100)
    keys.down = False
    await asyncio.sleep(150)
    assert [round(later - earlier, -1) for earlier, later in pairwise(times)] == [
        100,
        100,
        150,
        100,
    ]
    assert all(task.cancel() for task in tasks)


async def test_a_waiter_waits_for_the_whole_period_of_the_inner_key():
    keys, start_s = FakeKeys(), now()
    keys.put("create", "/_locks/report/once", "mark", 100)
    await asyncio.sleep(99.5)
    assert await keys.once_per("report", 100, wait=True)
    assert now() - start_s >= 100


async def test_a_caller_yields_to_an_inner_key_that_appears_during_its_write():
    keys = FakeKeys({2: Fault.SLOW})
    call = asyncio.create_task(keys.once_per("report", 100))
    await asyncio.sleep(0.5)
    assert keys.calls[-1] == "create /_locks/report@once"
    keys.put("create", "/_locks/report/once", "mark", 100)
    assert not await call
    assert keys.keys() == ["/_locks/report/once"]


async def test_invalid_period_is_rejected():
    with pytest.raises(ValueError, match="period_s must be a whole number"):
        await FakeKeys().once_per("report", 0.5)

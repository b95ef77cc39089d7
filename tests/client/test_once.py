"""One caller per period."""

import asyncio
from itertools import pairwise
from types import SimpleNamespace

import pytest

from kvraft.client import once
from kvraft.client.model import KeyNode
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


async def test_a_scheduler_with_the_same_period_wins_each_tick_once():
    keys, start_s = FakeKeys(), now()
    for tick in range(50):
        await asyncio.sleep(start_s + 60 * tick - now())
        won = await asyncio.gather(*(keys.once_per("report", 60) for _ in range(3)))
        assert sorted(won) == [False, False, True]


@pytest.mark.parametrize(("period_s", "after_s"), [(1, 0.5), (2, 1.5), (60, 58.5), (3600, 3598.5)])
async def test_a_call_before_the_end_of_the_period_loses(period_s, after_s):
    keys = FakeKeys()
    assert await keys.once_per("report", period_s)
    await asyncio.sleep(after_s)
    assert not await keys.once_per("report", period_s)


@pytest.mark.parametrize(
    ("ttl", "left_s", "expected"),
    [(None, -0.3, True), (1, 0.1, True), (1, 0.5, False), (1, -60, False), (2, 0.1, False)],
)
async def test_the_local_clock_only_divides_the_last_second(monkeypatch, ttl, left_s, expected):
    monkeypatch.setattr(once, "time", SimpleNamespace(time=lambda: 100 - left_s))
    node = KeyNode("/a", "mark", ttl=ttl, expiration="1970-01-01T00:01:40.000000001Z")
    assert once._expires_within(node, 0.2) is expected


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

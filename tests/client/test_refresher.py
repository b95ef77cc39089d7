"""Cleanups finish although their task is cancelled again and again, as anyio does."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from kvraft.client.claim import Claim
from kvraft.client.election import Election
from kvraft.client.lease import Lease
from kvraft.client.lock import Lock
from kvraft.client.refresher import RELEASE_TIMEOUT_S, KeyOwners
from kvraft.testing.fakekeys import FakeKeys
from kvraft.testing.virtual import now

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])


@asynccontextmanager
async def leased(keys, count=1):
    async with Lease(keys, 30, clock=now) as lease:
        for number in range(count):
            await lease.set(f"/leased/{number}", "v")
        yield


@asynccontextmanager
async def released_by_close(keys):
    lock = Lock(keys, "x", clock=now)
    lock._key_owners = owners = KeyOwners()
    await lock.acquire()
    try:
        yield
    finally:
        await owners.close()


RECIPES = {
    "lock": lambda keys: Lock(keys, "x", clock=now),
    "claim": lambda keys: Claim(keys, "/boss", "me", clock=now, resume=False),
    "election": lambda keys: Election(keys, "x", "me", clock=now),
    "lease": leased,
    "close": released_by_close,
}


async def enter(recipe) -> asyncio.Task:
    async def hold() -> None:
        async with recipe:
            await asyncio.Event().wait()

    task = asyncio.create_task(hold())
    await asyncio.sleep(5)
    return task


async def cancel_repeatedly(task) -> None:
    while not task.done():
        task.cancel()
        await asyncio.sleep(0.001)
    assert task.cancelled()


@pytest.mark.parametrize("name", RECIPES)
async def test_a_holder_that_is_cancelled_repeatedly_leaves_no_key(name) -> None:
    keys = FakeKeys()
    holder = await enter(RECIPES[name](keys))
    assert len(keys.keys()) == 1
    await cancel_repeatedly(holder)
    assert keys.keys() == []


@pytest.mark.parametrize("name", ["lock", "claim", "election"])
async def test_a_waiter_that_is_cancelled_repeatedly_leaves_only_the_holders_key(name) -> None:
    keys = FakeKeys()
    async with RECIPES[name](keys) as holder:
        await cancel_repeatedly(await enter(RECIPES[name](keys)))
        assert keys.keys() == [holder.key]


@pytest.mark.ci
@pytest.mark.parametrize("recipe", [*RECIPES.values(), lambda keys: leased(keys, 100)])
async def test_an_outage_delays_a_cancellation_only_briefly(recipe) -> None:
    keys = FakeKeys()
    holder = await enter(recipe(keys))
    keys.down, began_s = True, now()
    await cancel_repeatedly(holder)
    assert now() - began_s < RELEASE_TIMEOUT_S + 0.1


async def test_a_lock_needs_a_task_only_from_its_first_refresh_until_its_release():
    keys, tasks = FakeKeys(), len(asyncio.all_tasks())
    for held_s, added in ((9, 0), (11, 1)):
        async with Lock(keys, "x", ttl=30, clock=now):
            await asyncio.sleep(held_s)
            assert len(asyncio.all_tasks()) == tasks + added
        await asyncio.sleep(5)
        assert len(asyncio.all_tasks()) == tasks

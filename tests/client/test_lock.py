"""Locks, in virtual time; `test_held_lock` has every failure at every step."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from kvraft.client.errors import ClientError, DidNotHappen, LockLost, LockTimeout
from kvraft.client.lock import Lock
from kvraft.testing.fakekeys import FakeKeys, Fault
from kvraft.testing.virtual import VirtualLoop, now

VIRTUAL = pytest.mark.asyncio(loop_factories=["virtual"])

TTL = 3
PLACES = "/_locks/x"


def lock_on(keys: FakeKeys, ttl: int = TTL) -> Lock:
    return Lock(keys, "x", ttl=ttl, clock=now)


@VIRTUAL
async def test_waits_through_an_outage_if_it_may() -> None:
    keys = FakeKeys()
    keys.down = True
    lock = lock_on(keys)
    with pytest.raises(DidNotHappen):
        await lock.try_acquire()
    with pytest.raises(LockTimeout):
        await lock.acquire(timeout_s=5)
    waiting = asyncio.create_task(lock.acquire())
    await asyncio.sleep(60)
    keys.down = False
    await waiting
    assert lock.held
    await lock.release()


@VIRTUAL
async def test_not_reentrant_and_usable_again() -> None:
    keys = FakeKeys()
    lock = lock_on(keys)
    fences = []
    for _ in range(3):
        async with lock as held:
            with pytest.raises(RuntimeError, match="not reentrant"):
                await lock.acquire()
            fences.append(held.fencing_index)
    assert fences == sorted(set(fences))
    assert keys.keys(PLACES) == []


@VIRTUAL
async def test_refusals_are_raised_and_leave_nothing() -> None:
    class Strict(FakeKeys):
        async def get(self, key: str, **options: bool) -> object:
            raise ClientError("no permission")

    keys = Strict()
    with pytest.raises(ClientError, match="no permission"):
        await lock_on(keys).acquire()
    assert keys.keys(PLACES) == []


@VIRTUAL
async def test_a_cancellation_while_a_place_is_given_up_leaves_nothing() -> None:
    class Slow(FakeKeys):
        async def delete(self, key: str, **options: bool) -> object:
            await asyncio.sleep(1)
            return await super().delete(key, **options)

    keys = Slow()
    async with lock_on(keys) as held:
        trying = asyncio.create_task(lock_on(keys).try_acquire())
        await asyncio.sleep(0.5)
        trying.cancel()
        with pytest.raises(asyncio.CancelledError):
            await trying
        assert held.held
        assert len(keys.keys(PLACES)) == 1


# --- losing it ----------------------------------------------------------------------------------


@VIRTUAL
async def test_cut_off_holder_stops_before_the_next_one_begins() -> None:
    keys = FakeKeys()
    cut_off = FakeKeys()
    cut_off.nodes, cut_off.events = keys.nodes, keys.events
    first, second = lock_on(cut_off), lock_on(keys)
    ended_s = 0.0

    async def hold() -> None:
        nonlocal ended_s
        async with first:
            cut_off.down = True
            try:
                await asyncio.sleep(3600)
            finally:
                ended_s = now()

    holding = asyncio.create_task(hold())
    await asyncio.sleep(1)
    keys.index = cut_off.index
    await second.acquire()
    assert 0 < ended_s <= now()
    assert not first.held
    with pytest.raises(LockLost, match="x is not held: it could not be refreshed in time"):
        await holding
    await second.release()


@VIRTUAL
async def test_deleted_key_is_noticed_at_the_next_refresh() -> None:
    keys = FakeKeys()
    lock = await lock_on(keys, ttl=30).acquire()
    await keys.delete(lock.key)
    began_s = now()
    await lock.lost.wait()
    assert now() - began_s <= 10.1
    assert not lock.held
    with pytest.raises(LockLost, match="expired or was deleted"):
        lock.check()
    await lock.release()


@VIRTUAL
async def test_interrupted_block_may_not_hide_it() -> None:
    """A block that catches the cancellation gets the error at its end."""
    keys = FakeKeys()

    async def hold() -> None:
        async with lock_on(keys) as lock:
            keys.down = True
            with pytest.raises(asyncio.CancelledError):
                await asyncio.sleep(3600)
            assert not lock.held

    with pytest.raises(LockLost):
        await hold()
    task = asyncio.current_task()
    assert task is not None
    assert not task.cancelling()


@VIRTUAL
async def test_cancellation_from_outside_stays_one() -> None:
    keys = FakeKeys()

    async def hold() -> None:
        async with lock_on(keys):
            await asyncio.sleep(3600)

    holding = asyncio.create_task(hold())
    await asyncio.sleep(10)
    holding.cancel()
    with pytest.raises(asyncio.CancelledError):
        await holding
    assert keys.keys(PLACES) == []


@VIRTUAL
async def test_errors_of_the_block_come_first() -> None:
    keys = FakeKeys()
    with pytest.raises(ZeroDivisionError):
        async with lock_on(keys):
            raise ZeroDivisionError
    assert keys.keys(PLACES) == []


@VIRTUAL
async def test_machine_that_slept_knows_that_it_is_too_late() -> None:
    """The clock tells at once, before any timer has had its turn."""
    keys = FakeKeys()
    lock = await lock_on(keys).acquire()
    assert lock.held
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    loop.now_s += TTL
    assert not lock.held
    assert lock.remaining_s() == 0
    await lock.lost.wait()
    await lock.release()


@VIRTUAL
async def test_place_that_expired_in_the_queue_is_taken_again() -> None:
    keys = FakeKeys()
    first, second = lock_on(keys, ttl=60), lock_on(keys)
    await first.acquire()
    waiting = asyncio.create_task(second.acquire())
    await asyncio.sleep(1)
    (_, place) = keys.keys(PLACES)
    await keys.delete(place)
    await asyncio.sleep(5)
    assert len(keys.keys(PLACES)) == 2
    await first.release()
    await waiting
    assert second.held
    await second.release()


@VIRTUAL
async def test_place_that_is_gone_is_not_the_front() -> None:
    """The queue is empty when it is read, but that makes no client the first in it."""
    keys = FakeKeys()
    first, second = lock_on(keys, ttl=60), lock_on(keys, ttl=60)
    await first.acquire()
    waiting = asyncio.create_task(second.acquire())
    await asyncio.sleep(1)
    (_, place) = keys.keys(PLACES)
    await keys.delete(place)
    await first.release()
    await waiting
    assert keys.keys(PLACES) == [second.key] != [place]
    await second.release()


@VIRTUAL
async def test_other_keys_in_the_directory_do_not_count() -> None:
    keys = FakeKeys()
    await keys.set(f"{PLACES}/0note", "left by an administrator")
    assert await lock_on(keys).try_acquire()


@VIRTUAL
async def test_change_of_a_predecessor_is_not_its_end() -> None:
    """Other programs renew their key by writing it."""
    keys = FakeKeys()
    first = await keys.create_in_order(PLACES, "somebody else", ttl=None)
    lock = lock_on(keys)
    waiting = asyncio.create_task(lock.acquire())
    for _ in range(5):
        await asyncio.sleep(1)
        keys.put("update", first.key, "renewed", None, first.node.created_index)
    assert sum(call.startswith("get") for call in keys.calls) == 1
    await keys.delete(first.key)
    await waiting
    await lock.release()


@pytest.mark.parametrize("ttl", [0, -1, 1.5, "3", None, True])
def test_ttl_has_to_be_whole_seconds(ttl: int) -> None:
    with pytest.raises(ValueError, match="ttl must be a whole number of seconds"):
        Lock(FakeKeys(), "x", ttl=ttl)


@pytest.mark.parametrize("name", ["", "/", "//"])
def test_name_must_not_be_empty(name: str) -> None:
    with pytest.raises(ValueError, match="name must not be empty"):
        Lock(FakeKeys(), name)


@pytest.mark.parametrize("late", list(itertools.combinations(range(4), 2)))
@VIRTUAL
async def test_strays_of_unknown_outcomes_do_not_block_their_owner(late: tuple[int, ...]) -> None:
    """Twice created late, once in time: the own late keys are recognised and deleted."""
    keys = FakeKeys(dict.fromkeys(late, Fault.LATE))
    async with lock_on(keys, ttl=60):
        pass
    await keys.settle()
    others = [key for key in keys.keys(PLACES) if keys.nodes[key].expires_s is None]
    assert not others

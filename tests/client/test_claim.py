"""Claims, in virtual time; what they share with locks is tested in `test_held_lock`."""

import asyncio
from contextlib import suppress

import pytest

from jepsen_like.sim.layers.fakes import Link
from kvraft.client.claim import Claim, Outranks, outranks_none
from kvraft.client.errors import LockLost, LockTimeout
from kvraft.testing.fakekeys import FakeKeys, Fault, each_fault
from kvraft.testing.virtual import now

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

TTL = 3
LONG_TTL = 30
KEY = "/roles/boss"


def claim_on(keys: FakeKeys, value: str, outranks: Outranks = outranks_none) -> Claim:
    return Claim(keys, KEY, value, ttl=TTL, outranks=outranks, clock=now)


async def test_try_acquire_does_not_preempt_the_holder() -> None:
    keys = FakeKeys()
    first, second = claim_on(keys, "a"), claim_on(keys, "b", lambda holder: True)
    assert await first.try_acquire()
    assert not await second.try_acquire()


async def test_restarted_process_resumes_its_existing_key() -> None:
    keys = FakeKeys()
    keys.put("create", KEY, "me", TTL)
    await claim_on(keys, "me").acquire()
    assert now() < 1001
    await asyncio.sleep(2 * TTL)
    assert keys.keys() == [KEY]


async def test_claims_with_equal_values_exclude_each_other_without_resume() -> None:
    keys = FakeKeys()
    first, second = (Claim(keys, KEY, "me", ttl=TTL, clock=now, resume=False) for _ in range(2))
    await first.acquire()
    assert not await second.try_acquire()
    waiting = asyncio.create_task(second.acquire())
    await asyncio.sleep(2 * TTL)
    assert first.held
    assert not waiting.done()
    await first.release()
    await waiting
    await first.release()  # must not delete the key of the next holder
    await asyncio.sleep(2 * TTL)
    assert second.held


async def test_preempted_holder_is_notified_before_the_new_holder_starts() -> None:
    """The old holder refreshes by index, and may keep working until its TTL would have expired."""
    keys = FakeKeys()
    old = await claim_on(keys, "1").acquire()
    new = claim_on(keys, "2", lambda holder: holder < "2")
    claiming = asyncio.create_task(new.acquire())
    await old.lost.wait()
    assert not new.held
    await claiming
    assert keys.nodes[KEY].value == "2"
    assert new.fencing_index > 0
    await asyncio.sleep(2 * TTL)
    assert new.held


async def test_waiter_ignores_renewals_by_the_same_holder() -> None:
    """Many clients renew by rewriting the value. Only a lower-ranked value triggers a takeover."""
    keys = FakeKeys()
    keys.put("set", KEY, "5", None)
    claim = claim_on(keys, "4", lambda holder: holder < "4")
    claiming = asyncio.create_task(claim.acquire())
    for _ in range(5):
        await asyncio.sleep(1)
        keys.put("set", KEY, "5", None)
    assert len(keys.calls) == 2
    keys.put("set", KEY, "3", None)
    await claiming
    assert claim.held


async def test_release_keeps_a_key_overwritten_by_another_client() -> None:
    keys = FakeKeys()
    claim = await claim_on(keys, "me").acquire()
    keys.put("set", KEY, "them", None)
    await claim.lost.wait()
    with pytest.raises(LockLost, match="another client has changed it"):
        claim.check()
    await claim.release()
    assert keys.nodes[KEY].value == "them"


def preempting(keys: FakeKeys | Link) -> Claim:
    return Claim(keys, KEY, "b", ttl=TTL, outranks=lambda holder: holder == "a", clock=now)


async def preempting_after(past: str, keys: FakeKeys, link: Link) -> Claim:
    """A claim that does not hold its key now. What it did earlier must make no difference."""
    claim = preempting(link)
    if past != "unused":
        await claim.acquire()
        if past == "lost":
            await keys.delete(KEY)
            await claim.lost.wait()
        await claim.release()
    return claim


each_past = pytest.mark.parametrize("past", ["unused", "released", "lost"])


async def unreachable_holder(keys: FakeKeys) -> Claim:
    """A holder with a longer TTL, which cannot notice that it is preempted."""
    link = Link(keys)
    holder = await Claim(link, KEY, "a", ttl=LONG_TTL, clock=now).acquire()
    link.cut = True
    return holder


@each_past
@pytest.mark.parametrize("dies", [False, True])
@pytest.mark.parametrize("timeout_s", [0.035, 1, 2 * TTL])
async def test_abandoned_preemption_admits_no_second_holder(
    timeout_s: float, dies: bool, past: str
) -> None:
    keys = FakeKeys()
    link = Link(keys)
    claim = await preempting_after(past, keys, link)
    holder, began_s = await unreachable_holder(keys), now()
    waiting = asyncio.create_task(claim_on(keys, "c").acquire())
    asyncio.get_running_loop().call_later(timeout_s, setattr, link, "cut", dies)
    with pytest.raises(LockTimeout):
        await claim.acquire(timeout_s=timeout_s)
    await waiting
    assert not holder.held
    assert now() < began_s + LONG_TTL + TTL + 1


@pytest.mark.parametrize("value", ["b", "c"])
async def test_successor_of_a_preempting_process_waits_for_the_first_holder(value: str) -> None:
    """The successor is a restart with the same value, or preempts in turn."""
    keys = FakeKeys()
    holder, link = await unreachable_holder(keys), Link(keys)
    first = asyncio.create_task(preempting(link).acquire())
    await asyncio.sleep(1)
    link.cut = True
    first.cancel()
    successor = claim_on(keys, value, lambda holder: holder < value)
    assert not await successor.try_acquire()
    await successor.acquire()
    assert not holder.held
    assert keys.tree(KEY).ttl == TTL


@each_past
@pytest.mark.parametrize(("number", "fault"), each_fault(4))
async def test_preemption_waits_for_the_holder_despite_a_fault(
    number: int, fault: Fault, past: str
) -> None:
    keys = FakeKeys()
    claim = await preempting_after(past, keys, Link(keys))
    holder = await unreachable_holder(keys)
    keys.faults = {len(keys.calls) + number: fault}
    await claim.acquire()
    assert not holder.held
    await claim.release()
    assert keys.keys() == []


@each_past
async def test_short_attempts_complete_a_preemption_in_time(past: str) -> None:
    keys = FakeKeys()
    claim = await preempting_after(past, keys, Link(keys))
    holder = await unreachable_holder(keys)
    async with asyncio.timeout(LONG_TTL + 1):
        while not claim.held:
            with suppress(LockTimeout):
                await claim.acquire(timeout_s=0.3)
    assert not holder.held


async def test_claim_that_cannot_preempt_resumes_a_key_with_a_longer_ttl_at_once() -> None:
    keys = FakeKeys()
    keys.put("create", KEY, "me", LONG_TTL)
    assert await claim_on(keys, "me").try_acquire()


async def test_holder_deletes_its_key_even_if_a_member_reports_a_longer_ttl() -> None:
    keys = FakeKeys()
    claim = await preempting(keys).acquire()
    await keys.refresh(KEY, TTL + 1)
    await claim.release()
    assert keys.keys() == []

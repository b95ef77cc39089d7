"""Claims, in virtual time; what they share with locks is tested in `test_held_lock`."""

from __future__ import annotations

import asyncio

import pytest

from kvraft.client.claim import Claim, Outranks, outranks_none
from kvraft.client.errors import LockLost
from kvraft.testing.fakekeys import FakeKeys
from kvraft.testing.virtual import now

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

TTL = 3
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

"""Leases in virtual time, with every failure at every step."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft.client.errors import (
    ClientError,
    CompareFailed,
    DidNotHappen,
    KeyExists,
    KeyNotFound,
    LeaseLost,
)
from kvraft.client.lease import MAX_CONCURRENT_REQUESTS, Lease
from kvraft.client.model import KeyNode
from kvraft.testing.fakekeys import FakeKeys, Fault, each_fault
from kvraft.testing.virtual import now

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

TTL = 3


def lease_on(keys: FakeKeys, ttl: int = TTL) -> Lease:
    return Lease(keys, ttl, clock=now)


async def keep(keys: FakeKeys, seconds: float) -> None:
    """Keep a few keys alive, and check that each exists until the lease reports it as lost."""
    async with lease_on(keys) as lease:
        for name in "abc":
            try:
                await lease.create(f"/s/{name}", name)
            except ClientError:
                continue
        end_s = now() + seconds
        while now() < end_s:
            await asyncio.sleep(0.1)
            there = keys.keys("/s")
            assert all(key in there for key in lease.keys)
            assert not set(lease.lost_keys) & set(lease.keys)
    await keys.settle()


async def test_keys_outlive_the_ttl_and_are_deleted_on_exit() -> None:
    keys = FakeKeys()
    await keep(keys, 10)
    assert keys.keys("/s") == []
    assert sum(call.startswith("refresh") for call in keys.calls) >= 3 * 9


@pytest.mark.ci
@pytest.mark.parametrize(("number", "fault"), each_fault(24))
async def test_lease_stays_consistent_with_one_fault_at_any_request(
    number: int, fault: Fault
) -> None:
    keys = FakeKeys({number: fault})
    await keep(keys, 4 * TTL)
    await asyncio.sleep(TTL)
    assert keys.keys("/s") == []


@pytest.mark.parametrize("fault", [Fault.REFUSED, Fault.UNANSWERED, Fault.SLOW])
async def test_lease_survives_a_single_failed_refresh(fault: Fault) -> None:
    """A refresh that fails is retried in time, whether or not it was applied."""
    keys = FakeKeys({1: fault, 5: fault})
    async with lease_on(keys, 9) as lease:
        await lease.set("/s/a", "1")
        await asyncio.sleep(60)
        lease.check()
        assert lease.keys == ("/s/a",)


async def test_keys_changed_by_another_client_are_reported_as_lost() -> None:
    keys = FakeKeys()
    async with lease_on(keys) as lease:
        for name in "abcd":
            await lease.set(f"/s/{name}", "mine")
        keys.put("set", "/s/a", "theirs", TTL)
        keys.put("update", "/s/b", "theirs", None, keys.nodes["/s/b"].created)
        await keys.delete("/s/c")
        await lease.lost.wait()
        await asyncio.sleep(2)
        assert set(lease.lost_keys) == {"/s/a", "/s/b", "/s/c"}
        assert lease.keys == ("/s/d",)
        with pytest.raises(LeaseLost, match="/s/c: it has expired or was deleted"):
            lease.check()
        await asyncio.sleep(TTL)
        assert keys.keys("/s") == ["/s/b", "/s/d"]
        await lease.set("/s/c", "mine again")
        assert set(lease.lost_keys) == {"/s/a", "/s/b"}
    assert keys.keys("/s") == ["/s/b"]


async def test_lease_is_reported_lost_within_its_ttl_during_an_outage() -> None:
    keys = FakeKeys()
    lease = lease_on(keys)
    await lease.set("/s/a", "1")
    sent_s = now()
    keys.down = True
    await lease.lost.wait()
    assert now() - sent_s <= TTL
    assert lease.lost_keys == {"/s/a": "it could not be refreshed in time"}
    assert lease.keys == ()


async def test_create_raises_if_the_key_exists() -> None:
    keys = FakeKeys()
    await keys.set("/s/a", "theirs")
    async with lease_on(keys) as lease:
        with pytest.raises(KeyExists):
            await lease.create("/s/a", "mine")
        assert lease.keys == ()
    assert keys.keys("/s") == ["/s/a"]


async def test_invalid_value_does_not_affect_the_leased_key() -> None:
    keys = FakeKeys()
    async with lease_on(keys) as lease:
        await lease.set("/s/a", "x")
        with pytest.raises(TypeError, match="not NoneType"):
            await lease.set("/s/a", None)
        await asyncio.sleep(3 * TTL)
        assert lease.keys == ("/s/a",)
        assert keys.keys("/s") == ["/s/a"]


async def test_detached_key_stays_until_its_ttl_ends() -> None:
    keys = FakeKeys()
    async with lease_on(keys) as lease:
        await lease.set("/s/a", "1")
        lease.detach("/s/a")
        with pytest.raises(KeyError):
            lease.detach("/s/a")
    assert keys.keys("/s") == ["/s/a"]
    await asyncio.sleep(TTL)
    assert keys.keys("/s") == []


async def test_revoke_raises_if_it_cannot_delete_the_keys() -> None:
    keys = FakeKeys()
    lease = lease_on(keys)
    await lease.set("/s/a", "1")
    keys.down = True
    with pytest.raises(DidNotHappen):
        await lease.revoke()
    keys.down = False
    await asyncio.sleep(TTL)
    assert keys.keys("/s") == []


@pytest.mark.ci
async def test_lease_refreshes_more_keys_than_the_concurrency_limit() -> None:
    keys = FakeKeys()
    count = 10 * MAX_CONCURRENT_REQUESTS
    async with lease_on(keys) as lease:
        for number in range(count):
            await lease.set(f"/s/{number}", "")
        await asyncio.sleep(10)
        lease.check()
        assert len(keys.keys("/s")) == count
    assert keys.keys("/s") == []


async def test_adopt_keeps_an_existing_unchanged_key_alive() -> None:
    keys = FakeKeys()
    before = keys.put("set", "/s/a", "1", TTL).node
    lease = lease_on(keys)
    await lease.adopt(before)
    await asyncio.sleep(5 * TTL)
    assert keys.keys("/s") == ["/s/a"]
    keys.put("set", "/s/b", "theirs", None)
    with pytest.raises(CompareFailed):
        await lease.adopt(KeyNode("/s/b", "mine", modified_index=before.modified_index))
    with pytest.raises(KeyNotFound):
        await lease.adopt(KeyNode("/s/c", "mine", modified_index=1))
    await lease.revoke()
    assert keys.keys("/s") == ["/s/b"]


async def test_lost_key_can_be_leased_again_with_set_or_restore() -> None:
    keys = FakeKeys()
    async with lease_on(keys) as lease:
        await lease.set("/s/a", "mine")
        for put_again in (lambda: lease.set("/s/a", "mine"), lambda: lease.restore("/s/a")):
            await keys.delete("/s/a")
            await lease.lost.wait()
            assert (await put_again()).value == "mine"
            assert not lease.lost.is_set()
            lease.check()
            await asyncio.sleep(5 * TTL)
            assert lease.keys == ("/s/a",)
            assert keys.keys("/s") == ["/s/a"]
        keys.put("set", "/s/a", "theirs", None)
        await lease.lost.wait()
        with pytest.raises(KeyExists):
            await lease.restore("/s/a")
        with pytest.raises(KeyError):
            await lease.restore("/s/b")
        with pytest.raises(LeaseLost):
            lease.check()


@pytest.mark.parametrize(
    ("fault", "value"), [(Fault.REFUSED, "old"), (Fault.LOST, "old"), (Fault.UNANSWERED, "new")]
)
async def test_key_stays_leased_after_a_failed_set(fault, value):
    keys = FakeKeys({1: fault})
    async with lease_on(keys) as lease:
        await lease.set("/s/a", "old")
        with pytest.raises(ClientError):
            await lease.set("s/a", "new")
        await asyncio.sleep(5 * TTL)
        lease.check()
        assert (await keys.get("/s/a")).value == value
    assert keys.keys("/s") == []


async def test_key_stays_leased_after_a_cancelled_set():
    keys = FakeKeys({1: Fault.UNANSWERED})
    async with lease_on(keys) as lease:
        await lease.set("/s/a", "old")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(lease.set("/s/a", "new"), 0.5)
        await asyncio.sleep(5 * TTL)
        assert (await keys.get("/s/a")).value == "new"


@pytest.mark.parametrize(("fault", "theirs"), [(Fault.REFUSED, "new"), (Fault.LOST, "other")])
async def test_failed_set_does_not_lease_the_key_of_another_client(fault, theirs):
    keys = FakeKeys({1: fault})
    async with lease_on(keys) as lease:
        await lease.set("/s/a", "old")
        with pytest.raises(ClientError):
            await lease.set("/s/a", "new")
        keys.put("set", "/s/a", theirs, None)
        await asyncio.sleep(TTL)
        assert lease.lost_keys == {"/s/a": "another client has changed it"}
    assert keys.keys("/s") == ["/s/a"]


async def test_caller_that_retries_a_set_sees_a_loss_only_after_the_ttl():
    keys = FakeKeys()
    async with lease_on(keys) as lease:
        deadline_s = now() + TTL
        await lease.set("/s/a", "old")
        keys.down = True
        while now() < deadline_s + TTL:
            with pytest.raises(DidNotHappen):
                await lease.set("/s/a", "new")
            assert lease.lost.is_set() == (now() >= deadline_s)
        keys.down = False
        await lease.set("/s/a", "new")
        await asyncio.sleep(5 * TTL)
        lease.check()
        assert keys.keys("/s") == ["/s/a"]


async def test_set_that_fails_after_a_revocation_does_not_lease_the_key_again():
    keys = FakeKeys({1: Fault.UNANSWERED})
    async with lease_on(keys) as lease:
        await lease.set("/s/a", "old")
        write = asyncio.create_task(lease.set("/s/a", "new"))
        await asyncio.sleep(0.1)
    with pytest.raises(ClientError):
        await write
    assert lease.keys == ()
    assert keys.keys("/s") == []


async def test_cancelled_task_deletes_its_other_keys_although_one_delete_fails():
    keys = FakeKeys({40: Fault.REFUSED, **dict.fromkeys(range(41, 56), Fault.SLOW)})

    async def serve():
        async with lease_on(keys, 60) as lease:
            for number in range(40):
                await lease.set(f"/s/{number}", "")
            await lease.lost.wait()

    with pytest.raises(TimeoutError):
        await asyncio.wait_for(serve(), 5)
    assert keys.keys("/s") == ["/s/0"]


async def test_key_is_reported_lost_while_a_set_hangs():
    keys = FakeKeys()
    async with lease_on(keys) as lease:
        await lease.set("/s/a", "old")
        keys.set = lambda *_, **__: asyncio.Future()
        write = asyncio.create_task(lease.set("/s/a", "new"))
        await asyncio.wait_for(lease.lost.wait(), TTL + 1)
        assert write.cancel()


async def test_failed_set_that_is_applied_after_a_later_one_keeps_the_key_leased():
    keys = FakeKeys({1: Fault.LOST})
    async with lease_on(keys) as lease:
        await lease.set("/s/a", "old")
        with pytest.raises(ClientError):
            await lease.set("/s/a", "late")
        await lease.set("/s/a", "new")
        keys.put("set", "/s/a", "late", TTL)
        await asyncio.sleep(5 * TTL)
        lease.check()
        assert keys.keys("/s") == ["/s/a"]


async def test_set_from_another_loop_fails_and_the_key_stays_leased() -> None:
    keys = FakeKeys()
    async with lease_on(keys) as lease:
        await lease.set("/a", "1")
        with ThreadPoolExecutor() as pool, pytest.raises(RuntimeError, match="event loop"):
            pool.submit(asyncio.run, lease.set("/a", "2")).result()
        await asyncio.sleep(3 * TTL)
        assert (await keys.get("/a")).value == "1"


def before_first_delete(keys, write):
    original = keys.compare_and_delete

    async def overtaken(key, **conditions):
        keys.compare_and_delete = original
        await write()
        return await original(key, **conditions)

    keys.compare_and_delete = overtaken


@pytest.mark.parametrize("exit_s", [10.5, 12], ids=["during-refresh", "after-its-timeout"])
async def test_key_is_deleted_although_a_late_refresh_overtakes_the_delete(exit_s):
    keys = FakeKeys({1: Fault.LATE})
    before_first_delete(keys, keys.settle)
    async with lease_on(keys, 30) as lease:
        await lease.set("/s/a", "1")
        await asyncio.sleep(exit_s)
    assert keys.keys("/s") == []


async def test_key_is_deleted_although_a_late_set_overtakes_the_delete():
    keys = FakeKeys({1: Fault.LATE})
    before_first_delete(keys, keys.settle)
    async with lease_on(keys, 30) as lease:
        await lease.set("/s/a", "old")
        with pytest.raises(ClientError):
            await lease.set("/s/a", "late")
    assert keys.keys("/s") == []


@pytest.mark.parametrize("faults", [{}, {1: Fault.REFUSED}, {1: Fault.UNANSWERED}])
async def test_adopted_key_stays_if_no_refresh_of_ours_can_still_arrive(faults):
    keys = FakeKeys(faults)
    before_first_delete(keys, lambda: keys.refresh("/s/a", 30))
    async with lease_on(keys, 30) as lease:
        await lease.set("/s/a", "1")
        await asyncio.sleep(12)
    assert keys.keys("/s") == ["/s/a"]


async def test_closing_the_client_waits_for_a_revocation_in_progress():
    keys = FakeKeys({1: Fault.SLOW})
    lease = keys.lease(30)
    await lease.set("/s/a", "1")
    revocation = asyncio.create_task(lease.revoke())
    await asyncio.sleep(0.1)
    await keys._key_owners.close()
    assert keys.keys("/s") == []
    assert not keys._key_owners.any_active
    assert not lease.lost.is_set()
    await revocation

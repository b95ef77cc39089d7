"""Locks, in virtual time; `test_held_lock` has every failure at every step."""

import asyncio
import enum
import itertools

import pytest

from kvraft.client.errors import (
    ClientError,
    DidNotHappen,
    DirectoryNotEmpty,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    ReadFailed,
    Unauthorized,
)
from kvraft.client.lock import Lock
from kvraft.testing.fakekeys import FakeKeys, Fault
from kvraft.testing.virtual import VirtualLoop, now

VIRTUAL = pytest.mark.asyncio(loop_factories=["virtual"])

TTL = 3
QUEUE_DIR = "/_locks/x"


def lock_on(keys: FakeKeys, ttl: int = TTL) -> Lock:
    return Lock(keys, "x", ttl=ttl, clock=now)


@VIRTUAL
async def test_acquire_without_a_timeout_waits_through_an_outage() -> None:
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
async def test_lock_is_reusable_but_not_reentrant() -> None:
    keys = FakeKeys()
    lock = lock_on(keys)
    fences = []
    for _ in range(3):
        async with lock as held:
            with pytest.raises(RuntimeError, match="not reentrant"):
                await lock.acquire()
            fences.append(held.fencing_index)
    assert fences == sorted(set(fences))
    assert keys.keys(QUEUE_DIR) == []


@VIRTUAL
async def test_rejected_acquire_raises_and_leaves_no_key() -> None:
    class Strict(FakeKeys):
        async def get(self, key: str, **options: bool) -> object:
            raise ClientError("no permission")

    keys = Strict()
    with pytest.raises(ClientError, match="no permission"):
        await lock_on(keys).acquire()
    assert keys.keys(QUEUE_DIR) == []


@VIRTUAL
async def test_cancellation_while_leaving_the_queue_leaves_no_key() -> None:
    class Slow(FakeKeys):
        async def compare_and_delete(self, key: str, **options: str) -> object:
            await asyncio.sleep(1)
            return await super().compare_and_delete(key, **options)

    keys = Slow()
    async with lock_on(keys) as held:
        trying = asyncio.create_task(lock_on(keys).try_acquire())
        await asyncio.sleep(0.5)
        trying.cancel()
        with pytest.raises(asyncio.CancelledError):
            await trying
        assert held.held
        assert len(keys.keys(QUEUE_DIR)) == 1


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([], ["/_locks/a/b", "/_locks/a"]),
        ([Unauthorized(110, "denied")], ["/_locks/a/b"]),
        ([DirectoryNotEmpty(108, "not empty")], ["/_locks/a/b"]),
        ([OutcomeUnknown("no response")], ["/_locks/a/b", "/_locks/a/b", "/_locks/a"]),
    ],
)
@VIRTUAL
async def test_removal_of_directories_is_quiet_and_retried_only_in_an_outage(
    errors: list[ClientError], expected: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    tried, failures = [], iter(errors)

    class Failing(FakeKeys):
        async def delete_dir(self, key: str) -> object:
            tried.append(key)
            if error := next(failures, None):
                raise error
            return await super().delete_dir(key)

    async with Lock(Failing(), "a/b", clock=now):
        pass
    assert tried == expected
    assert not [record for record in caplog.records if record.levelname == "WARNING"]


@VIRTUAL
async def test_waiters_of_one_client_share_their_reads_and_one_watch() -> None:
    watched, fences = [], []

    class Counting(FakeKeys):
        def watch(self, key: str, **options: int) -> object:
            watched.append(key)
            return super().watch(key, **options)

    async def work() -> None:
        async with lock_on(keys, ttl=60) as lock:
            fences.append(lock.fencing_index)

    keys = Counting()
    async with lock_on(keys, ttl=60) as holder:
        tasks = [asyncio.create_task(work()) for _ in range(30)]
        await asyncio.sleep(1)
        assert watched == [holder.key]
        assert keys.calls.count(f"get {QUEUE_DIR}") <= 3
        # neither a waiter that leaves nor one that loses its key lets the next one pass or starve
        tasks.pop(5).cancel()
        await keys.delete(keys.keys(QUEUE_DIR)[10])
        await asyncio.sleep(1)
        assert not fences
        released_s = now()
    await asyncio.gather(*tasks)
    assert now() - released_s < 5
    assert len(fences) == 29
    assert fences == sorted(fences)


@VIRTUAL
async def test_waiters_of_one_client_share_a_failed_read() -> None:
    class Unreadable(FakeKeys):
        async def get(self, key: str, **options: bool) -> object:
            await asyncio.sleep(5)
            raise ReadFailed("no response")

    keys, began_s = Unreadable(), now()
    tries = [lock_on(keys).try_acquire() for _ in range(10)]
    outcomes = await asyncio.gather(*tries, return_exceptions=True)
    assert [type(outcome) for outcome in outcomes] == [ReadFailed] * 10
    assert now() - began_s < 11
    assert keys.keys() == []


# --- losing the lock ---------------------------------------------------------------------------


@VIRTUAL
async def test_partitioned_holder_stops_before_the_next_holder_acquires() -> None:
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
async def test_lock_lost_is_raised_even_if_the_block_catches_the_cancellation() -> None:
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
async def test_external_cancellation_propagates_and_releases_the_lock() -> None:
    keys = FakeKeys()

    async def hold() -> None:
        async with lock_on(keys):
            await asyncio.sleep(3600)

    holding = asyncio.create_task(hold())
    await asyncio.sleep(10)
    holding.cancel()
    with pytest.raises(asyncio.CancelledError):
        await holding
    assert keys.keys(QUEUE_DIR) == []


@VIRTUAL
async def test_exception_in_the_block_propagates_and_releases_the_lock() -> None:
    keys = FakeKeys()
    with pytest.raises(ZeroDivisionError):
        async with lock_on(keys):
            raise ZeroDivisionError
    assert keys.keys(QUEUE_DIR) == []


@VIRTUAL
async def test_lock_is_not_held_after_a_suspend_longer_than_the_ttl() -> None:
    """`held` reads the clock, so it is False even before any timer has fired."""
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
async def test_waiter_recreates_its_expired_queue_key() -> None:
    keys = FakeKeys()
    first, second = lock_on(keys, ttl=60), lock_on(keys)
    await first.acquire()
    waiting = asyncio.create_task(second.acquire())
    await asyncio.sleep(1)
    (_, queue_key) = keys.keys(QUEUE_DIR)
    await keys.delete(queue_key)
    await asyncio.sleep(5)
    assert len(keys.keys(QUEUE_DIR)) == 2
    await first.release()
    await waiting
    assert second.held
    await second.release()


@VIRTUAL
async def test_waiter_without_a_queue_key_requeues_before_acquiring() -> None:
    """A waiter that finds the queue empty must create a new key before it holds the lock."""
    keys = FakeKeys()
    first, second = lock_on(keys, ttl=60), lock_on(keys, ttl=60)
    await first.acquire()
    waiting = asyncio.create_task(second.acquire())
    await asyncio.sleep(1)
    (_, queue_key) = keys.keys(QUEUE_DIR)
    await keys.delete(queue_key)
    await first.release()
    await waiting
    assert keys.keys(QUEUE_DIR) == [second.key] != [queue_key]
    await second.release()


@VIRTUAL
async def test_unrelated_keys_in_the_directory_are_ignored() -> None:
    keys = FakeKeys()
    await keys.set(f"{QUEUE_DIR}/0note", "left by an administrator")
    assert await lock_on(keys).try_acquire()


@VIRTUAL
async def test_update_of_the_predecessors_key_does_not_wake_the_waiter() -> None:
    """Other clients renew their key by rewriting it."""
    keys = FakeKeys()
    first = await keys.create_in_order(QUEUE_DIR, "somebody else", ttl=None)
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
async def test_stray_keys_from_unknown_outcomes_do_not_block_their_owner(
    late: tuple[int, ...],
) -> None:
    """Two requests are applied late; the lock recognizes the resulting keys and deletes them."""
    keys = FakeKeys(dict.fromkeys(late, Fault.LATE))
    async with lock_on(keys, ttl=60):
        pass
    await keys.settle()
    others = [key for key in keys.keys(QUEUE_DIR) if keys.nodes[key].expires_s is None]
    assert not others


@VIRTUAL
async def test_key_whose_deletion_is_in_flight_is_not_used_again() -> None:
    keys = FakeKeys()
    lock = Lock(keys, "disk", ttl=30, clock=now)
    first = (await lock.acquire()).key
    keys.down = True
    await lock.release()
    keys.down = False
    keys.faults = {len(keys.calls): Fault.LOST}
    acquiring = asyncio.create_task(lock.acquire())
    await asyncio.sleep(5)
    await keys.delete(first)  # the late request of the release
    await acquiring
    assert lock.key != first
    assert keys.keys() == [lock.key]


@VIRTUAL
async def test_an_enum_names_the_lock_of_its_value() -> None:
    names = enum.Enum("Names", {"X": "x"}, type=str)
    keys = FakeKeys()
    async with lock_on(keys):
        assert not await Lock(keys, names.X, ttl=TTL, clock=now).try_acquire()

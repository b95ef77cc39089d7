"""The guarantees shared by locks and claims, in virtual time, with every failure at every step."""

import asyncio
from collections.abc import Callable
from typing import Final

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.client.claim import Claim
from kvraft.client.errors import LockLost, LockTimeout
from kvraft.client.held_lock import MutexBase
from kvraft.client.lock import Lock
from kvraft.testing.fakekeys import CALLER_TIMEOUT_S, FakeKeys, Fault, each_fault
from kvraft.testing.virtual import now, run

VIRTUAL = pytest.mark.asyncio(loop_factories=["virtual"])

TTL = 3
HOLD_S = 4.0  # longer than the TTL: without refreshes the key would be lost

# Makes the lock or claim of one of several workers.
KINDS: Final[dict[str, Callable[[FakeKeys, int], MutexBase]]] = {
    "lock": lambda keys, _: Lock(keys, "x", ttl=TTL, clock=now),
    "claim": lambda keys, number: Claim(keys, "/boss", f"host {number}", ttl=TTL, clock=now),
}
each_kind = pytest.mark.parametrize("kind", KINDS)


class Workers:
    """Workers that take turns with one mutex, and check mutual exclusion and fencing."""

    def __init__(self, keys: FakeKeys, kind: str, count: int) -> None:
        self.keys = keys
        self.mutexes = [KINDS[kind](keys, number) for number in range(count)]
        self.fences: list[int] = []
        self.values: list[str] = []
        self.order: list[int] = []
        self.losses = 0

    async def work(self, number: int) -> None:
        await asyncio.sleep(0.1 * number)
        mutex = self.mutexes[number]
        try:
            async with mutex:
                self.entered(number)
                end_s = now() + HOLD_S
                while now() < end_s:
                    self.check_remaining_time(mutex)
                    await asyncio.sleep(0.2)
                    mutex.check()
        except LockLost:
            self.losses += 1

    def check_remaining_time(self, mutex: MutexBase) -> None:
        """The holder's remaining time never exceeds the key's lifetime on the servers."""
        expires_s = self.keys.nodes[mutex.key].expires_s
        assert expires_s is not None
        assert now() + mutex.remaining_s() <= expires_s

    def entered(self, number: int) -> None:
        mutex = self.mutexes[number]
        assert [other for other in self.mutexes if other.held] == [mutex], (
            "the mutex has two holders"
        )
        assert not mutex.lost.is_set()
        assert not self.fences or mutex.fencing_index > self.fences[-1]
        value = self.keys.nodes[mutex.key].value
        assert value not in self.values, "the key belongs to another worker"
        self.fences.append(mutex.fencing_index)
        self.values.append(value)
        self.order.append(number)


def outcome(kind: str, faults: dict[int, Fault], workers: int = 2) -> tuple[FakeKeys, float]:
    """Let each worker hold the mutex once, and check that nothing is left behind.

    Returns the fake store, which has recorded the calls, and the elapsed time.
    """

    async def main() -> tuple[FakeKeys, float]:
        keys = FakeKeys(faults)
        began_s = now()
        crew = Workers(keys, kind, workers)
        await asyncio.gather(*(crew.work(number) for number in range(workers)))
        took_s = now() - began_s
        assert sorted(crew.order) == list(range(workers))
        assert crew.losses <= len(faults)
        await keys.settle()
        await asyncio.sleep(TTL)
        assert not keys.keys()
        assert len(asyncio.all_tasks()) == 1
        return keys, took_s

    return run(main())


@pytest.mark.parametrize(
    ("kind", "expected_calls"),
    [
        # a release wakes one waiter: each reads once on arrival, and again when it is its turn
        ("lock", {"queue": 3, "get": 1 + 2 + 2}),
        # each tries on arrival; all retry when the key is free, and the losers read it again
        ("claim", {"create": 3 + 2 + 1}),
    ],
)
def test_contending_workers_acquire_in_turn_with_few_requests(
    kind: str, expected_calls: dict[str, int]
) -> None:
    keys, took_s = outcome(kind, {}, 3)
    assert 3 * HOLD_S < took_s < 3 * HOLD_S + 1
    for name, times in expected_calls.items():
        assert sum(call.startswith(name) for call in keys.calls) == times


CALLS = {kind: len(outcome(kind, {})[0].calls) for kind in KINDS}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("kind", "number", "fault"),
    [(kind, *failure) for kind, calls in CALLS.items() for failure in each_fault(calls)],
)
def test_mutual_exclusion_survives_one_fault_at_any_request(
    kind: str, number: int, fault: Fault
) -> None:
    _, took_s = outcome(kind, {number: fault})
    assert took_s < 2 * HOLD_S + 3 * TTL


@pytest.mark.ci
@each_kind
@settings(max_examples=20)
@given(
    faults=st.dictionaries(
        st.integers(0, 2 * max(CALLS.values())), st.sampled_from(Fault), max_size=12
    ),
    workers=st.integers(2, 4),
)
def test_mutual_exclusion_survives_random_faults(
    kind: str, faults: dict[int, Fault], workers: int
) -> None:
    outcome(kind, faults, workers)


@each_kind
@VIRTUAL
async def test_acquire_times_out_and_can_be_retried(kind: str) -> None:
    keys = FakeKeys()
    first, second = (KINDS[kind](keys, number) for number in range(2))
    await first.acquire()
    began_s = now()
    with pytest.raises(LockTimeout, match=f"^timed out after 1.5 s waiting for the {kind} /"):
        await second.acquire(timeout_s=1.5)
    assert 1.5 <= now() - began_s < 1.6
    assert not await second.try_acquire()
    assert len(keys.keys()) == 1
    assert not second.held
    with pytest.raises(LockLost):
        second.check()
    with pytest.raises(LockLost):
        _ = second.fencing_index
    await first.release()
    assert await second.try_acquire()
    assert second.fencing_index > 0
    await second.release()
    assert keys.keys() == []


@each_kind
@VIRTUAL
async def test_release_returns_in_limited_time_during_an_outage(kind: str) -> None:
    """If the servers are unreachable, the key is left to expire."""
    keys = FakeKeys()
    mutex = await KINDS[kind](keys, 0).acquire()
    keys.down = True
    began_s = now()
    await mutex.release()
    assert now() - began_s < TTL + CALLER_TIMEOUT_S
    assert not mutex.held


@pytest.mark.ci
@pytest.mark.parametrize("fault", [None, *Fault])
@pytest.mark.parametrize("call", range(3))
@pytest.mark.parametrize("taken", [False, True])
@each_kind
@VIRTUAL
async def test_cancelled_acquire_leaves_no_key(
    kind: str, taken: bool, call: int, fault: Fault | None
) -> None:
    """Cancel while joining the queue, waiting for the holder, or about to acquire the mutex."""
    for step in range(12):
        keys = FakeKeys()
        holder, mutex = (KINDS[kind](keys, number) for number in range(2))
        if taken:
            await holder.acquire()
        keys.faults = {} if fault is None else {len(keys.calls) + call: fault}
        waiting = asyncio.create_task(mutex.acquire())
        leaving = asyncio.create_task(holder.release())
        await asyncio.sleep(step * 0.1501)
        waiting.cancel()
        try:
            await waiting
        except asyncio.CancelledError:
            assert not mutex.held
        else:
            await mutex.release()
        await leaving
        await keys.settle()
        if fault is Fault.LATE:
            await asyncio.sleep(TTL)
        assert keys.keys() == []


@each_kind
@VIRTUAL
async def test_tasks_sharing_one_lock_object_exclude_each_other(kind: str) -> None:
    keys = FakeKeys()
    mutex, fences = KINDS[kind](keys, 0), []

    async def work() -> None:
        async with mutex:
            await asyncio.sleep(HOLD_S)
            fences.append(mutex.fencing_index)

    workers = asyncio.gather(work(), work(), work())
    await asyncio.sleep(1)
    with pytest.raises(LockTimeout):
        await mutex.acquire(timeout_s=1)
    await workers
    assert len(set(fences)) == 3
    assert keys.keys() == []


@each_kind
@VIRTUAL
async def test_an_outage_is_logged_once_and_named_in_the_timeout(
    kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    keys = FakeKeys()
    keys.down = True
    with pytest.raises(LockTimeout, match="last error: no server"):
        await KINDS[kind](keys, 0).acquire(timeout_s=30)
    (warning,) = [text for text in caplog.messages if text.startswith("cannot acquire")]
    assert warning.endswith("retrying: no server")


@VIRTUAL
async def test_closing_the_client_raises_lock_lost_in_the_holder() -> None:
    keys = FakeKeys()

    async def work() -> None:
        async with keys.lock("x", clock=now):
            await asyncio.Event().wait()

    holder = asyncio.create_task(work())
    await asyncio.sleep(1)
    await keys._key_owners.close()
    with pytest.raises(LockLost, match="the client was closed"):
        await holder
    assert keys.keys() == []


@VIRTUAL
async def test_resign_makes_a_pending_campaign_raise_lock_lost() -> None:
    keys = FakeKeys()
    leader, candidate = (keys.election("x", clock=now) for _ in range(2))
    async with leader:
        campaign = asyncio.create_task(candidate.campaign())
        await asyncio.sleep(1)
        await candidate.resign()
        with pytest.raises(LockLost, match="was withdrawn"):
            await campaign
        assert keys.keys() == [leader.key]

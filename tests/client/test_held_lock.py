"""The common promises of locks and claims, in virtual time, with every failure at every step."""

from __future__ import annotations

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
of_each_kind = pytest.mark.parametrize("kind", KINDS)


class Workers:
    """Workers who take the same thing in turn; checks that they are alone, and fenced off."""

    def __init__(self, keys: FakeKeys, kind: str, count: int) -> None:
        self.keys = keys
        self.places = [KINDS[kind](keys, number) for number in range(count)]
        self.fences: list[int] = []
        self.values: list[str] = []
        self.order: list[int] = []
        self.losses = 0

    async def work(self, number: int) -> None:
        await asyncio.sleep(0.1 * number)
        place = self.places[number]
        try:
            async with place:
                self.entered(number)
                end_s = now() + HOLD_S
                while now() < end_s:
                    self.certain(place)
                    await asyncio.sleep(0.2)
                    place.check()
        except LockLost:
            self.losses += 1

    def certain(self, place: MutexBase) -> None:
        """A holder is certain no longer than the servers keep the key."""
        expires_s = self.keys.nodes[place.key].expires_s
        assert expires_s is not None
        assert now() + place.remaining_s() <= expires_s

    def entered(self, number: int) -> None:
        place = self.places[number]
        assert [other for other in self.places if other.held] == [place], "two hold it"
        assert not place.lost.is_set()
        assert not self.fences or place.fencing_index > self.fences[-1]
        value = self.keys.nodes[place.key].value
        assert value not in self.values, "this is the key of another"
        self.fences.append(place.fencing_index)
        self.values.append(value)
        self.order.append(number)


def outcome(kind: str, faults: dict[int, Fault], workers: int = 2) -> tuple[FakeKeys, float]:
    """Let workers take turns: each has one, and nothing is left behind.

    Returns what was asked of the servers, and the time that it took.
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
    ("kind", "asked"),
    [
        # a change of the queue wakes one: each asks once on arrival, and again when it is its turn
        ("lock", {"queue": 3, "get": 1 + 2 + 2}),
        # each tries on arrival; when the key is free all do, and who fails looks at it again
        ("claim", {"create": 3 + 2 + 1}),
    ],
)
def test_one_after_the_other(kind: str, asked: dict[str, int]) -> None:
    keys, took_s = outcome(kind, {}, 3)
    assert 3 * HOLD_S < took_s < 3 * HOLD_S + 1
    for name, times in asked.items():
        assert sum(call.startswith(name) for call in keys.calls) == times


CALLS = {kind: len(outcome(kind, {})[0].calls) for kind in KINDS}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("kind", "number", "fault"),
    [(kind, *failure) for kind, calls in CALLS.items() for failure in each_fault(calls)],
)
def test_one_failure_anywhere(kind: str, number: int, fault: Fault) -> None:
    _, took_s = outcome(kind, {number: fault})
    assert took_s < 2 * HOLD_S + 3 * TTL


@pytest.mark.ci
@of_each_kind
@settings(max_examples=20)
@given(
    faults=st.dictionaries(
        st.integers(0, 2 * max(CALLS.values())), st.sampled_from(Fault), max_size=12
    ),
    workers=st.integers(2, 4),
)
def test_any_failures(kind: str, faults: dict[int, Fault], workers: int) -> None:
    outcome(kind, faults, workers)


@of_each_kind
@VIRTUAL
async def test_not_in_time(kind: str) -> None:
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


@of_each_kind
@VIRTUAL
async def test_giving_back_takes_a_bounded_time(kind: str) -> None:
    """Where the servers are silent the TTL does it."""
    keys = FakeKeys()
    place = await KINDS[kind](keys, 0).acquire()
    keys.down = True
    began_s = now()
    await place.release()
    assert now() - began_s < TTL + CALLER_TIMEOUT_S
    assert not place.held


@pytest.mark.ci
@pytest.mark.parametrize("fault", [None, *Fault])
@pytest.mark.parametrize("call", range(3))
@pytest.mark.parametrize("taken", [False, True])
@of_each_kind
@VIRTUAL
async def test_giving_up_at_any_moment_leaves_nothing(
    kind: str, taken: bool, call: int, fault: Fault | None
) -> None:
    """Cancelled while it queues up, waits for another holder, or is about to get the place."""
    for step in range(12):
        keys = FakeKeys()
        holder, place = (KINDS[kind](keys, number) for number in range(2))
        if taken:
            await holder.acquire()
        keys.faults = {} if fault is None else {len(keys.calls) + call: fault}
        waiting = asyncio.create_task(place.acquire())
        leaving = asyncio.create_task(holder.release())
        await asyncio.sleep(step * 0.1501)
        waiting.cancel()
        try:
            await waiting
        except asyncio.CancelledError:
            assert not place.held
        else:
            await place.release()
        await leaving
        await keys.settle()
        if fault is Fault.LATE:
            await asyncio.sleep(TTL)
        assert keys.keys() == []


@of_each_kind
@VIRTUAL
async def test_tasks_take_turns_with_one_object(kind: str) -> None:
    keys = FakeKeys()
    place, fences = KINDS[kind](keys, 0), []

    async def work() -> None:
        async with place:
            await asyncio.sleep(HOLD_S)
            fences.append(place.fencing_index)

    workers = asyncio.gather(work(), work(), work())
    await asyncio.sleep(1)
    with pytest.raises(LockTimeout):
        await place.acquire(timeout_s=1)
    await workers
    assert len(set(fences)) == 3
    assert keys.keys() == []


@of_each_kind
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
async def test_closing_interrupts_the_holder() -> None:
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
async def test_resigning_ends_a_campaign() -> None:
    keys = FakeKeys()
    leader, candidate = (keys.election("x", clock=now) for _ in range(2))
    async with leader:
        campaign = asyncio.create_task(candidate.campaign())
        await asyncio.sleep(1)
        await candidate.resign()
        with pytest.raises(LockLost, match="was withdrawn"):
            await campaign
        assert keys.keys() == [leader.key]

"""Elections in virtual time; shared behavior is tested with the locks."""

import asyncio

import pytest

from kvraft.client.election import Election, Leader
from kvraft.client.errors import LockLost, LockTimeout
from kvraft.client.model import Resync
from kvraft.testing.fakekeys import FakeKeys, FakeWatch, Fault
from kvraft.testing.virtual import now

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])

QUEUE_DIR = "/_elections/x"


def candidate(keys: FakeKeys, value: str = "", ttl: int = 3) -> Election:
    return Election(keys, "x", value, ttl=ttl, clock=now)


async def test_candidates_become_leader_in_the_order_they_campaigned() -> None:
    keys = FakeKeys()
    shown: list[Leader | None] = []

    async def observe() -> None:
        async for leader in candidate(keys).observe():
            shown.append(leader)

    observing = asyncio.create_task(observe())
    await asyncio.sleep(1)
    order = []

    async def lead(name: str, start_s: float) -> None:
        await asyncio.sleep(start_s)
        async with candidate(keys, name) as leadership:
            order.append((name, leadership.fencing_index))
            assert (await leadership.leader()) == Leader(name, leadership.key, order[-1][1])
            await asyncio.sleep(5)

    await asyncio.gather(lead("a", 0), lead("b", 0.5), lead("c", 1))
    await asyncio.sleep(1)
    observing.cancel()
    assert [name for name, _ in order] == ["a", "b", "c"]
    assert [one and (one.value, one.fencing_index) for one in shown] == [None, *order, None]
    assert await candidate(keys).leader() is None


async def test_leader_that_vanishes_is_replaced_after_its_ttl() -> None:
    keys = FakeKeys()
    gone = await candidate(keys, "gone").campaign()
    refresher = gone._contender.refresher
    assert refresher is not None
    await refresher.stop()
    began_s = now()
    async with candidate(keys, "next") as leadership:
        assert 2.5 < now() - began_s < 4
        assert not gone.held
        assert leadership.fencing_index > int(refresher.key[-20:])


async def test_campaign_timeout_removes_the_candidates_key() -> None:
    keys = FakeKeys()
    await candidate(keys, "first").campaign()
    with pytest.raises(LockTimeout):
        await candidate(keys, "second").campaign(timeout_s=10)
    assert len(keys.keys(QUEUE_DIR)) == 1


async def test_leader_that_is_deposed_is_interrupted() -> None:
    keys = FakeKeys()

    async def lead() -> None:
        async with candidate(keys, "deposed") as leadership:
            await keys.delete(leadership.key)
            await asyncio.sleep(60)

    with pytest.raises(LockLost, match="the leadership /_elections/x is not held"):
        await lead()


@pytest.mark.parametrize("value", ["", "plain", "with blanks and\nlines", "ü" * 40])
async def test_other_candidates_can_read_the_leaders_value(value: str) -> None:
    keys = FakeKeys({0: Fault.UNANSWERED})  # found again by its mark
    async with candidate(keys, value) as leadership:
        leader = await candidate(keys).leader()
        assert leader is not None
        assert (leader.value, leader.key) == (value, leadership.key)
        assert keys.nodes[leadership.key].value.partition(" ")[2] == value


async def test_election_without_a_value_can_observe_but_not_campaign() -> None:
    keys = FakeKeys()
    observer = candidate(keys, None)
    assert await observer.leader() is None
    with pytest.raises(TypeError, match="not NoneType"):
        await observer.campaign()
    assert keys.keys(QUEUE_DIR) == []


async def test_manually_created_key_is_reported_with_its_whole_value() -> None:
    keys = FakeKeys()
    await keys.create_in_order(QUEUE_DIR, "an administrator was here, and wrote more than an id")
    leader = await candidate(keys).leader()
    assert leader is not None
    assert leader.value.startswith("an administrator")


async def test_observe_uses_the_resync_after_lost_events(monkeypatch: pytest.MonkeyPatch) -> None:
    """The present state counts, although the event of the leader's end is lost."""
    keys = FakeKeys()
    await candidate(keys, "a").campaign()
    only_states = keys.watch(QUEUE_DIR, recursive=True, initial=True)

    async def next_state(_watch: object) -> Resync:
        return only_states.resync("cleared")

    monkeypatch.setattr(FakeWatch, "__anext__", next_state)
    observing = candidate(keys).observe()
    first = await anext(observing)
    assert first is not None
    await keys.delete(first.key)
    assert await anext(observing) is None

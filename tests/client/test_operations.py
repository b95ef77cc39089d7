"""kvraft/client/operations.py: `rewrite`, with concurrent writers and failures."""

import asyncio

import pytest

from kvraft.client.errors import ClientError, CompareFailed, OutcomeUnknown
from kvraft.client.operations import REWRITE_TRIES, rewrite
from kvraft.testing.fakekeys import FakeKeys, Fault, each_fault
from kvraft.testing.virtual import now

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])


def increment(old: str | None) -> str:
    return str(int(old or 0) + 1)


async def test_concurrent_rewrites_lose_no_update() -> None:
    keys = FakeKeys()
    results = await asyncio.gather(*(rewrite(keys, "/n", increment) for _ in range(8)))
    assert sorted(int(result.value or 0) for result in results if result) == list(range(1, 9))
    assert keys.nodes["/n"].value == "8"


async def test_jitter_lets_all_conflicting_writers_succeed() -> None:
    keys, writers = FakeKeys(), REWRITE_TRIES + 1
    await asyncio.gather(*(rewrite(keys, "/n", increment) for _ in range(writers)))
    assert keys.nodes["/n"].value == str(writers)


async def test_backoff_outlasts_a_burst_of_other_writes() -> None:
    keys = FakeKeys()
    burst_end_s = now() + 5

    def overtaken_during_the_burst(_old: str | None) -> str:
        if now() < burst_end_s:
            keys.put("set", "/n", "theirs", None)
        return "mine"

    await rewrite(keys, "/n", overtaken_during_the_burst)
    assert keys.nodes["/n"].value == "mine"


async def test_rewrite_writes_nothing_if_the_callback_returns_none() -> None:
    keys = FakeKeys()
    assert await rewrite(keys, "/n", lambda old: None) is None
    assert not keys.nodes


async def test_rewrite_raises_after_too_many_conflicts() -> None:
    keys = FakeKeys()
    keys.put("set", "/n", "0", None)

    def overtaken(_old: str | None) -> str:
        keys.put("set", "/n", "theirs", None)
        return "mine"

    with pytest.raises(CompareFailed):
        await rewrite(keys, "/n", overtaken)
    assert len(keys.calls) == 2 * REWRITE_TRIES
    assert keys.nodes["/n"].value == "theirs"


@pytest.mark.parametrize(("number", "fault"), each_fault(2))
async def test_rewrite_applies_at_most_once_and_reports_unknown_outcomes(
    number: int, fault: Fault
) -> None:
    keys = FakeKeys({number: fault})
    keys.put("set", "/n", "1", None)
    try:
        result = await rewrite(keys, "/n", increment)
    except OutcomeUnknown:
        assert number == 1
    except ClientError:
        await keys.settle()
        assert keys.nodes["/n"].value == "1"
        return
    else:
        assert result is not None
        assert result.value == "2"
    await keys.settle()
    assert keys.nodes["/n"].value in ("1", "2")


async def test_rewrite_retries_if_another_client_creates_the_key() -> None:
    keys = FakeKeys()
    late = [True]

    def derive(old: str | None) -> str:
        if late.pop() if late else False:
            keys.put("create", "/n", "5", None)
        return increment(old)

    result = await rewrite(keys, "/n", derive)
    assert result is not None
    assert result.value == "6"

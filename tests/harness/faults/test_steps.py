"""All members vote before an injection, and everything is healed after it."""

from collections import deque
from contextlib import AsyncExitStack
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from jepsen_like.cluster.config import HARNESSED
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.faults.steps import heal, wait_until_all_vote
from tests.support.scripted import Act, Scripted, http_response, sends


async def injected_after(
    metrics: dict[int, deque[str]], joining: set[int]
) -> dict[int, deque[str]]:
    """The responses that the members had left when the harness was ready for the next injection."""

    def serves(texts: deque[str]) -> Act:
        return sends(lambda _: http_response(200, texts.popleft() if len(texts) > 1 else texts[0]))

    async with AsyncExitStack() as stack:
        members = [Scripted(serves(texts)) for texts in metrics.values()]
        ports = [(await stack.enter_async_context(member)).port for member in members]
        cluster = SimpleNamespace(
            joining=joining,
            size=len(ports),
            numbers=lambda: range(len(ports)),
            address=lambda number: ("127.0.0.1", ports[number]),
            check_alive=lambda: None,
        )
        cluster.get_all = partial(ProcessCluster.get_all, cluster)
        await wait_until_all_vote(cluster)
        assert not cluster.joining
    return metrics


@pytest.mark.asyncio
async def test_no_fault_is_injected_before_all_members_vote() -> None:
    metrics = {
        0: deque(("kvraft_voters 1\n", "kvraft_voters 2\n")),
        1: deque(("kvraft_voters 1\n", "kvraft_voters 1\n", "kvraft_voters 2\n")),
    }
    assert await injected_after(metrics, {1}) == {
        0: deque(["kvraft_voters 2\n"]),
        1: deque(["kvraft_voters 2\n"]),
    }


@pytest.mark.asyncio
async def test_voter_metrics_are_not_polled_unless_a_member_is_joining() -> None:
    metrics = {0: deque(("kvraft_voters 1\n", "kvraft_voters 2\n"))}
    assert len((await injected_after(metrics, set()))[0]) == 2


@pytest.mark.asyncio
async def test_a_server_without_the_metric_counts_as_voting() -> None:
    await injected_after({0: deque(["kvraft_term 7\n"])}, {0})


@pytest.mark.asyncio
async def test_network_clocks_disks_and_failpoints_are_healed() -> None:
    control = AsyncMock()
    cluster = Mock(config=HARNESSED, running=lambda: [0], control=lambda number: control)
    context: Any = SimpleNamespace(cluster=cluster)
    await heal(context)
    for broken in (cluster.network, cluster.clocks, cluster.disks):
        broken.heal.assert_called_once_with()
    control.disarm.assert_awaited_once_with()
    healthy = {"sync_delay_s": 0.0, "failing_syncs": 0, "full": False, "short_writes": False}
    control.disk.assert_awaited_once_with(**healthy)

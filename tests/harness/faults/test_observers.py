"""Which processes the observer faults choose."""

import random
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from jepsen_like.cluster.config import ClusterConfig
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.faults import observers
from tests.harness.workloads.scripted import response, server

pytestmark = pytest.mark.asyncio

MEMBERS = {0, 1, 2}
OBSERVERS = {3, 4, 5, 6}
TRIES = 200


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(
        len(MEMBERS), tmp_path, config=ClusterConfig(observers=len(OBSERVERS))
    ) as made:
        yield made


def context(cluster: ProcessCluster) -> Any:
    return SimpleNamespace(cluster=cluster, rng=random.Random(1))


async def test_victims_are_one_or_two_observers_or_any_servers(cluster: ProcessCluster) -> None:
    affected = context(cluster)
    some = [await observers.some(affected) for _ in range(TRIES)]
    assert {len(victims) for victims in some} == {1, 2}
    assert set().union(*some) == OBSERVERS
    mixed = [await observers.mixed(affected) for _ in range(TRIES)]
    assert {len(victims) for victims in mixed} == {1, 2}
    assert set().union(*mixed) == MEMBERS | OBSERVERS


async def test_isolated_servers_reach_only_each_other(cluster: ProcessCluster) -> None:
    async def two(_: Any) -> list[int]:
        return [0, 3]

    cuts = await observers.alone(two)(context(cluster))
    assert set(cuts.pairs) == {
        pair for one in (0, 3) for other in (1, 2, 4, 5, 6) for pair in ((one, other), (other, one))
    }


async def test_the_source_of_an_observer_is_read_from_its_metrics(cluster: ProcessCluster) -> None:
    followed = cluster.member(5).peer_url
    metric = f'kvraft_observer_following{{source="{followed}"}} 1.0\n'
    async with server(lambda _: response(200, b"# HELP something\n" + metric.encode())) as one:
        cluster.member(3).ports = (one.port, 0)
        assert await observers.source_of(cluster, 3) == 5
    assert await observers.source_of(cluster, 3) == 0, "the observer no longer responds"

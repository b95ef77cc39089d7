"""Which links each partition topology cuts."""

import random
from types import SimpleNamespace
from typing import Any

import pytest

from jepsen_like.faults import partition
from jepsen_like.faults.partition import Cuts, Topology

SIZES = (3, 5)


class FakeCluster:
    """A cluster whose first member is the leader."""

    def __init__(self, size: int) -> None:
        self.size = size

    def numbers(self) -> list[int]:
        return list(range(self.size))

    def pick(self, rng: random.Random) -> int:
        return rng.randrange(self.size)

    async def leader(self) -> int:
        return 0


def reachable_from(cuts: Cuts, size: int) -> dict[int, set[int]]:
    return {
        to: {n for n in range(size) if n != to and (n, to) not in cuts.pairs} for to in range(size)
    }


async def drawn(shape: Topology, size: int, seed: int) -> Cuts:
    context: Any = SimpleNamespace(cluster=FakeCluster(size), rng=random.Random(seed))
    return await shape(context)


@pytest.mark.asyncio
@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("seed", range(5))
async def test_each_topology_cuts_the_expected_links(size: int, seed: int) -> None:
    members = set(range(size))
    cuts = await drawn(partition.halves, size, seed)
    groups = {frozenset(others | {to}) for to, others in reachable_from(cuts, size).items()}
    assert len(groups) == 2
    assert frozenset.union(*groups) == members

    senders = reachable_from(await drawn(partition.leader_alone, size, seed), size)
    assert senders[0] == set()
    assert all(senders[n] == members - {0, n} for n in range(1, size))

    senders = reachable_from(await drawn(partition.everybody_alone, size, seed), size)
    assert not any(senders.values())

    senders = reachable_from(await drawn(partition.bridge, size, seed), size)
    assert sum(others == members - {n} for n, others in senders.items()) == 1
    assert all(size // 2 <= len(others) for others in senders.values() if len(others) < size - 1)

    senders = reachable_from(await drawn(partition.deaf, size, seed), size)
    assert sorted(map(len, senders.values())) == [0, *[size - 1] * (size - 1)]
    senders = reachable_from(await drawn(partition.mute, size, seed), size)
    assert sorted(map(len, senders.values())) == [*[size - 2] * (size - 1), size - 1]

    cuts = await drawn(partition.no_clients, size, seed)
    assert not cuts.pairs
    assert cuts.clients


@pytest.mark.asyncio
async def test_leader_in_minority_of_five_keeps_one_follower() -> None:
    senders = reachable_from(await drawn(partition.leader_in_minority, 5, 1), 5)
    assert len(senders[0]) == 1
    assert sorted(map(len, senders.values())) == [1, 1, 2, 2, 2]

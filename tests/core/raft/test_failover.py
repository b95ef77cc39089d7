"""A failover needs no tick, in whatever order evidence, messages and syncs arrive."""

import random
from collections import Counter
from collections.abc import Callable
from functools import partial

import pytest

from kvraft.core.raft.message import Message
from tests.core.raft.cluster import Cluster


def fail_over(size: int, seed: int) -> int:
    """Kill the leader, interleave all later steps at random, and return the terms used."""
    rng = random.Random(seed)
    cluster = Cluster(range(1, size + 1))
    term = cluster.elect(1).term
    for _ in range(rng.randrange(3)):
        cluster.cut |= {(1, rng.randint(2, size))}
        cluster.propose(1, b"a")
    cluster.crash(1)
    for host in cluster.up():
        host.slow = True
    uninformed = cluster.up()

    def inform(position: int) -> None:
        uninformed.pop(position).core.report_down(1)

    def deliver(message: Message) -> None:
        del cluster.queue[next(i for i, queued in enumerate(cluster.queue) if queued is message)]
        cluster.deliver(message)

    while True:
        for host in cluster.up():
            while cluster.work(host):
                pass
        oldest = {(message.sender, message.to): message for message in reversed(cluster.queue)}
        steps: list[Callable[[], None]] = [partial(deliver, each) for each in oldest.values()]
        steps += [partial(inform, position) for position in range(len(uninformed))]
        steps += [partial(cluster.sync, host) for host in cluster.up() if host.writing]
        if not steps:
            break
        rng.choice(steps)()
    cluster.settle()
    leader = cluster.leader()
    assert {host.core.leader for host in cluster.up()} == {leader.member_id}, f"seed {seed}"
    return leader.term - term


@pytest.mark.ci
@pytest.mark.parametrize("size", [3, 4])
def test_up_to_three_survivors_never_split_the_vote(size: int) -> None:
    assert {fail_over(size, seed) for seed in range(100)} == {1}


@pytest.mark.ci
def test_four_survivors_rarely_split_the_vote_and_then_retry_once() -> None:
    terms = Counter(fail_over(5, seed) for seed in range(300))
    assert terms.keys() == {1, 2}
    assert terms[2] < terms[1] / 10

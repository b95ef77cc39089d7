"""Two hundred observers below three members: all is seen under faults, and costs them little."""

from __future__ import annotations

import pytest

from jepsen_like.base import SECOND_NS
from jepsen_like.sim.config import OBSERVER_FAULTS, SimConfig
from jepsen_like.sim.run import Run

CONFIG = SimConfig(
    observers=200, feeds_of_member=1, feeds_of_observer=14, digest_every=256, think_ms=2000,
    faults=("kill leader", "pause", "partition", *OBSERVER_FAULTS * 3), fault_every_ms=100,
    safety_ms=6000, snapshot_count=1000, snapshot_keep_entries=50,
)  # fmt: skip


@pytest.mark.slow
def test_two_hundred_observers(seed: int) -> None:
    print(f"seed {seed}")
    run = Run(seed, CONFIG)
    run.safety()
    run.executor.stopped = True
    members = [*run.cluster.members.values()]
    run.cluster.heal(members)
    run.world.run_until(run.world.now_ns + 5 * SECOND_NS)
    while sum(found := levels(run)) < CONFIG.observers:  # a run without an end is a violation
        run.world.run_until(run.world.now_ns + SECOND_NS)
    print(f"observers at each level: {found}")
    assert found[0] <= 3, "each member feeds one"
    assert len(found) >= 3  # who loses its source may end up farther away

    leader = run.cluster.leader()
    assert leader is not None
    before = [*work(run), leader.sent_frames, leader.sent_bytes]
    run.world.run_until(run.world.now_ns + 3 * SECOND_NS)
    after = [*work(run), leader.sent_frames, leader.sent_bytes]
    fed_frames, fed_bytes, sent_frames, sent_bytes = (
        new - old for new, old in zip(after, before, strict=True)
    )
    print(f"frames: {sent_frames} to two followers, {fed_frames} to observers")
    print(f"bytes: {sent_bytes} to two followers, {fed_bytes} to observers")
    assert 0 < fed_frames <= 3 * sent_frames / 2
    assert 0 < fed_bytes <= 3 * sent_bytes / 2

    run.liveness()
    run.verify()


def levels(run: Run) -> list[int]:
    """How many observers there are at each distance from the members."""
    found: list[int] = []
    above = set(run.cluster.members)
    while above:
        above = {
            observer.number
            for observer in run.cluster.observers.values()
            if observer.follows() in above
        }
        found += [len(above)] if above else []
    return found


def work(run: Run) -> tuple[int, int]:
    """Frames and bytes that the members have sent to observers."""
    members = run.cluster.members.values()
    return sum(member.fed_frames for member in members), sum(member.fed_bytes for member in members)

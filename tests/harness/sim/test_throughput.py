"""Frames, snapshots, feeds and disk writes take time by their size."""

from functools import partial

from jepsen_like.base import MILLISECOND_NS, SECOND_NS
from jepsen_like.sim.net import Network
from jepsen_like.sim.world import World
from kvraft.core.store.request import Op, Request
from tests.harness.sim.support import QUIET, act, advance, followers, started

IDLE = QUIET._replace(clients=0, snapshot_keep_entries=1)
VALUE_BYTES = 50_000


def write_duration_s(run, member):
    """Write one large value, and return the time until its response."""
    began_ns, outcomes = run.world.now_ns, []
    request = Request(Op.SET, b"/large", b"%d" % began_ns + b"x" * VALUE_BYTES)
    member.deliver(member.incarnation, partial(member.replica.propose, request, outcomes.append))
    assert run.world.run_until(began_ns + 5 * SECOND_NS, lambda: bool(outcomes))
    return (run.world.now_ns - began_ns) / SECOND_NS


def catch_up_duration_s(run, process, leader):
    began_ns, index = run.world.now_ns, leader.replica.applied_index
    process.start()
    assert run.world.run_until(
        began_ns + 60 * SECOND_NS, lambda: process.replica.applied_index >= index
    )
    return (run.world.now_ns - began_ns) / SECOND_NS


def test_frames_wait_for_earlier_frames_of_the_same_link_only():
    world = World(1)
    network = Network(world, bytes_per_s=1000)
    network.min_delay_ns = network.max_delay_ns = 0
    arrivals = []
    for to, size in ((2, 500), (2, 100), (3, 100)):
        network.send(
            1, to, lambda to=to: arrivals.append((to, world.now_ns // MILLISECOND_NS)), size=size
        )
    world.run_until(SECOND_NS)
    assert arrivals == [(3, 100), (2, 500), (2, 600)]


def test_write_takes_time_on_a_limited_link():
    run, leader = started(IDLE._replace(link_bytes_per_s=5 * VALUE_BYTES), seconds=3)
    assert 0.2 < write_duration_s(run, leader) < 0.25


def test_write_takes_time_on_a_limited_disk():
    run, leader = started(IDLE._replace(disk_bytes_per_s=5 * VALUE_BYTES), seconds=3)
    assert 0.2 < write_duration_s(run, leader) < 0.25


def test_slow_snapshot_transfer_does_not_block_heartbeats():
    run, leader = started(IDLE, seconds=3)
    follower, term = followers(run, leader)[0], leader.replica.core.term
    follower.kill()
    advance(run, 1)
    for _ in range(4):
        write_duration_s(run, leader)
        act(run, "snapshot", members=[leader.number])
        advance(run, 0.1)
    advance(run, 31)  # until the old log segments are purged
    run.cluster.network.throttled[follower.number] = VALUE_BYTES
    roles = set()
    run.world.inspect = lambda: follower.up and roles.add(follower.replica.core.role.name)
    assert catch_up_duration_s(run, follower, leader) > 4
    assert run.world.faults["snapshot sent"]
    assert (roles, follower.replica.core.term) == ({"FOLLOWER"}, term)


def test_observer_keeps_its_source_during_a_slow_snapshot_transfer():
    run, leader = started(IDLE._replace(observers=1), seconds=3)
    (observer,) = run.cluster.observers.values()
    observer.kill()
    write_duration_s(run, leader)
    advance(run, 1)
    run.cluster.network.throttled[observer.number] = VALUE_BYTES // 10
    assert catch_up_duration_s(run, observer, leader) > 10
    assert not run.world.faults["observer's source timed out"]

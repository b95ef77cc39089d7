"""Timeouts exclude exactly the time for which commands have waited for a snapshot."""

from kvraft.core.raft.message import InstallSnapshot
from kvraft.core.store.store import Store
from tests.core.replica.machines import Adder
from tests.core.replica.replicas import ELECTION_TICKS, MS, Completion, led_by_one

SECOND = 1000 * MS


def slow_adders(parts, part_ns):
    read = []

    class Slow(Adder):
        def snapshot(self):
            for _ in range(parts):
                cluster.clock.advance(part_ns)
                read.append(b"")
                yield b""
            yield from super().snapshot()

    cluster = led_by_one(3, {1: Adder(), 2: Adder(), 3: Slow()})
    return cluster, read


def test_each_wait_extends_only_the_timeouts_that_it_overlaps():
    cluster, _ = slow_adders(5, SECOND)
    wait, began_ns = cluster[3].machine_wait, cluster.clock.monotonic_ns()
    warnings = []
    wait.on_long_wait = lambda: warnings.append(cluster.clock.monotonic_ns() - began_ns)
    for _ in range(2):
        view = cluster[3].store.snapshot()
        cluster[3].submit(b"1", Completion())
        cluster.settle()
        view.close()
        cluster.clock.advance(2 * SECOND)
    assert warnings == [2 * SECOND, 9 * SECOND]
    for timeout_s, created_s in ((5, -1), (3, 6), (1, 13)):  # it waited from 0 to 5, and 7 to 12
        limit_ns = wait.timeout_limit_ns(cluster.clock.monotonic_ns() - timeout_s * SECOND)
        assert limit_ns == began_ns + created_s * SECOND


def test_snapshot_from_the_leader_waits_for_the_parts_in_slices():
    cluster, read = slow_adders(20, MS)
    follower, backup = cluster[3], cluster[3].store.snapshot()
    cluster.isolate(3)
    cluster[1].submit(b"7", Completion())
    cluster.settle()
    job = cluster[1].snapshots.begin()
    cluster.snapshots[job.meta.index] = Store.restore(job.chunks)
    cluster[1].snapshots.done(job.meta)
    cluster.drop = lambda frame: type(frame) is InstallSnapshot
    cluster.tick(ELECTION_TICKS)
    message = next(frame for frame in cluster.lost if type(frame) is InstallSnapshot)
    follower.receive_snapshot(message, cluster.snapshots[job.meta.index])
    progress = []
    while (work := follower.take_work()) is not None:
        progress.append(len(read))
        if work.persist is not None:
            follower.persisted(work.persist)
    assert progress[:20] == list(range(1, 21))
    assert cluster.machines[3].added == [7]
    assert Store.restore(backup.chunks(100)).app_state_parts == [b""]

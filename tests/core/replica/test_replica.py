"""A replica without I/O: which outcomes it delivers and when, and at-most-once writes."""

import random
from types import SimpleNamespace

import pytest

from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import EntryKind
from kvraft.core.raft.message import InstallSnapshot
from kvraft.core.replica import limits
from kvraft.core.replica import replica as replica_module
from kvraft.core.replica.forwarder import Forward, ForwardReply, ForwardVerdict
from kvraft.core.replica.log_time import LogTime
from kvraft.core.store.event import Event
from kvraft.core.store.limits import WATCH_QUEUE
from kvraft.core.store.request import Op, Request, decode_request
from kvraft.core.store.store import Store
from tests.core.replica.replicas import (
    ELECTION_TICKS,
    TICK_MS,
    TIMEOUT_TICKS,
    Cluster,
    Completion,
    led_by_one,
)

SECOND = 10**9


def requests(cluster: Cluster, number: int) -> list[Request]:
    """The requests in a member's log."""
    core = cluster[number].core
    entries = core.log.slice(core.log.first, core.log.last + 1)
    return [decode_request(e.data)[1] for e in entries if e.kind == EntryKind.NORMAL and e.data]


def writes_of(cluster: Cluster, number: int, path: bytes) -> int:
    """The number of entries in a member's log that write this path."""
    return sum(request.path == path for request in requests(cluster, number))


# --- outcomes ----------------------------------------------------------------------------


def test_single_member_acknowledges_a_write_only_after_it_is_on_disk() -> None:
    cluster = led_by_one(1)
    cluster.slow.add(1)
    completion = cluster.put(1, b"/a")
    cluster.settle()
    assert not completion.outcomes
    cluster.write(1)
    assert isinstance(completion.outcome, Event)
    assert cluster.value(1, b"/a") == b"v"


def test_a_write_is_acknowledged_when_a_majority_has_it_on_disk(cluster: Cluster) -> None:
    cluster.slow |= {1, 2, 3}
    completion = cluster.put(1, b"/a")
    cluster.settle()
    cluster.write(2)
    assert not completion.outcomes, "one of three"
    cluster.write(3)
    assert not completion.outcomes, "committed, but the leader itself would lose it"
    cluster.write(1)
    assert isinstance(completion.outcome, Event)


def test_a_batch_of_many_writes_does_not_overflow_a_watcher_that_keeps_up() -> None:
    cluster, delivered = led_by_one(1), []

    def deliver(watcher):
        delivered.extend(watcher.events)
        watcher.events.clear()

    cluster[1].store.watch(b"/a", False, True, 0).owner = SimpleNamespace(watch_ready=deliver)
    for _ in range(3 * WATCH_QUEUE):
        cluster.put(1, b"/a")
    cluster.settle()
    assert len(delivered) == 3 * WATCH_QUEUE


def test_a_follower_forwards_writes_and_responds_once_it_has_applied_them() -> None:
    cluster = led_by_one()
    completion = [cluster.put(number, b"/%d" % number) for number in (2, 3)]
    cluster.tick()
    assert all(isinstance(write.outcome, Event) for write in completion)
    for number in (1, 2, 3):
        assert (cluster.value(number, b"/2"), cluster.value(number, b"/3")) == (b"v", b"v")
    assert cluster[1].store.digest() == cluster[2].store.digest() == cluster[3].store.digest()


def test_writes_wait_for_a_leader() -> None:
    cluster = Cluster(3)
    completion = cluster.put(2, b"/a")
    cluster.settle()
    assert not completion.outcomes
    cluster.elect(1)
    cluster.tick()
    assert isinstance(completion.outcome, Event)


def test_write_without_a_leader_fails_definitely() -> None:
    cluster = Cluster(3)
    completion = cluster.put(2, b"/a")
    cluster.drop = lambda _: True
    cluster.tick(TIMEOUT_TICKS)
    assert completion.unavailable == (replica_module.TIMED_OUT, True)


def test_forwarded_write_times_out_with_unknown_outcome(cluster: Cluster) -> None:
    completion = cluster.put(2, b"/a")
    cluster.isolate(1)
    cluster.tick(TIMEOUT_TICKS, only={2})
    assert completion.unavailable.definite is False


def test_write_committed_after_its_timeout_is_applied_without_a_second_outcome() -> None:
    cluster = led_by_one(1)
    cluster.slow.add(1)
    completion = cluster.put(1, b"/a")
    cluster.tick(TIMEOUT_TICKS)
    assert completion.unavailable.definite is False
    cluster.write(1)
    assert cluster.value(1, b"/a") == b"v"


def test_too_many_waiting_writes_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_PENDING_PROPOSALS", 2)
    cluster = Cluster(3)
    completion = [cluster.put(1, b"/a") for _ in range(3)]
    assert [len(write.outcomes) for write in completion] == [0, 0, 1]
    assert completion[2].unavailable == (replica_module.OVERLOADED, True)


def test_a_full_disk_rejects_writes_and_keeps_serving_reads() -> None:
    cluster = led_by_one(1)
    cluster.put(1, b"/a")
    cluster.settle()
    cluster[1].disk_full = True
    assert cluster.put(1, b"/a", b"2").unavailable == (replica_module.DISK_FULL, True)
    read = cluster.read(1)
    cluster.settle()
    assert read.outcome is None
    assert cluster.value(1, b"/a") == b"v"
    cluster[1].disk_full = False
    completion = cluster.put(1, b"/a", b"2")
    cluster.settle()
    assert isinstance(completion.outcome, Event)


def test_leader_with_a_full_disk_does_not_append_forwarded_writes(cluster: Cluster) -> None:
    cluster[1].disk_full = True
    completion = cluster.put(2, b"/a")
    cluster.tick(3)
    assert not completion.outcomes
    assert writes_of(cluster, 1, b"/a") == 0
    cluster[1].disk_full = False
    cluster.tick(3)
    assert isinstance(completion.outcome, Event)


def test_a_stop_fails_all_requests() -> None:
    cluster = Cluster(3)
    completion, read = cluster.put(1, b"/a"), cluster.read(1)
    cluster[1].stop()
    assert completion.unavailable == read.unavailable == (replica_module.STOPPED, False)


# --- lost and proposed again ---------------------------------------------------------------


def test_a_write_whose_frame_was_lost_is_repeated(cluster: Cluster) -> None:
    cluster.drop = lambda frame: type(frame) is Forward
    completion = cluster.put(2, b"/a")
    cluster.settle()
    assert cluster.lost
    cluster.heal()
    cluster.tick(5)
    assert isinstance(completion.outcome, Event)
    assert writes_of(cluster, 1, b"/a") == 1


def test_a_write_whose_acknowledgement_was_lost_is_appended_once(cluster: Cluster) -> None:
    cluster.drop = lambda frame: type(frame) is ForwardReply
    completion = cluster.put(2, b"/a")
    cluster.tick(10)
    cluster.heal()
    cluster.tick(10)
    assert isinstance(completion.outcome, Event)
    assert writes_of(cluster, 1, b"/a") == 1


def test_leader_ignores_writes_forwarded_in_its_earlier_term(cluster: Cluster) -> None:
    cluster.drop = lambda frame: isinstance(frame, Forward)
    cluster.put(2, b"/a")
    cluster.settle()
    late = next(frame for frame in cluster.lost if isinstance(frame, Forward))
    for leader, successor in ((1, 2), (2, 1)):
        cluster[leader].core.transfer_leadership(successor)
        cluster.settle()
    cluster.heal()
    cluster.tick(2)
    cluster[1].receive(late)
    cluster.settle()
    assert writes_of(cluster, 1, b"/a") == 1


def test_writes_of_an_isolated_leader_are_proposed_again_under_the_next(cluster: Cluster) -> None:
    cluster.isolate(1)
    completion = [cluster.put(1, b"/own"), cluster.put(1, b"/ttl", ttl=100)]
    cluster.settle()
    assert writes_of(cluster, 1, b"/own") == 1
    cluster.tick(3 * ELECTION_TICKS)
    assert all(not write.outcomes for write in completion)
    assert cluster[2].core.leader in (2, 3)
    cluster.heal()
    cluster.tick(5)
    assert all(isinstance(write.outcome, Event) for write in completion)
    leader = cluster[1].core.leader
    assert leader in (2, 3)
    assert writes_of(cluster, leader, b"/own") == writes_of(cluster, leader, b"/ttl") == 1


@pytest.mark.parametrize("writer", [1, 3])
def test_write_during_a_leadership_transfer_completes_without_waiting_for_a_tick(
    writer: int,
) -> None:
    """The write must not wait for a tick, which takes 100 times longer."""
    cluster = led_by_one()
    cluster.slow = {2}
    cluster.put(1, b"/a")
    cluster.settle()
    cluster[1].core.transfer_leadership(2)
    completion = cluster.put(writer, b"/b")
    cluster.settle()
    assert completion.outcomes == []
    cluster.slow = set()
    cluster.write(2)
    assert cluster[2].core.role is Role.LEADER
    assert isinstance(completion.outcome, Event)


def test_a_write_that_reached_the_next_leader_is_not_proposed_again(cluster: Cluster) -> None:
    """The old leader appended and sent the write, but received no reply."""
    completion = cluster.put(1, b"/a")
    cluster.drop = lambda frame: frame[0] == 1
    cluster.settle()
    cluster.isolate(1)
    cluster.tick(3 * ELECTION_TICKS)
    assert cluster.value(2, b"/a") == b"v"
    assert not completion.outcomes
    cluster.heal()
    cluster.tick(5)
    assert isinstance(completion.outcome, Event)
    assert writes_of(cluster, cluster[1].core.leader, b"/a") == 1


@pytest.mark.ci
@pytest.mark.parametrize("seed", range(25))
def test_every_write_is_applied_at_most_once_and_matches_its_outcome(seed: int) -> None:
    """Frames are lost at random, leaders change; every written path is in the log once."""
    rng = random.Random(seed)
    cluster = Cluster(3)
    completion: dict[bytes, Completion] = {}
    for number in range(150):
        path = b"/%d" % number
        completion[path] = cluster.put(
            rng.randint(1, 3), path, ttl=rng.choice((None, None, 10_000))
        )
        cluster.lose(rng, rng.choice((0.0, 0.0, 0.2, 0.6)))
        cluster.settle()
        if rng.random() < 0.5:
            cluster.tick(rng.randint(1, 4))
        if rng.random() < 0.03:
            cluster.isolate(rng.randint(1, 3))
            cluster.tick(3 * ELECTION_TICKS)
    cluster.heal()
    cluster.tick(TIMEOUT_TICKS + 3 * ELECTION_TICKS)
    assert cluster[1].store.digest() == cluster[2].store.digest() == cluster[3].store.digest()
    done = 0
    for path, write in completion.items():
        count = writes_of(cluster, 1, path)
        assert count <= 1, path
        if isinstance(write.outcome, Event):
            done += 1
            assert count == 1, path
        elif write.unavailable.definite:
            assert count == 0, path
    assert done > 50


# --- log time ------------------------------------------------------------------------------


def ops_of(cluster: Cluster) -> list[Op]:
    """The operations in the log, without records and the stamps that leave log time alone."""
    return [
        Op(request.op)
        for request in requests(cluster, 1)
        if request.op != Op.PUT_RECORD and (request.op != Op.SYNC or request.time_ns)
    ]


@pytest.mark.parametrize("writer", [1, 2])
def test_timestamp_precedes_a_batch_with_a_ttl(cluster: Cluster, writer: int) -> None:
    plain, timed = cluster.put(writer, b"/a"), cluster.put(writer, b"/b", ttl=5)
    cluster.tick()
    assert ops_of(cluster)[:3] == [Op.SYNC, Op.SET, Op.SET], "the batch is stamped once"
    assert isinstance(plain.outcome, Event)
    assert isinstance(timed.outcome, Event)
    assert b'"ttl":5' in timed.outcome.body()


def test_log_time_is_not_stamped_without_ttls() -> None:
    cluster = led_by_one(1)
    cluster.put(1, b"/a")
    cluster.tick(20)
    assert Op.SYNC not in ops_of(cluster)


def test_keys_expire_within_a_sync_interval_and_not_early(cluster: Cluster) -> None:
    cluster.put(2, b"/a", ttl=2)
    cluster.tick(2000 // TICK_MS - 1)
    assert [cluster.value(number, b"/a") for number in (1, 2, 3)] == [b"v"] * 3
    cluster.tick(2 + limits.EXPIRY_INTERVAL_MS // TICK_MS)
    assert [cluster.value(number, b"/a") for number in (1, 2, 3)] == [None] * 3
    assert cluster[1].store.digest() == cluster[2].store.digest() == cluster[3].store.digest()


def test_an_idle_cluster_stamps_rarely_until_a_key_is_about_to_expire(cluster: Cluster) -> None:
    cluster.put(2, b"/a", ttl=13)
    cluster.tick()
    last = cluster[1].core.log.last
    cluster.tick(12_000 // TICK_MS)
    assert cluster[1].core.log.last == last + 2
    cluster.tick(1000 // TICK_MS)
    assert [cluster.value(number, b"/a") for number in (1, 2, 3)] == [None] * 3


@pytest.mark.parametrize("jump_s", [0, -3600], ids=["right clock", "clock behind"])
def test_idle_time_before_a_restart_counts_against_a_ttl(jump_s: int) -> None:
    cluster = led_by_one(1)
    cluster.put(1, b"/a", ttl=30)
    cluster.tick(22_000 // TICK_MS)
    cluster.clock.jump(jump_s * SECOND)
    cluster.restart(1)
    cluster.tick(7900 // TICK_MS)
    assert cluster.value(1, b"/a") == b"v"
    cluster.tick(5000 // TICK_MS)
    assert cluster.value(1, b"/a") is None


def test_leader_of_an_idle_cluster_with_a_ttl_resigns_if_its_disk_hangs(cluster: Cluster) -> None:
    cluster.put(1, b"/a", ttl=3600)
    cluster.tick()
    cluster.slow.add(1)
    cluster.tick(8000 // TICK_MS)
    assert cluster[2].core.leader in (2, 3)


def test_only_stamps_that_expire_nothing_leave_a_member_unchanged(cluster: Cluster) -> None:
    leader = cluster[1]
    cluster.put(1, b"/a", ttl=1)
    cluster.settle()
    written = leader.applied_index
    for _ in range(2):
        leader.expire_now()
        cluster.settle()
    assert [leader.is_unchanged_since(written + n) for n in (-1, 0, 1)] == [False, True, True]
    cluster.tick(2000 // TICK_MS)
    assert not leader.is_unchanged_since(leader.applied_index - 1)


@pytest.mark.parametrize("hours", [-2, 2])
def test_wall_clock_jumps_expire_nothing_early_or_late(hours: int) -> None:
    cluster = led_by_one(1)
    cluster.put(1, b"/a", ttl=10)
    cluster.settle()
    cluster.clock.jump(hours * 3600 * SECOND)
    cluster.tick(9000 // TICK_MS)
    assert cluster.value(1, b"/a") == b"v"
    cluster.tick(1000 // TICK_MS + 2 + limits.EXPIRY_INTERVAL_MS // TICK_MS)
    assert cluster.value(1, b"/a") is None


def test_clock_jump_before_an_election_expires_no_key_early(cluster: Cluster) -> None:
    """The next leader continues from the stamps that it has seen."""
    cluster.put(1, b"/a", ttl=60)
    cluster.tick()
    cluster.clock.jump(3600 * SECOND)
    cluster.isolate(1)
    cluster.tick(3 * ELECTION_TICKS)
    cluster.tick(10)
    assert cluster.value(2, b"/a") == b"v"
    cluster.tick(60_000 // TICK_MS)
    assert cluster.value(2, b"/a") is None


def test_restarted_member_takes_log_time_from_the_first_heartbeat(cluster: Cluster) -> None:
    cluster.clock.jump(3600 * SECOND)
    restarted = cluster[2]
    restarted.log_time = LogTime(cluster.clock, 0)
    assert restarted.log_time.now_ns() - cluster[1].log_time.now_ns() == 3600 * SECOND
    cluster.tick()
    assert restarted.log_time.now_ns() == cluster[1].log_time.now_ns()


def test_restarted_candidate_takes_log_time_from_its_voters(cluster: Cluster) -> None:
    cluster.clock.jump(3600 * SECOND)
    cluster[2].log_time = LogTime(cluster.clock, 0)
    cluster[1].core.transfer_leadership(2)
    cluster.settle()
    assert cluster[2].core.role is Role.LEADER
    assert cluster[2].log_time.now_ns() == cluster[1].log_time.now_ns()


@pytest.mark.parametrize(("downtime_s", "advance_s"), [(5, 0), (3600, 3600)])
def test_restart_from_a_snapshot_does_not_expire_ttls_early(
    downtime_s: int, advance_s: int
) -> None:
    """The timestamp that recorded the lag of log time is no longer in the log."""
    cluster = led_by_one(1)
    cluster.put(1, b"/a", ttl=60)
    cluster.settle()
    stamp_ns = cluster[1].store.now_ns
    cluster.clock.jump(downtime_s * SECOND)
    assert cluster.restart(1).log_time.now_ns() == stamp_ns + advance_s * SECOND


def test_rejoining_member_does_not_expire_ttls_early(cluster: Cluster) -> None:
    """Its log time is ahead of that of the leader elected in its absence."""
    cluster.clock.jump(-5 * SECOND)
    for number in (2, 3):
        cluster[number].log_time = LogTime(cluster.clock, 0)
    cluster.isolate(1)
    cluster.tick(3 * ELECTION_TICKS)
    leader = next(number for number in (2, 3) if cluster[number].core.role is Role.LEADER)
    cluster.put(leader, b"/a", ttl=10)
    cluster.heal()
    cluster.tick(2)
    cluster[leader].core.transfer_leadership(1)
    cluster.tick(9000 // TICK_MS)
    assert cluster[1].core.role is Role.LEADER
    assert cluster.value(1, b"/a") == b"v"
    cluster.tick(1000 // TICK_MS + limits.EXPIRY_INTERVAL_MS // TICK_MS)
    assert cluster.value(1, b"/a") is None


# --- reads -------------------------------------------------------------------------------


@pytest.mark.parametrize("reader", [1, 2])
def test_read_barrier_waits_for_all_acknowledged_writes(reader: int) -> None:
    cluster = led_by_one()
    cluster.slow.add(2)
    completion = cluster.put(1, b"/a")
    cluster.settle()
    assert isinstance(completion.outcome, Event), "member 3 has it"
    read = cluster.read(reader)
    cluster.settle()
    if reader == 2:
        assert not read.outcomes
        cluster.write(2)
        cluster.tick()
    assert read.outcome is None
    assert cluster.value(reader, b"/a") == b"v"


def test_an_isolated_leader_confirms_no_read(cluster: Cluster) -> None:
    cluster.isolate(1)
    read = cluster.read(1)
    cluster.tick(TIMEOUT_TICKS - 1)
    assert not read.outcomes
    cluster.tick()
    assert read.unavailable.definite is True


def test_reads_survive_a_change_of_the_leader(cluster: Cluster) -> None:
    cluster.isolate(1)
    read = cluster.read(2)
    cluster.tick(3 * ELECTION_TICKS)
    assert read.outcome is None


# --- snapshots ---------------------------------------------------------------------------


def snapshot(cluster: Cluster, number: int) -> int:
    """Take a snapshot at a member, keep it for transfers, and return its index."""
    job = cluster[number].snapshots.begin()
    cluster.snapshots[job.meta.index] = Store.restore(job.chunks)
    cluster[number].snapshots.done(job.meta)
    return job.meta.index


def test_snapshot_is_due_after_snapshot_count_entries_and_one_runs_at_a_time() -> None:
    cluster = Cluster(1, snapshot_count=20)
    leader = cluster.elect(1)
    while not leader.snapshots.is_due():
        cluster.put(1, b"/a")
        cluster.settle()
    assert leader.applied_index == 21
    job = leader.snapshots.begin()
    assert not leader.snapshots.is_due()
    leader.snapshots.failed()
    assert leader.snapshots.is_due()
    job = leader.snapshots.begin()
    assert job.meta.index == 21
    cluster.put(1, b"/a", b"later")
    cluster.settle()
    store = Store.restore(job.chunks)
    assert store.index == leader.store.index - 1, "it excludes later writes"
    leader.snapshots.done(job.meta)
    assert not leader.snapshots.is_due()
    assert leader.core.log.first == 22


def with_many_keys() -> Cluster:
    """One member with 300 keys, which has just taken a snapshot."""
    cluster = Cluster(1, snapshot_count=10)
    cluster.elect(1)
    for number in range(300):
        cluster.put(1, b"/many/%d" % number)
        cluster.settle()
    cluster[1].snapshots.done(cluster[1].snapshots.begin().meta)
    return cluster


@pytest.mark.ci
@pytest.mark.parametrize(
    ("value", "changes"),
    [(b"small", 31), (b"x" * 4_000_000, 16)],  # 300 keys, their directory and the root
)
def test_snapshots_of_many_keys_wait_for_more_changes_unless_those_are_large(
    value: bytes, changes: int
) -> None:
    cluster = with_many_keys()
    before = cluster[1].applied_index
    while not cluster[1].snapshots.is_due():
        cluster.put(1, b"/a", value)
        cluster.settle()
    assert cluster[1].applied_index - before == changes


@pytest.mark.ci
def test_the_log_in_memory_is_limited_in_bytes() -> None:
    cluster = Cluster(1, snapshot_count=10_000, snapshot_keep_entries=5000)
    leader = cluster.elect(1)
    for _ in range(16):
        cluster.put(1, b"/a", b"x" * 4_000_000)
        cluster.settle()
    assert leader.snapshots.is_due()
    leader.snapshots.done(leader.snapshots.begin().meta)
    assert len(leader.core.log.entries) == 3


def lagging() -> tuple[Cluster, int]:
    """Return a cluster whose member 3 needs a snapshot, and the index of that snapshot."""
    cluster = led_by_one()
    cluster.isolate(3)
    for number in range(10):
        cluster.put(1, b"/new%d" % number)
        cluster.settle()
    return cluster, snapshot(cluster, 1)


def test_a_member_that_lags_gets_a_snapshot_and_continues_from_it() -> None:
    cluster, index = lagging()
    assert cluster.value(3, b"/new0") is None
    cluster.heal()
    cluster.tick(3)
    assert cluster[3].applied_index >= index
    assert cluster.value(3, b"/new9") == b"v"
    cluster.put(3, b"/after")
    cluster.tick(2)
    assert cluster[1].store.digest() == cluster[3].store.digest()
    assert cluster[3].members == cluster[1].members


def test_received_snapshot_makes_sent_writes_uncertain_and_keeps_unsent_ones(
    cluster: Cluster,
) -> None:
    cluster.drop = lambda frame: frame[0] == 3
    sent = cluster.put(3, b"/sent")
    cluster.settle()
    assert cluster.value(1, b"/sent") == b"v"
    index = snapshot(cluster, 1)
    meta = cluster[1].core.snapshot
    assert meta is not None
    cluster.drop = lambda frame: frame[1] == 3 and type(frame) is Forward
    cluster[3].receive(ForwardReply(3, 1, cluster[1].core.term, 0, 0, ForwardVerdict.REJECTED))
    unsent = cluster.put(3, b"/unsent")  # held back until the next tick
    message = InstallSnapshot(3, 1, cluster[1].core.term, meta)
    cluster[3].receive_snapshot(message, cluster.snapshots[index])
    cluster.settle()
    assert not unsent.outcomes
    cluster.heal()
    cluster.tick(3)
    assert sent.unavailable.definite is False, "a snapshot has no outcomes"
    assert isinstance(unsent.outcome, Event)
    assert writes_of(cluster, 1, b"/unsent") == 1


def test_a_read_that_waits_for_an_index_in_the_snapshot_is_released() -> None:
    cluster, _ = lagging()
    read = cluster.read(3)
    cluster.settle()
    cluster.heal()
    cluster.tick(5)
    assert read.outcome is None


def test_local_snapshot_is_discarded_if_a_newer_one_was_installed() -> None:
    cluster, index = lagging()
    own = cluster[3].snapshots.begin().meta
    cluster.heal()
    cluster.tick(3)
    cluster[3].snapshots.done(own)
    assert own.index < index
    assert cluster[3].core.snapshot.index == index


def test_an_old_snapshot_is_not_installed() -> None:
    cluster, index = lagging()
    cluster.heal()
    cluster.tick(3)
    store, applied = cluster[3].store, cluster[3].applied_index
    meta = cluster[1].core.snapshot
    assert meta is not None
    message = InstallSnapshot(3, 1, cluster[1].core.term, meta)
    cluster[3].receive_snapshot(message, cluster.snapshots[index])
    cluster.settle()
    assert cluster[3].store is store
    assert cluster[3].applied_index == applied


# --- lifecycle ---------------------------------------------------------------------------


def test_every_member_publishes_itself_and_the_leader_sets_the_version() -> None:
    cluster = Cluster(3)
    cluster.elect(2)
    cluster.tick(2)
    for number in (1, 2, 3):
        members = cluster[number].members
        assert {n: m.client_urls for n, m in members.items()} == {
            n: (f"http://127.0.0.1:{4000 + n}",) for n in (1, 2, 3)
        }
        assert cluster[number].store.get_record(b"/0/version") == b"2.3.0"


def test_publishing_is_tried_again_when_it_was_rejected() -> None:
    cluster = Cluster(1)
    cluster[1].disk_full = True
    cluster.elect(1)
    cluster.tick(3)
    assert cluster[1].members[1].client_urls == ()
    cluster[1].disk_full = False
    cluster.tick(2)
    assert cluster[1].members[1].client_urls != ()


def test_member_is_ready_after_applying_its_recovered_log() -> None:
    cluster = Cluster(3)
    assert cluster[1].applied_index == 3
    assert cluster[1].readiness.has_replayed()


def test_applied_index_and_term_match_the_last_entry() -> None:
    cluster = Cluster(1)
    leader = cluster.elect(1)
    assert leader.core.role is Role.LEADER
    assert leader.applied_index == leader.core.log.last
    assert leader.applied_term == leader.core.term


def test_a_leader_without_a_successor_ignores_a_request_to_transfer() -> None:
    cluster = led_by_one(1)
    cluster[1].transfer_leadership()
    assert not cluster[1].core.leadership.transferee
    cluster.put(1, b"/a")
    cluster.settle()
    assert cluster.value(1, b"/a") == b"v"

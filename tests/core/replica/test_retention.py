"""When snapshots are taken, and what is kept of the log for members that catch up."""

import pytest

from kvraft.core.raft import limits as raft_limits
from kvraft.core.raft.entry import NO_STATE
from kvraft.core.raft.message import Append, InstallSnapshot
from kvraft.core.replica import limits
from kvraft.core.storage import Identity, Storage
from kvraft.core.storage.memory import MemoryFiles
from kvraft.core.store.request import Request
from kvraft.core.store.store import Store
from kvraft.errors import Corrupt
from kvraft.server.bootstrap import replica_builder
from tests.core.replica.replicas import ELECTION_TICKS, Cluster, Completion, infos

VALUE = b"v" * 10_000
SMALL = {
    "snapshot_count": limits.DEFAULT_SNAPSHOT_COUNT,
    "snapshot_log_bytes": 100_000,
    "memory_log_bytes": 50_000,
}


class StoredCluster(Cluster):
    """Member 1 leads, and has a write-ahead log and snapshots as the Ready loop keeps them."""

    def __init__(self, count=3, **changes):
        self.files = MemoryFiles()
        entries, _ = replica_builder.initial_entries(infos(count))
        self.storage = Storage.create(
            self.files, "/data", Identity(1, 9), entries, NO_STATE, segment_bytes=30_000
        )
        self.snapshot_bytes = 0
        self.unreadable = 0
        self.slow_receivers = []
        super().__init__(count, **(SMALL | changes))
        self.leader = self.elect(1)
        self.leader.retention.on_slow_receiver = self.slow_receivers.append

    def _do(self, work, number, replica):
        if number == 1 and work.persist is not None:
            self.storage.save(work.persist.hard_state, work.persist.entries, True)
        super()._do(work, number, replica)
        if number == 1 and replica.snapshots.is_due():
            self._take_snapshot(replica)

    def settle(self):
        super().settle()
        while (backlog := self[1].retention.wanted_read()) is not None:
            self._read_back(self[1], backlog)
            super().settle()

    def _take_snapshot(self, replica):
        job = replica.snapshots.begin()
        chunks, writer = list(job.chunks), self.storage.snapshot_writer(job.meta)
        writer.commit()
        self.snapshot_bytes += sum(map(len, chunks))
        self.snapshots[job.meta.index] = Store.restore(chunks)
        replica.snapshots.done(job.meta)
        self.storage.purge(1, 1, replica.retention.retained_index())

    def _read_back(self, replica, backlog):
        try:
            entries = backlog.start_read(self.storage.log_reader)()
        except Corrupt:
            entries = None
        self.unreadable += not replica.retention.read_done(backlog, entries)

    def write_values(self, count, distinct=1, value=VALUE):
        """Write records: unlike keys, they leave no events that snapshots would include."""
        for number in range(count):
            self[1].propose(Request.put_record(b"/%d" % (number % distinct), value), Completion())
            self.settle()

    def begin_transfer(self):
        """Make member 3 need a snapshot, and return that message before it arrives."""
        self.isolate(3)
        self.write_values(15)
        self.drop = lambda frame: type(frame) is InstallSnapshot
        self.tick(2)
        (transfer,) = self.transfers()
        return transfer

    def finish_transfer(self, transfer):
        self[3].receive_snapshot(transfer, self.snapshots[transfer.meta.index])
        self.leader.core.report_snapshot(3, True)

    def transfers(self):
        return [frame for frame in self.lost if type(frame) is InstallSnapshot]

    def wal_bytes(self):
        names = self.files.list_dir("/data/member/wal")
        return sum(len(self.files.read(f"/data/member/wal/{name}")) for name in names)

    def write_until_snapshots(self, count):
        wanted = len(self.snapshots) + count
        while len(self.snapshots) < wanted:
            self.write_values(1)


@pytest.mark.parametrize("keys", [12, 60])
def test_snapshots_cost_at_most_as_many_bytes_as_the_log(keys):
    cluster = StoredCluster(1)
    cluster.write_values(keys, distinct=keys)
    cluster.snapshot_bytes = 0
    cluster.write_values(6 * keys, distinct=keys)
    assert 0.6 < cluster.snapshot_bytes / (6 * keys * len(VALUE)) < 1.2


@pytest.mark.parametrize(("count", "due"), [(10, True), (limits.DEFAULT_SNAPSHOT_COUNT, False)])
@pytest.mark.parametrize("trigger", ["count", "size"])
def test_only_a_small_snapshot_count_overrides_the_size_of_the_last_snapshot(trigger, count, due):
    cluster = Cluster(
        1, snapshot_count=count, snapshot_log_bytes=10**6 if trigger == "count" else 1
    )
    leader = cluster.elect(1)
    leader.retention.snapshot_restored(0, 10**9)
    if trigger == "count":
        leader.core.propose([b""] * (count + 1))
    cluster.settle()
    assert leader.snapshots.is_due() is due


def test_restored_store_knows_the_size_of_its_snapshot():
    chunks = list(Store().snapshot().chunks(10))
    assert Store.restore(chunks).restored_bytes == sum(map(len, chunks))


def test_applied_entries_are_evicted_without_a_snapshot():
    cluster = StoredCluster(1, snapshot_log_bytes=10**9)
    cluster.write_values(30)
    log = cluster.leader.core.log
    assert (log.compacted, len(log.entries)) == (0, 4)


def test_lagging_follower_receives_evicted_entries_from_the_disk():
    cluster = StoredCluster(snapshot_log_bytes=10**9)
    cluster.isolate(3)
    cluster.write_values(30, distinct=30)
    cluster.heal()
    cluster.tick(2)
    assert cluster[3].store.digest() == cluster.leader.store.digest()
    assert (cluster.snapshots, cluster.leader.retention.backlogs()) == ({}, {})


def test_follower_needs_one_snapshot_even_if_more_are_taken_during_the_transfer():
    cluster = StoredCluster()
    transfer = cluster.begin_transfer()
    cluster.write_until_snapshots(2)
    retained_bytes = cluster.wal_bytes()
    cluster.finish_transfer(transfer)
    cluster.tick(2)
    assert cluster[3].store.digest() == cluster.leader.store.digest()
    assert (cluster.transfers(), cluster.slow_receivers, cluster.unreadable) == ([transfer], [], 0)
    cluster.storage.purge(1, 1, cluster.leader.retention.retained_index())
    assert cluster.wal_bytes() < retained_bytes


@pytest.mark.parametrize("saves", [True, False])
def test_leader_tries_to_replace_a_stale_snapshot_before_sending_it(saves):
    cluster = StoredCluster(snapshot_log_bytes=20_000)
    cluster.isolate(3)
    cluster.write_values(12, distinct=12)
    cluster.write_until_snapshots(1)
    stale_index = cluster.leader.retention.snapshot_index
    cluster.write_values(5)
    cluster.tick(ELECTION_TICKS + 1)
    assert cluster.leader.retention.snapshot_index == stale_index
    if not saves:
        cluster._take_snapshot = lambda replica: replica.snapshots.failed()
    cluster.heal()
    cluster.tick(3)
    assert cluster[3].retention.snapshot_index == (
        cluster.leader.applied_index if saves else stale_index
    )
    assert cluster[3].store.digest() == cluster.leader.store.digest()


def test_leader_sends_the_replacement_of_a_stale_snapshot_before_it_is_saved():
    def begin_only(replica):
        job = replica.snapshots.begin()
        cluster.snapshots[job.meta.index] = Store.restore(job.chunks)
        replica.snapshots.offer(job.meta)

    cluster = StoredCluster(snapshot_log_bytes=20_000)
    cluster.isolate(3)
    cluster.write_values(12, distinct=12)
    cluster.write_until_snapshots(1)
    cluster.write_values(5)
    cluster.tick(ELECTION_TICKS + 1)
    cluster._take_snapshot = begin_only
    cluster.heal()
    cluster.tick(3)
    assert cluster[3].retention.snapshot_index > cluster.leader.retention.snapshot_index
    assert cluster[3].store.digest() == cluster.leader.store.digest()


def test_backlog_beyond_its_limit_is_dropped_and_reported():
    cluster = StoredCluster()
    transfer = cluster.begin_transfer()
    cluster.write_values(50)
    (slow,) = cluster.slow_receivers
    assert (slow.member, slow.dropped) == (3, True)
    assert cluster.wal_bytes() < limits.BACKLOG_SNAPSHOTS * SMALL["snapshot_log_bytes"]
    cluster.finish_transfer(transfer)
    cluster.tick(2)
    assert len(cluster.transfers()) == 2


@pytest.mark.parametrize("end", ["failed transfer", "unreachable", "leader change"])
def test_backlog_is_dropped_when_it_can_no_longer_be_sent(end):
    cluster = StoredCluster()
    cluster.begin_transfer()
    cluster.isolate(3)
    assert cluster.leader.retention.retained_index() is not None
    if end == "leader change":
        cluster.leader.transfer_leadership(2)
    else:
        cluster.leader.core.report_snapshot(3, end == "unreachable")
    cluster.tick(
        limits.BACKLOG_SILENCE_ELECTIONS * ELECTION_TICKS + 1 if end == "unreachable" else 2
    )
    assert cluster.leader.retention.retained_index() is None


def test_unreadable_log_is_replaced_by_a_snapshot():
    cluster = StoredCluster(snapshot_log_bytes=10**9)
    cluster.isolate(3)
    cluster.write_values(30)
    cluster.files.remove(
        "/data/member/wal/" + sorted(cluster.files.list_dir("/data/member/wal"))[2]
    )
    cluster.heal()
    cluster.tick(4)
    assert (cluster.unreadable, len(cluster.snapshots)) == (1, 1)
    assert cluster[3].store.digest() == cluster.leader.store.digest()


@pytest.mark.ci
def test_member_that_falls_further_behind_is_reported_once():
    cluster = StoredCluster(snapshot_log_bytes=10**9)
    large = b"v" * raft_limits.MAX_APPEND_BYTES
    cluster.isolate(3)
    cluster.write_values(3, value=large)
    cluster.leader.core.report_unreachable(3)
    behind = cluster[3].core.log.last + 1
    cluster.drop = lambda f: type(f) is Append and f.to == 3 and f.prev_index >= behind
    for _ in range(limits.LAG_GROWTH_BYTES // len(large) + 5):
        cluster.tick()
        cluster.write_values(1, value=large)
    assert [(slow.member, slow.dropped) for slow in cluster.slow_receivers] == [(3, False)]


@pytest.mark.ci
def test_follower_that_applies_slowly_limits_what_the_leader_sends():
    cluster = StoredCluster(snapshot_log_bytes=10**9)
    large = b"v" * raft_limits.MAX_APPEND_BYTES
    cluster.isolate(3)
    cluster.write_values(70, value=large)
    follower, do = cluster[3], cluster._do

    def do_without_applying(work, number, replica):
        if replica is follower:
            work.committed = []
        do(work, number, replica)

    cluster._do = do_without_applying
    cluster.heal()
    cluster.tick(30)
    log = follower.core.log
    held = log.size_between(follower.applied_index, log.last)
    limit = raft_limits.MAX_UNAPPLIED_BYTES
    assert limit < held <= limit + raft_limits.MAX_INFLIGHT_BYTES + 2 * len(large)
    cluster._do = do
    follower.core.redeliver()
    cluster.settle()
    assert follower.applied_index == cluster.leader.applied_index

"""The metrics of a member: causes of delays, counters, warnings, and exposed names."""

import asyncio
import gc
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

import pytest

from kvraft.core.raft.entry import Entry, SnapshotMeta
from kvraft.core.raft.message import Append, InstallSnapshot
from kvraft.core.raft.ready import Persist
from kvraft.errors import DiskFull
from kvraft.lib.clock import ManualClock
from kvraft.server.api.request_metrics import GET, PUT, HttpMetrics
from kvraft.server.monitoring.metric_families import message_name
from kvraft.server.monitoring.metrics import DELAYS_KEPT, DelayCause, Delays, Metrics, Probe
from kvraft.server.runtime.frames import FRAME_NUMBERS
from tests.server.inprocess import Running, running, scrape, shown, value
from tests.support.loops import until


@pytest.fixture
def delays() -> Delays:
    return Delays()


def main_cause(
    delays: Delays, began_s: float, ended_s: float, *, local: bool
) -> tuple[DelayCause, float] | None:
    """Call `Delays.main_cause`, and round the duration."""
    found = delays.main_cause(began_s, ended_s, local)
    return None if found is None else (found[0], round(found[1], 9))


def test_main_cause_is_the_one_with_the_longest_total_delay(delays: Delays) -> None:
    delays.record(DelayCause.DISK, 10.0, 10.4)
    delays.record(DelayCause.LOOP, 10.4, 10.5)
    delays.record(DelayCause.DISK, 10.5, 10.9)
    assert main_cause(delays, 10.0, 11.0, local=False) == (DelayCause.DISK, 0.8)


def test_only_delays_during_the_request_count(delays: Delays) -> None:
    delays.record(DelayCause.DISK, 0.0, 10.3)
    delays.record(DelayCause.LEADER, 10.4, 99.0)
    assert main_cause(delays, 10.0, 11.0, local=False) == (DelayCause.LEADER, 0.6)


def test_short_delay_is_not_reported_as_the_cause(delays: Delays) -> None:
    delays.record(DelayCause.DISK, 10.0, 10.1)
    assert delays.main_cause(10.0, 11.0, local=False) is None
    assert delays.main_cause(20.0, 21.0, local=False) is None


def test_other_members_do_not_delay_a_local_read(delays: Delays) -> None:
    delays.record(DelayCause.LEADER, 10.0, 11.0)
    delays.record(DelayCause.LOOP, 10.0, 10.6)
    assert main_cause(delays, 10.0, 11.0, local=True) == (DelayCause.LOOP, 0.6)


def test_ongoing_delay_counts_as_a_cause(delays: Delays) -> None:
    delays.set(DelayCause.LEADER, True, 10.0)
    delays.set(DelayCause.LEADER, True, 10.5)
    assert main_cause(delays, 9.0, 11.0, local=False) == (DelayCause.LEADER, 1.0)
    delays.set(DelayCause.LEADER, False, 10.8)
    delays.set(DelayCause.LEADER, False, 99.0)
    assert main_cause(delays, 9.0, 11.0, local=False) == (DelayCause.LEADER, 0.8)


def test_short_and_old_delays_are_discarded(delays: Delays) -> None:
    delays.record(DelayCause.DISK, 1.0, 2.0)
    for _ in range(10 * DELAYS_KEPT):
        delays.record(DelayCause.LOOP, 3.0, 3.01)
    assert delays.main_cause(1.0, 2.0, local=False) is not None
    for _ in range(DELAYS_KEPT):
        delays.record(DelayCause.LOOP, 3.0, 4.0)
    assert delays.main_cause(1.0, 2.0, local=False) is None


MS = 10**6
EMPTY_PERSIST: Final = Persist(None, [], None, [], True)
DOCUMENT: Final = Path(__file__).parents[3] / "docs" / "operations" / "monitoring.md"
SERVER_BOUNDS: Final = [0.001 * 2**power for power in range(14)]
HTTP_BOUNDS: Final = [0.0005 * 2**power for power in range(13)]
SENT: Final = ("msgType", "remoteID", "sendingType")

ETCD: Final[dict[str, tuple[str, tuple[str, ...], list[float]]]] = {
    "etcd_server_proposal_durations_seconds": ("histogram", (), SERVER_BOUNDS),
    "etcd_server_pending_proposal_total": ("gauge", (), []),
    "etcd_server_proposal_failed_total": ("counter", (), []),
    "etcd_server_file_descriptors_used_total": ("gauge", (), []),
    "etcd_wal_fsync_durations_seconds": ("histogram", (), SERVER_BOUNDS),
    "etcd_wal_last_index_saved": ("gauge", (), []),
    "etcd_snapshot_save_total_durations_seconds": ("histogram", (), SERVER_BOUNDS),
    "etcd_snapshot_save_marshalling_durations_seconds": ("histogram", (), SERVER_BOUNDS),
    "etcd_http_received_total": ("counter", ("method",), []),
    "etcd_http_failed_total": ("counter", ("code", "method"), []),
    "etcd_http_successful_duration_second": ("histogram", ("method",), HTTP_BOUNDS),
    "etcd_rafthttp_message_sent_latency_seconds": ("histogram", SENT, HTTP_BOUNDS),
    "etcd_rafthttp_message_sent_failed_total": ("counter", SENT, []),
    "etcd_store_reads_total": ("counter", ("action",), []),
    "etcd_store_writes_total": ("counter", ("action",), []),
    "etcd_store_expires_total": ("counter", (), []),
    "etcd_store_watch_requests_total": ("counter", (), []),
    "etcd_store_watchers": ("gauge", (), []),
}
"""What dashboards of etcd 2.3 rely on: type, labels and buckets of each name."""
ETCD_3: Final[dict[str, tuple[str, tuple[str, ...], list[float]]]] = {
    "etcd_server_has_leader": ("gauge", (), []),
    "etcd_server_is_leader": ("gauge", (), []),
    "etcd_server_leader_changes_seen_total": ("counter", (), []),
    "etcd_server_proposals_committed_total": ("gauge", (), []),
    "etcd_server_proposals_applied_total": ("gauge", (), []),
    "etcd_server_proposals_pending": ("gauge", (), []),
    "etcd_server_proposals_failed_total": ("counter", (), []),
    "etcd_disk_wal_fsync_duration_seconds": ("histogram", (), SERVER_BOUNDS),
    "etcd_debugging_snap_save_total_duration_seconds": ("histogram", (), SERVER_BOUNDS),
    "etcd_network_peer_sent_bytes_total": ("counter", ("To",), []),
    "etcd_network_peer_received_bytes_total": ("counter", ("From",), []),
    "etcd_network_peer_sent_failures_total": ("counter", ("To",), []),
    "etcd_network_peer_round_trip_time_seconds": (
        "histogram",
        ("To",),
        [0.0001 * 2**power for power in range(16)],
    ),
}
"""The same for etcd 3, without the metrics of the v3 API."""


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def metrics(clock: ManualClock) -> Metrics:
    return Metrics(clock, tick_ms=100)


# --- counters and warnings --------------------------------------------------------------


def test_slow_sync_is_recorded_and_logged_at_most_once_per_second(
    metrics: Metrics, clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    for count, last, took_s in ((3, 9, 1.5), (1, 10, 1.25)):
        entries = [Entry(1, index, 0, b"") for index in range(last + 1 - count, last + 1)]
        metrics.saving(EMPTY_PERSIST._replace(entries=entries))
        clock.advance(1500 * MS if last == 9 else 0)
        metrics.saved(EMPTY_PERSIST._replace(entries=entries), took_s)
    assert (metrics.wal_syncs.count, metrics.batch_entries.total) == (2, 4)
    assert metrics.wal_last_index == 10
    assert main_cause(metrics.delays, 0.0, 1.5, local=False) == (DelayCause.DISK, 1.5)
    (record,) = caplog.records
    assert record.name == "kvraft.wal"
    assert record.getMessage() == "sync duration of 1.500s, expected less than 1s"


def test_sync_that_hangs_is_reported_before_it_returns(
    metrics: Metrics, clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    metrics.saving(EMPTY_PERSIST)
    for _ in range(30):
        clock.advance(500 * MS)
        metrics.record_disk_state(0)
    assert metrics.pending_sync_s() == 15
    ages = [record.getMessage().partition(":")[0] for record in caplog.records]
    assert ages == ["sync pending for 1.0s", "sync pending for 11.0s"]
    metrics.saved(EMPTY_PERSIST, 15)
    assert metrics.pending_sync_s() == 0


def test_write_that_waits_for_space_is_no_pending_sync(
    metrics: Metrics, clock: ManualClock
) -> None:
    metrics.saving(EMPTY_PERSIST)
    metrics.delays.set(DelayCause.DISK_FULL, True, metrics.now_s())
    clock.advance(5000 * MS)
    assert metrics.pending_sync_s() == 0


def test_pending_sync_counts_as_a_disk_delay(metrics: Metrics, clock: ManualClock) -> None:
    metrics.saving(EMPTY_PERSIST)
    clock.advance(7000 * MS)
    assert main_cause(metrics.delays, 0.0, 7.0, local=False) == (DelayCause.DISK, 7)


def test_late_heartbeats_log_a_warning(
    metrics: Metrics, clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    clock.advance(2000 * MS)
    metrics.record_tick(0.09, heartbeats=True)
    metrics.record_tick(0.5, heartbeats=False)
    assert not caplog.records
    metrics.record_tick(0.223, heartbeats=True)
    metrics.record_tick(0.3, heartbeats=True)
    assert [record.getMessage() for record in caplog.records] == [
        "failed to send out heartbeat on time (deadline exceeded for 123ms)",
        "server is likely overloaded",
    ]
    clock.advance(1000 * MS)
    metrics.record_tick(0.3, heartbeats=True)
    assert len(caplog.records) == 4
    assert metrics.loop_lag.count == 5
    assert metrics.loop_lag_max_s == 0.5
    assert metrics.delays.main_cause(1.5, 2.0, local=True) is not None


def test_leader_changes_count_only_a_different_leader(metrics: Metrics, clock: ManualClock) -> None:
    for leader in (0, 5, 5, 0, 5, 6):
        metrics.record_leader(leader)
        clock.advance(1000 * MS)
    assert metrics.leader_changes == 2
    assert main_cause(metrics.delays, 3.0, 4.0, local=False) == (DelayCause.LEADER, 1.0)


def test_startup_full_disk_and_apply_backlog_are_delay_causes(
    metrics: Metrics, clock: ManualClock
) -> None:
    for moment, (set_active, cause) in enumerate(
        (
            (metrics.record_starting, DelayCause.START),
            (lambda full: metrics.disk_full(DiskFull("") if full else None), DelayCause.DISK_FULL),
            (metrics.record_apply_backlog, DelayCause.APPLY),
        )
    ):
        set_active(True)
        clock.advance(1000 * MS)
        set_active(False)
        assert main_cause(metrics.delays, moment, moment + 1.0, local=False) == (cause, 1)


# --- exposition -------------------------------------------------------------------------


def used_metrics() -> HttpMetrics:
    """HTTP metrics in which every series has a value."""
    metrics = HttpMetrics()
    for kind in (GET, PUT):
        metrics.received[kind] += 2
        metrics.durations[kind].observe(0.001)
        metrics.fail(kind, 404)
    metrics.recursive_reads = 1
    return metrics


@pytest.mark.ci
@pytest.mark.asyncio
async def test_metric_names_match_etcd_and_the_manual(tmp_path: Path) -> None:
    async with running(3, tmp_path) as cluster:
        leader = await cluster.leader()
        await leader.put("a")
        await cluster.settled()
        other = cluster.others(leader)[0]
        await other.stop()
        await until(lambda: len(leader.member._hub.connected()) == 1)
        await leader.put("b")
        leader.member.metrics.probes[other.member.member_id] = Probe(0.001, 0.5)
        await until(lambda: leader.member.metrics.disk_space)
        text = await scrape(leader, used_metrics())
        await other.start()
        # A listener that is closed while it accepts a connection leaves a socket behind (asyncio).
        await until(lambda: all(len(m.member._hub.connected()) == 2 for m in cluster.members))
    lost = f'{{To="{other.member.member_id:x}"}}'
    assert value(text, f"etcd_network_peer_sent_bytes_total{lost}") > 0
    assert value(text, "etcd_server_is_leader") == 1
    names = shown(text)
    for name, expected in (ETCD | ETCD_3).items():
        kind, labels, bounds = names.pop(name)
        assert (kind, labels) == expected[:2], name
        assert bounds == pytest.approx(expected[2]), name
    foreign = [name for name in names if not name.startswith(("kvraft_", "process_", "python_"))]
    assert foreign == []
    own = {name for name in names if name.startswith("kvraft_")}
    described = set(re.findall(r"^\| `(kvraft_\w+)", DOCUMENT.read_text("utf-8"), re.MULTILINE))
    assert own | {"kvraft_leases", "kvraft_nospace_alarm"} == described  # those need v3
    assert all(f"`{name}`" in DOCUMENT.read_text("utf-8") for name in ETCD)


@pytest.mark.ci
@pytest.mark.asyncio
async def test_snapshots_in_flight_are_shown_by_peer(tmp_path: Path) -> None:
    async with running(2, tmp_path, enable_v3=True) as cluster:
        leader = await cluster.leader()
        await cluster.settled()
        (follower,) = cluster.others(leader)
        http = leader.running.client_port.metrics
        sending = (
            f'etcd_network_snapshot_send_inflights_total{{To="{follower.member.member_id:x}"}}'
        )
        assert value(await scrape(leader, http), sending) == 0

        async def stalled() -> AsyncIterator[InstallSnapshot]:
            yield InstallSnapshot(follower.member.member_id, sender, 1, meta)
            await asyncio.Event().wait()

        sender, meta = leader.member.member_id, SnapshotMeta(9, 1, leader.replica.core.membership)
        receiving = f'etcd_network_snapshot_receive_inflights_total{{From="{sender:x}"}}'
        transfer = asyncio.create_task(follower.member.receive_snapshot_parts(stalled()))
        await asyncio.sleep(0)
        assert value(await scrape(follower, http), receiving) == 1
        transfer.cancel()
        await asyncio.wait([transfer])
        assert value(await scrape(follower, http), receiving) == 0


@pytest.mark.asyncio
async def test_metric_values_match_the_member_state(tmp_path: Path) -> None:
    async with running(1, tmp_path) as cluster:
        leader = await cluster.leader()
        for number in range(5):
            await leader.put(f"k{number}")
        replica = leader.replica
        # A new cluster writes its version and the member's addresses by itself.
        await until(lambda: leader.member.cluster_version is not None)
        await until(lambda: all(info.client_urls for info in replica.members.values()))
        await cluster.settled()
        text = await scrape(leader)
        assert value(text, "etcd_wal_last_index_saved") == replica.core.log.last
        assert value(text, "etcd_server_pending_proposal_total") == 0
        assert value(text, "etcd_server_proposal_durations_seconds_count") >= 5
        assert value(text, "etcd_wal_fsync_durations_seconds_count") >= 5
        assert value(text, 'etcd_store_writes_total{action="set"}') >= 5
        assert value(text, "kvraft_commit_index") == replica.core.commit
        assert value(text, "kvraft_applied_index") == replica.applied_index
        assert value(text, "kvraft_is_leader") == value(text, "kvraft_has_leader") == 1
        assert value(text, "kvraft_voters") == 1
        assert value(text, "kvraft_leader_changes_total") == 1
        assert value(text, "kvraft_db_keys") == 5
        info = r'^kvraft_info\{build="(plain|compiled)",version="[^"]+"\} 1$'
        assert re.search(info, text, re.MULTILINE)
        assert "etcd_http_received_total" not in text, "shown once it has been used"
        # Whole numbers are written as etcd writes them.
        assert not re.search(r"\.0$", text, re.MULTILINE)


@pytest.mark.asyncio
async def test_disk_space_is_exported_for_the_log_and_the_snapshots(member: Running) -> None:
    await until(lambda: member.member.metrics.disk_space)
    text = await scrape(member)
    for label in ('{directory="wal"}', '{directory="snap"}'):
        free = value(text, f"kvraft_disk_free_bytes{label}")
        assert 0 < free < value(text, f"kvraft_disk_size_bytes{label}")


@pytest.mark.ci
@pytest.mark.asyncio
async def test_round_trip_does_not_freeze_when_heartbeats_end(tmp_path: Path) -> None:
    async def shows_probe(member: Running, peer: Running) -> bool:
        member.member.metrics.probes[peer.member.member_id] = Probe(123.0, 0.0)
        name = f'kvraft_peer_round_trip_seconds{{remoteID="{peer.member.member_id:x}"}}'
        return value(await scrape(member), name) == 123

    async with running(3, tmp_path) as cluster:
        leader = await cluster.leader()
        lost, successor = peers = cluster.others(leader)
        stats = leader.member._stats
        await until(lambda: all(stats.round_trip_s(peer.member.member_id) for peer in peers))
        await lost.stop()
        await until(lambda: len(leader.member._hub.connected()) == 1)
        assert await shows_probe(leader, lost)
        assert not await shows_probe(leader, successor)
        await lost.start()
        await until(lambda: all(len(m.member._hub.connected()) == 2 for m in cluster.members))
        await leader.member.transfer_leadership()
        await until(lambda: not leader.leads)
        assert await shows_probe(leader, successor)


@pytest.mark.asyncio
async def test_last_saved_index_is_set_after_a_restart(member: Running) -> None:
    await member.put("a")
    await member.stop()
    await member.start()
    assert member.member.metrics.wal_last_index == member.replica.core.log.last > 0


@pytest.mark.asyncio
@pytest.mark.ci
async def test_members_in_one_process_have_separate_metrics(tmp_path: Path) -> None:
    async with running(3, tmp_path) as cluster:
        leader = await cluster.leader()
        await leader.put("a")
        await cluster.settled()
        texts = [await scrape(member) for member in cluster.members]
    assert sum(value(text, "kvraft_is_leader") for text in texts) == 1
    ids = {f"{member.member.member_id:x}" for member in cluster.members}
    for text in texts:
        peers = set(re.findall(r'kvraft_peer_connected\{remoteID="(\w+)"\}', text))
        assert len(peers) == 2
        assert peers < ids


@pytest.mark.asyncio
async def test_raft_status_reports_role_and_progress(tmp_path: Path) -> None:
    async with running(3, tmp_path) as cluster:
        leader = await cluster.leader()
        await leader.put("a")
        await cluster.settled()
        own_id = f"{leader.member.member_id:x}"
        for member in cluster.members:
            status = member.member.diagnostics.variables()["raft.status"]
            assert isinstance(status, dict)
            assert list(status) == ["id", "term", "vote", "commit", "lead", "raftState", "progress"]
            assert status["id"] == f"{member.member.member_id:x}"
            assert status["lead"] == own_id
            if member is not leader:
                assert (status["raftState"], status["progress"]) == ("StateFollower", {})
                continue
            assert status["raftState"] == "StateLeader"
            assert len(status["progress"]) == 3
            last = leader.replica.core.log.last
            assert status["progress"][own_id] == {
                "match": last,
                "next": last + 1,
                "state": "ProgressStateProbe",
            }


@pytest.mark.asyncio
async def test_debug_variables_do_not_scan_the_heap(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With 1,000,000 keys, that would block the event loop for 250 ms."""

    def visits_everything(*_: object) -> None:
        raise AssertionError

    async with running(1, tmp_path) as cluster:
        for name in ("get_freeze_count", "get_objects", "collect"):
            monkeypatch.setattr(gc, name, visits_everything)
        memory = cluster.members[0].member.diagnostics.variables()["memstats"]
        monkeypatch.undo()
    assert isinstance(memory, dict)
    assert set(memory) == {"Sys", "NumGC"}


def test_every_frame_kind_has_a_unique_message_name() -> None:
    names = [message_name(kind) for kind in FRAME_NUMBERS]
    assert len(set(names)) == len(names)
    assert message_name(Append) == "MsgApp"
    assert message_name(InstallSnapshot) == "MsgSnap"

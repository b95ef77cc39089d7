"""The metrics of a member as Prometheus metric families.

The names of etcd 2.3 come first, so that its dashboards and alerts keep working (etcd-2.3.8.md,
section 18); ours begin with `kvraft_` and are described in docs/operations/monitoring.md. The names
of etcd 3 are those that its dashboard and alerts need, as far as we measure the same thing. As with
the original, most families with labels appear only once they have been used.

`collect_families` takes a consistent snapshot of the counters, in about a millisecond.
`format_families` turns it into bytes, which takes longer, and may run in a thread. Nothing here is
shared between the members of one process.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any, Final

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client.exposition import generate_latest
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.utils import floatToGoString

from kvraft import __version__
from kvraft.core.ids import format_id
from kvraft.core.raft import message
from kvraft.core.raft.progress import ProgressState
from kvraft.core.replica.changes import ChangeReply, ChangeRequest
from kvraft.core.replica.digests import CheckReport, CheckVerdict
from kvraft.core.replica.forwarder import Forward, ForwardReply
from kvraft.core.replica.quota import keys_limit_bytes
from kvraft.core.replica.renewals import LeaseReply, LeaseRequest
from kvraft.lib.versions import BUILD, major_minor
from kvraft.server.api.request_metrics import METHOD_LABELS, HttpMetrics
from kvraft.server.monitoring.certificate_expiry import certificate_metrics
from kvraft.server.monitoring.process_metrics import connection_metrics, memory_metrics
from kvraft.server.monitoring.status import status_of
lazy from kvraft.core.histogram import Histogram
lazy from kvraft.core.mvcc.store import MvccStore
lazy from kvraft.core.replica.retention import LogRetention
lazy from kvraft.core.store.stats import Stats
lazy from kvraft.server.api.v3_metrics import V3Metrics
lazy from kvraft.server.bootstrap.certificates import Certificates
lazy from kvraft.server.monitoring.diagnostics import MemberParts
lazy from kvraft.server.monitoring.metrics import Metrics

type _Labels = tuple[str, ...]
_SENT_LABELS: Final = ("sendingType", "remoteID", "msgType")

MESSAGE_NAMES: Final[dict[type[Any], str]] = {
    message.PreVote: "MsgPreVote",
    message.PreVoteReply: "MsgPreVoteResp",
    message.Vote: "MsgVote",
    message.VoteReply: "MsgVoteResp",
    message.Append: "MsgApp",
    message.AppendReply: "MsgAppResp",
    message.Heartbeat: "MsgHeartbeat",
    message.HeartbeatReply: "MsgHeartbeatResp",
    message.InstallSnapshot: "MsgSnap",
    message.SnapshotReport: "MsgSnapStatus",
    message.ReadRequest: "MsgReadIndex",
    message.ReadReply: "MsgReadIndexResp",
    message.TimeoutNow: "MsgTimeoutNow",
    Forward: "MsgProp",
    ForwardReply: "MsgPropResp",
    ChangeRequest: "MsgConfChange",
    ChangeReply: "MsgConfChangeResp",
    CheckReport: "MsgCheck",
    CheckVerdict: "MsgCheckResp",
    LeaseRequest: "MsgLease",
    LeaseReply: "MsgLeaseResp",
}
"""etcd's names of the messages; those of its later versions where 2.3 has none."""

_WRITE_ACTIONS: Final = (
    ("set", "sets"),
    ("create", "create"),
    ("update", "update"),
    ("compareAndSwap", "compare_and_swap"),
    ("delete", "delete"),
    ("compareAndDelete", "compare_and_delete"),
)

# By family name, which omits a counter's `_total`: the same family's name in etcd 3.
_ETCD_3_NAMES: Final = {
    "kvraft_has_leader": "etcd_server_has_leader",
    "kvraft_is_leader": "etcd_server_is_leader",
    "kvraft_leader_changes": "etcd_server_leader_changes_seen",
    "kvraft_commit_index": "etcd_server_proposals_committed_total",
    "kvraft_applied_index": "etcd_server_proposals_applied_total",
    "etcd_server_pending_proposal_total": "etcd_server_proposals_pending",
    "etcd_server_proposal_failed": "etcd_server_proposals_failed",
    "etcd_wal_fsync_durations_seconds": "etcd_disk_wal_fsync_duration_seconds",
    "etcd_snapshot_save_total_durations_seconds": "etcd_debugging_snap_save_total_duration_seconds",
    "kvraft_peer_sent_bytes": "etcd_network_peer_sent_bytes",
    "kvraft_peer_received_bytes": "etcd_network_peer_received_bytes",
}
_GRPC_LABELS: Final = ("grpc_type", "grpc_service", "grpc_method")
_STREAM_TYPES: Final = {
    "etcdserverpb.Watch/Watch": "bidi_stream",
    "etcdserverpb.Lease/LeaseKeepAlive": "bidi_stream",
    "etcdserverpb.Maintenance/Snapshot": "server_stream",
    "v3electionpb.Election/Observe": "server_stream",
}
# These wait for other clients, so their duration would fire etcd's alert on slow unary calls.
_UNTIMED_METHODS: Final = ("v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign")
_GRPC_CODES: Final = """
    OK Canceled Unknown InvalidArgument DeadlineExceeded NotFound AlreadyExists PermissionDenied
    ResourceExhausted FailedPrecondition Aborted OutOfRange Unimplemented Internal Unavailable
    DataLoss Unauthenticated
""".split()


@cache
def process_collectors() -> CollectorRegistry:
    """Return the collectors of this process's memory, CPU time, descriptors and GC."""
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    PlatformCollector(registry=registry)
    GCCollector(registry=registry)
    return registry


def format_families(families: Iterable[Metric]) -> bytes:
    """Format the body of `/metrics`; takes some milliseconds and reads system files."""
    about = {"version": __version__, "build": BUILD}
    own = InfoMetricFamily("kvraft", "Version and build type of this server.", about)
    families = [*families, own, *memory_metrics(), *process_collectors().collect()]
    written = generate_latest(_Families(families))
    # The library appends `_total` to every counter; these two of etcd have no suffix.
    for name in (b"etcd_server_health_success", b"etcd_server_health_failures"):
        written = written.replace(name + b"_total", name)
    # The library writes every number as a float; etcd's are whole where they can be.
    return _ZERO_FRACTION.sub(b"\n", written)


_ZERO_FRACTION: Final = re.compile(rb"(?<=\d)\.0\n")


class _Families(CollectorRegistry):
    """Families that have been collected already."""

    def __init__(self, families: Sequence[Metric]) -> None:
        super().__init__()
        self._families = families

    def collect(self) -> Iterator[Metric]:
        return iter(self._families)


def collect_families(
    parts: MemberParts, http: HttpMetrics, certificates: Certificates | None
) -> list[Metric]:
    """Collect a consistent snapshot of a member's metrics; `http` are its client port's."""
    families = [
        *_server_metrics(parts),
        *_http_metrics(http),
        *_sent_message_metrics(parts),
        *_store_metrics(parts.replica.store.stats, http, parts),
        *_consensus_metrics(parts),
        *_disk_metrics(parts.metrics),
        *_peer_metrics(parts),
        *_process_metrics(parts, http),
        *certificate_metrics(certificates),
    ]
    families += [_renamed(family) for family in families if family.name in _ETCD_3_NAMES]
    families += _peer_network_metrics(parts)
    if http.v3 is not None:
        families += [*_member_metrics(parts, http, http.v3.version), *grpc_metrics(http.v3)]
        families += _snapshot_transfer_metrics(parts)
        if parts.replica.store.v3 is not None:
            quota_bytes = parts.replica.v3_quota_bytes(http.v3.quota_bytes)
            families += _mvcc_metrics(parts.replica.store.v3, quota_bytes)
    return families


# --- helpers ------------------------------------------------------------------------------


def _gauge(name: str, help_text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, help_text, value=value)


def _counter(name: str, help_text: str, value: float) -> Metric:
    return CounterMetricFamily(name, help_text, value=value)


def _histogram(name: str, help_text: str, histogram: Histogram) -> Metric:
    buckets, total = _buckets(histogram)
    return HistogramMetricFamily(name, help_text, buckets=buckets, sum_value=total)


def _buckets(histogram: Histogram) -> tuple[list[tuple[str, float]], float]:
    """Return the cumulative counts by upper bound, and the sum, as Prometheus expects them."""
    count = 0
    buckets: list[tuple[str, float]] = []
    for bound, observed in zip((*histogram.bounds, float("inf")), histogram.counts, strict=True):
        count += observed
        upper: str = floatToGoString(bound)  # type: ignore[no-untyped-call]
        buckets.append((upper.removesuffix(".0"), count))
    return buckets, histogram.total


# --- the names of etcd 2.3 ----------------------------------------------------------------


def _server_metrics(parts: MemberParts) -> Iterator[Metric]:
    metrics, proposals = parts.metrics, parts.replica.proposals
    yield _histogram(
        "etcd_server_proposal_durations_seconds",
        "Seconds from the proposal of a write to its application on this member.",
        proposals.durations,
    )
    yield _gauge(
        "etcd_server_pending_proposal_total",
        "Writes from this member's clients that are waiting for a response.",
        len(proposals),
    )
    yield _counter(
        "etcd_server_proposal_failed_total",
        "Writes that timed out or were rejected because the cluster was unavailable.",
        proposals.failed,
    )
    yield _gauge(
        "etcd_server_file_descriptors_used_total",
        "Open file descriptors.",
        metrics.descriptors,
    )
    yield _histogram(
        "etcd_wal_fsync_durations_seconds",
        "Duration of WAL syncs in seconds.",
        metrics.wal_syncs,
    )
    yield _gauge(
        "etcd_wal_last_index_saved",
        "Index of the last entry saved to the WAL.",
        metrics.wal_last_index,
    )
    yield _histogram(
        "etcd_snapshot_save_total_durations_seconds",
        "Seconds from the start of a snapshot until it is durable.",
        metrics.snapshot_saves,
    )
    yield _histogram(
        "etcd_snapshot_save_marshalling_durations_seconds",
        "Seconds spent encoding a snapshot.",
        metrics.snapshot_encoding,
    )


def _http_metrics(http: HttpMetrics) -> Iterator[Metric]:
    received = CounterMetricFamily(
        "etcd_http_received_total",
        "Valid, authorized key requests by method, excluding watches.",
        labels=("method",),
    )
    durations = HistogramMetricFamily(
        "etcd_http_successful_duration_second",
        "Duration of successful key requests in seconds by method, excluding watches.",
        labels=("method",),
    )
    for kind, method in enumerate(METHOD_LABELS):
        if http.received[kind]:
            received.add_metric((method,), http.received[kind])
        if http.durations[kind].count:
            durations.add_metric((method,), *_buckets(http.durations[kind]))
    failed = CounterMetricFamily(
        "etcd_http_failed_total",
        "Failed key requests by method and HTTP status.",
        labels=("method", "code"),
    )
    for (kind, status), count in sorted(http.failed.items()):
        failed.add_metric((METHOD_LABELS[kind], str(status)), count)
    yield from _with_samples(received, durations, failed)


def _sent_message_metrics(parts: MemberParts) -> Iterator[Metric]:
    latency = HistogramMetricFamily(
        "etcd_rafthttp_message_sent_latency_seconds",
        "Seconds spent sending a message to a peer.",
        labels=_SENT_LABELS,
    )
    failed = CounterMetricFamily(
        "etcd_rafthttp_message_sent_failed_total",
        "Messages that could not be sent to a peer.",
        labels=_SENT_LABELS,
    )
    for member_id in _other_members(parts):
        for kind, sent in parts.peers.traffic(member_id).items():
            labels = (_sending_type(kind), format_id(member_id), message_name(kind))
            if sent.latency.count:
                latency.add_metric(labels, *_buckets(sent.latency))
            if sent.failed:
                failed.add_metric(labels, sent.failed)
    yield from _with_samples(latency, failed)


def message_name(kind: type[Any]) -> str:
    """Return the `msgType` label of a frame type."""
    return MESSAGE_NAMES.get(kind) or f"Msg{kind.__name__}"


def _sending_type(kind: type[Any]) -> str:
    if kind is message.InstallSnapshot:
        return "sendMsgSnap"
    return "msgappv2" if kind is message.Append else "message"


def _store_metrics(stats: Stats, http: HttpMetrics, parts: MemberParts) -> Iterator[Metric]:
    store = parts.replica.store
    reads = CounterMetricFamily(
        "etcd_store_reads_total",
        "Reads served by this member's store by action, including failed reads.",
        labels=("action",),
    )
    plain = stats.gets_success + stats.gets_fail - http.recursive_reads
    for action, count in (("get", max(0, plain)), ("getRecursive", http.recursive_reads)):
        if count:
            reads.add_metric((action,), count)
    writes = CounterMetricFamily(
        "etcd_store_writes_total",
        "Writes applied to this member's store by action, including failed writes.",
        labels=("action",),
    )
    for action, name in _WRITE_ACTIONS:
        count = getattr(stats, f"{name}_success") + getattr(stats, f"{name}_fail")
        if count:
            writes.add_metric((action,), count)
    yield from _with_samples(reads, writes)
    yield _counter("etcd_store_expires_total", "Keys that have expired.", stats.expire_count)
    yield _counter(
        "etcd_store_watch_requests_total",
        "Watch requests received.",
        http.watch_requests,
    )
    yield _gauge("etcd_store_watchers", "Open watches.", store.hub.count)


def _with_samples(*metrics: Metric) -> Iterator[Metric]:
    return (metric for metric in metrics if metric.samples)


# --- the names of etcd 3 ------------------------------------------------------------------


def _renamed(family: Metric) -> Metric:
    name = _ETCD_3_NAMES[family.name]
    peer_label = "From" if "received" in name else "To"
    renamed = Metric(name, family.documentation, family.type)
    for sample in family.samples:
        labels = {peer_label if key == "remoteID" else key: v for key, v in sample.labels.items()}
        renamed.add_sample(name + sample.name.removeprefix(family.name), labels, sample.value)
    return renamed


def _peer_network_metrics(parts: MemberParts) -> Iterator[Metric]:
    failures = CounterMetricFamily(
        "etcd_network_peer_sent_failures_total",
        "Messages that could not be sent to the peer.",
        labels=("To",),
    )
    round_trips = HistogramMetricFamily(
        "etcd_network_peer_round_trip_time_seconds",
        "Round-trip time of the heartbeats that this member sent as the leader.",
        labels=("To",),
    )
    for member_id in _other_members(parts):
        label = (format_id(member_id),)
        failed = sum(sent.failed for sent in parts.peers.traffic(member_id).values())
        failures.add_metric(label, failed)
        round_trips.add_metric(label, *_buckets(parts.peers.round_trips(member_id)))
    yield from _with_samples(failures, round_trips)


def _snapshot_transfer_metrics(parts: MemberParts) -> Iterator[Metric]:
    sending = GaugeMetricFamily(
        "etcd_network_snapshot_send_inflights_total",
        "1 while this member, as the leader, transfers a snapshot to the peer.",
        labels=("To",),
    )
    receiving = GaugeMetricFamily(
        "etcd_network_snapshot_receive_inflights_total",
        "1 while a snapshot arrives from the peer.",
        labels=("From",),
    )
    followers = parts.replica.core.progress if status_of(parts.replica).is_leader else {}
    lagging = {peer for peer, each in followers.items() if each.state is ProgressState.SNAPSHOT}
    for member_id in _other_members(parts):
        label = (format_id(member_id),)
        sending.add_metric(label, member_id in lagging)
        receiving.add_metric(label, member_id == parts.transfers.sender_id)
    yield from _with_samples(sending, receiving)


def _member_metrics(parts: MemberParts, http: HttpMetrics, version: str) -> Iterator[Metric]:
    for name, label, text in (
        ("etcd_server_version", "server_version", version),
        ("etcd_cluster_version", "cluster_version", major_minor(version)),
        ("etcd_server_id", "server_id", format_id(parts.member_id)),
    ):
        family = GaugeMetricFamily(name, f"1, labeled with {label}.", labels=(label,))
        family.add_metric((text,), 1)
        yield family
    is_learner = parts.member_id not in status_of(parts.replica).voters
    yield _gauge("etcd_server_is_learner", "1 while this member does not vote.", is_learner)
    yield _counter("etcd_server_health_success", "Passed checks of /health.", http.health[True])
    yield _counter("etcd_server_health_failures", "Failed checks of /health.", http.health[False])


def _client_requests(v3: V3Metrics) -> Metric:
    counts: Counter[tuple[str, str]] = Counter()
    for name, calls in v3.methods.items():
        kind = "stream" if name in _STREAM_TYPES else "unary"
        counts[kind, "unknown"] += calls.started - sum(calls.client_versions.values())
        for version, count in calls.client_versions.items():
            counts[kind, version.decode()] += count
    family = CounterMetricFamily(
        "etcd_server_client_requests_total",
        "Calls by the API version that their client names.",
        labels=("type", "client_api_version"),
    )
    for labels, count in counts.items():
        if count:
            family.add_metric(labels, count)
    return family


def grpc_metrics(v3: V3Metrics) -> Iterator[Metric]:
    """Yield the metrics of the v3 calls that a member or an observer serves."""
    started = CounterMetricFamily(
        "grpc_server_started_total", "Calls started.", labels=_GRPC_LABELS
    )
    handled = CounterMetricFamily(
        "grpc_server_handled_total", "Calls ended, by status.", labels=(*_GRPC_LABELS, "grpc_code")
    )
    durations = HistogramMetricFamily(
        "grpc_server_handling_seconds", "Duration of calls in seconds.", labels=_GRPC_LABELS
    )
    for name, calls in v3.methods.items():
        labels = (_STREAM_TYPES.get(name, "unary"), *name.split("/"))
        started.add_metric(labels, calls.started)
        for code, count in zip(_GRPC_CODES, calls.handled, strict=True):
            # "OK" is exported even at 0. Dashboards compute open streams as started minus handled,
            # which has no result while the second series is missing.
            if count or code == "OK":
                handled.add_metric((*labels, code), count)
        if calls.started and name not in _UNTIMED_METHODS:
            durations.add_metric(labels, *_buckets(calls.durations))
    yield from _with_samples(started, handled, durations, _client_requests(v3))
    yield _counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes of v3 request messages, including the gateway's JSON.",
        sum(calls.received_bytes for calls in v3.methods.values()),
    )
    yield _counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes of v3 response messages, including the gateway's JSON.",
        sum(calls.sent_bytes for calls in v3.methods.values()),
    )
    streams, watchers = v3.watch_counts()
    yield _gauge("etcd_debugging_mvcc_watch_stream_total", "Open v3 watch streams.", streams)
    yield _gauge("etcd_debugging_mvcc_watcher_total", "Open v3 watchers.", watchers)


def _mvcc_metrics(store: MvccStore, quota_bytes: int) -> Iterator[Metric]:
    keys, leases, size = store.keyspace, store.leases, store.size_bytes
    for name, help_text, value in (
        ("etcd_server_quota_backend_bytes", "The limit for the size of v3 data.", quota_bytes),
        ("etcd_mvcc_db_total_size_in_bytes", "Size of v3 keys, history and leases.", size),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", "The same: there is no fragmentation.", size),
        ("etcd_debugging_mvcc_keys_total", "Existing v3 keys.", keys.index.live_count()),
        ("etcd_debugging_mvcc_current_revision", "Current revision.", keys.revision),
        ("etcd_debugging_mvcc_compact_revision", "Last compacted revision.", keys.compacted),
        ("kvraft_leases", "Existing v3 leases.", len(leases.by_id)),
        ("kvraft_nospace_alarm", "1 while the NOSPACE alarm is raised.", bool(store.alarms)),
    ):
        yield _gauge(name, help_text, value)
    for name, help_text, value in (
        ("etcd_mvcc_put_total", "Puts applied, also within transactions.", keys.puts),
        ("etcd_mvcc_delete_total", "Deletes applied, also within transactions.", keys.deletes),
        ("etcd_mvcc_range_total", "Ranges read, also within transactions.", keys.ranges),
        ("etcd_mvcc_txn_total", "Transactions executed.", keys.txns),
        ("etcd_debugging_lease_granted_total", "Leases granted.", leases.grants),
        ("etcd_debugging_lease_renewed_total", "Lease renewals.", leases.renewals),
        ("etcd_debugging_lease_revoked_total", "Leases revoked or expired.", leases.revocations),
    ):
        yield _counter(name, help_text, value)


# --- our own --------------------------------------------------------------------------------


def _consensus_metrics(parts: MemberParts) -> Iterator[Metric]:
    replica, metrics = parts.replica, parts.metrics
    status = status_of(replica)
    yield _gauge("kvraft_term", "Current Raft term.", status.term)
    yield _gauge(
        "kvraft_commit_index", "Index of the last entry known to be committed.", status.commit_index
    )
    yield _gauge(
        "kvraft_applied_index",
        "Index of the last entry applied to the store.",
        replica.applied_index,
    )
    lag = max(0, status.commit_index - replica.applied_index)
    yield _gauge("kvraft_apply_lag_entries", "Committed entries that are not applied yet.", lag)
    yield _gauge("kvraft_is_leader", "1 if this member is the leader.", float(status.is_leader))
    yield _gauge("kvraft_has_leader", "1 if this member has a leader.", float(status.leader != 0))
    yield _gauge("kvraft_observers", "Observers that follow this member.", metrics.observers)
    yield _gauge(
        "kvraft_voters",
        "Voting members. A learner becomes a voter once it has caught up.",
        len(status.voters),
    )
    yield _counter(
        "kvraft_leader_changes_total",
        "Leader changes seen by this member since it started.",
        metrics.leader_changes,
    )
    yield _histogram("kvraft_batch_entries", "Entries per WAL record.", metrics.batch_entries)
    yield _gauge(
        "kvraft_disk_full",
        "1 while writes are rejected because the disk is full.",
        replica.disk_full,
    )
    yield _gauge(
        "kvraft_wal_fsync_pending_seconds",
        "Age of the WAL sync that has not returned yet; 0 if there is none.",
        metrics.pending_sync_s(),
    )
    yield _counter(
        "kvraft_slow_disk_leader_transfers_total",
        "Leadership transfers that this member began because its disk was slow or hung.",
        metrics.disk_transfers,
    )
    yield _gauge(
        "kvraft_snapshot_index",
        "Index of the last entry in the newest snapshot.",
        replica.retention.snapshot_index,
    )
    yield _counter(
        "kvraft_snapshot_failed_total",
        "Snapshots that could not be saved.",
        metrics.snapshots_failed,
    )
    yield _counter(
        "kvraft_snapshot_received_total",
        "Snapshots received from a leader.",
        metrics.snapshots_received,
    )
    yield from _catch_up_metrics(replica.retention, metrics)
    yield from _corruption_metrics(metrics)


def _catch_up_metrics(retention: LogRetention, metrics: Metrics) -> Iterator[Metric]:
    yield _gauge(
        "kvraft_catch_up_lag_bytes",
        "Largest lag of the members and observers that are catching up from this member.",
        max(map(retention.lag_bytes, retention.backlogs()), default=0),
    )
    yield _counter(
        "kvraft_catch_up_too_slow_total",
        "Times that a member or observer fell further behind while it was catching up.",
        metrics.slow_receivers,
    )


def _corruption_metrics(metrics: Metrics) -> Iterator[Metric]:
    yield _counter(
        "kvraft_corrupt_check_total",
        "Corruption checks run by this member as the leader.",
        metrics.checks,
    )
    yield _counter(
        "kvraft_corrupt_check_failures_total",
        "Corruption checks that found a mismatch.",
        metrics.check_failures,
    )
    yield _gauge(
        "kvraft_corrupt_check_index",
        "Log index at which this member last passed a corruption check.",
        metrics.check_index,
    )


def _disk_metrics(metrics: Metrics) -> Iterator[Metric]:
    labels = ("directory",)
    free = GaugeMetricFamily(
        "kvraft_disk_free_bytes", "Available space on the directory's file system.", labels=labels
    )
    size = GaugeMetricFamily(
        "kvraft_disk_size_bytes", "Used and available space on that file system.", labels=labels
    )
    for directory, space in metrics.disk_space.items():
        free.add_metric((directory,), space.free_bytes)
        size.add_metric((directory,), space.size_bytes)
    yield from _with_samples(free, size)


def _peer_metrics(parts: MemberParts) -> Iterator[Metric]:
    labels = ("remoteID",)
    connected = GaugeMetricFamily(
        "kvraft_peer_connected", "1 if the peer is connected.", labels=labels
    )
    round_trip = GaugeMetricFamily(
        "kvraft_peer_round_trip_seconds",
        "Latest round-trip time to the peer in seconds.",
        labels=labels,
    )
    clock = GaugeMetricFamily(
        "kvraft_peer_clock_difference_seconds",
        "Seconds by which the peer's clock was ahead of this member's at the last probe.",
        labels=labels,
    )
    sent = CounterMetricFamily(
        "kvraft_peer_sent_bytes_total", "Bytes sent to the peer.", labels=labels
    )
    received = CounterMetricFamily(
        "kvraft_peer_received_bytes_total",
        "Bytes received from the peer.",
        labels=labels,
    )
    connected_members, is_leader = parts.hub.connected(), status_of(parts.replica).is_leader
    for member_id in _other_members(parts):
        label = (format_id(member_id),)
        probe = parts.metrics.probes.get(member_id)
        seconds = probe.round_trip_s if probe else 0.0
        # The last heartbeat's round trip is current only while heartbeats reach the peer.
        if is_leader and member_id in connected_members:
            seconds = parts.peers.round_trip_s(member_id) or seconds
        connected.add_metric(label, float(member_id in connected_members))
        if seconds:
            round_trip.add_metric(label, seconds)
        if probe is not None and probe.ahead_s is not None:
            clock.add_metric(label, probe.ahead_s)
        sent.add_metric(label, parts.hub.sent_bytes(member_id))
        received.add_metric(label, parts.metrics.received_bytes.get(member_id, 0))
    yield from _with_samples(connected, round_trip, clock, sent, received)


def _other_members(parts: MemberParts) -> list[int]:
    return [member_id for member_id in parts.replica.members if member_id != parts.member_id]


def client_port_metrics(http: HttpMetrics) -> Iterator[Metric]:
    """Yield the connections and slow requests of a member or an observer."""
    yield from connection_metrics(http.connections, http.max_connections)
    yield _counter(
        "kvraft_slow_requests_total", "Requests slower than --slow-request-ms.", http.slow
    )


def _process_metrics(parts: MemberParts, http: HttpMetrics) -> Iterator[Metric]:
    metrics, store = parts.metrics, parts.replica.store
    queued = [len(watcher.events) for watcher in store.hub.watchers()]
    yield from client_port_metrics(http)
    yield _gauge("kvraft_watch_queue_events", "Events queued for slow watchers.", sum(queued))
    yield _gauge(
        "kvraft_watch_queue_max_events",
        "Events queued for the slowest watcher.",
        max(queued, default=0),
    )
    yield _gauge(
        "kvraft_db_keys",
        "Keys and directories in memory, including deleted ones that are not yet freed.",
        store.count_nodes(),
    )
    yield _gauge("kvraft_db_size_bytes", "Size of the v2 keys and values.", store.keys_bytes)
    yield _gauge(
        "kvraft_db_quota_bytes",
        "The part of the quota that v2 keys and values may fill; 0 without a quota.",
        keys_limit_bytes(parts.replica.v2_quota_bytes()),
    )
    yield _gauge("kvraft_history_size_bytes", "Size of the v2 history.", store.history.size_bytes)
    yield _histogram(
        "kvraft_ttl_error_seconds",
        "Delay of key expiry in seconds of log time.",
        store.expiry_delays,
    )
    yield _histogram("kvraft_loop_lag_seconds", "Event loop lag in seconds.", metrics.loop_lag)
    yield _gauge(
        "kvraft_loop_lag_max_seconds",
        "Longest event loop lag since startup in seconds.",
        metrics.loop_lag_max_s,
    )
    yield _histogram(
        "kvraft_gc_pause_seconds", "Garbage collection pauses in seconds.", metrics.gc_pauses
    )

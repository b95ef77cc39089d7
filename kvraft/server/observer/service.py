"""Serves the clients of an observer from its copy of the store.

Requests that need a member are forwarded by `upstream.py` before they get here.
"""

from collections.abc import Callable, Iterator

from prometheus_client.core import GaugeMetricFamily
lazy from prometheus_client.metrics_core import Metric

from kvraft.core.ids import format_id
from kvraft.core.replica import membership
from kvraft.core.replica.outcomes import (
    Authorizer,
    ChangeDone,
    MemberChange,
    MemberInfo,
    Unavailable,
)
from kvraft.server.monitoring.metric_families import client_port_metrics, grpc_metrics
from kvraft.server.proxy.metrics import ProxyMetrics
lazy from kvraft.core.store.request import Request
lazy from kvraft.core.store.store import Store
lazy from kvraft.server.api.request_metrics import HttpMetrics
lazy from kvraft.server.api.service import BarrierDone, WriteDone
lazy from kvraft.server.bootstrap.certificates import Certificates
lazy from kvraft.server.observer.follower import SourceFollower
lazy from kvraft.server.observer.replica import ObserverState

_NEEDS_MEMBER = Unavailable(
    "an observer cannot serve this request; send it to a member", definite=True
)


class ObserverMetrics(ProxyMetrics):
    """The metrics of one observer."""

    def __init__(
        self, state: ObserverState, follower: SourceFollower, certificates: Certificates
    ) -> None:
        self._state = state
        self._follower = follower
        # `http` has the metrics of the client port. `ObserverService.metrics` sets it before a
        # scrape.
        self.http: HttpMetrics | None = None
        super().__init__(certificates)

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics of a proxy, of the client port, and of the copy."""
        yield from super().collect()
        if self.http is not None:
            yield from client_port_metrics(self.http)
            if self.http.v3 is not None:
                yield from grpc_metrics(self.http.v3)
        yield GaugeMetricFamily(
            "kvraft_observer_behind_seconds",
            "Time since this observer last had all committed entries; usually below 1.",
            self._state.staleness_s(),
        )
        yield GaugeMetricFamily(
            "kvraft_observer_applied_index",
            "Index of the last log entry that this observer has applied.",
            self._state.replica.applied_index,
        )
        follower = GaugeMetricFamily(
            "kvraft_observer_following",
            "The member or observer that this observer follows.",
            labels=("source",),
        )
        if self._follower.search.url:
            follower.add_metric((self._follower.search.url,), 1)
        yield follower
        feeds = self._state.feeds
        yield GaugeMetricFamily(
            "kvraft_observers",
            "Number of observers that follow this observer.",
            len(feeds) if feeds else 0,
        )


class ObserverService:
    """Implements `api.service.Service` and `api.service.Diagnostics`."""

    def __init__(
        self, state: ObserverState, follower: SourceFollower, metrics: ObserverMetrics
    ) -> None:
        self._state = state
        self._follower = follower
        self._metrics = metrics

    @property
    def cluster_id_hex(self) -> bytes:
        """See `Service.cluster_id_hex`; empty until a source has reported it."""
        cluster_id = self._follower.cluster_id
        return format_id(cluster_id).encode() if cluster_id else b""

    # --- the copy ------------------------------------------------------------------------

    @property
    def store(self) -> Store:
        """The copy; a snapshot may replace it, so it must not be kept."""
        return self._state.replica.store

    @property
    def applied_index(self) -> int:
        """See `Service.applied_index`."""
        return self._state.replica.applied_index

    @property
    def applied_term(self) -> int:
        """See `Service.applied_term`."""
        return self._state.replica.applied_term

    @property
    def cluster_version(self) -> str | None:
        """See `Service.cluster_version`."""
        version = self.store.get_record(membership.VERSION_RECORD)
        return None if version is None else version.decode()

    def now_ns(self) -> int:
        """Return the log time, which the source's heartbeats keep current."""
        return self._state.replica.log_time.now_ns()

    def members(self) -> list[MemberInfo]:
        """Return the members as of the applied index."""
        return list(self._state.replica.members.values())

    def accepting(self) -> bool:
        """See `ObserverState.accepting`."""
        return self._state.accepting()

    def confirm_quorum(self, done: Callable[[bool], None]) -> None:
        """Report at once whether a source has recently confirmed the copy."""
        done(self._state.is_healthy())

    # --- operations that need a member ---------------------------------------------------

    write_rejection_reason = ""
    is_learner = False
    awaits_vote = False

    def propose(
        self, request: Request, done: WriteDone, authorizer: Authorizer | None = None
    ) -> None:
        """Report that the write certainly did not happen."""
        done(_NEEDS_MEMBER)

    def read_barrier(self, done: BarrierDone) -> None:
        """Report that no barrier is available: v2's quorum reads are forwarded."""
        done(_NEEDS_MEMBER)

    def change_membership(
        self, change: MemberChange, done: ChangeDone, authorizer: Authorizer | None = None
    ) -> None:
        """Report that the change certainly did not happen."""
        done(_NEEDS_MEMBER)

    def leader(self) -> None:
        """See `Service.leader`."""

    def leader_stats(self) -> None:
        """See `Service.leader_stats`."""

    def self_stats(self) -> dict[str, object]:
        """Return no statistics: requests for them are forwarded."""
        return {}

    def observer_stats(self) -> dict[str, object]:
        """Return no statistics: requests for them are forwarded."""
        return {}

    # --- diagnostics ---------------------------------------------------------------------

    @property
    def diagnostics(self) -> ObserverService:
        """This object, which also implements `Diagnostics`."""
        return self

    def explain_delay(self, began_s: float, ended_s: float, local: bool) -> str:
        """See `Diagnostics.explain_delay`; a local read waits for no disk and no leader."""
        return "building the response was slow" if local else "waited for the cluster"

    def metrics(self, http: HttpMetrics, done: Callable[[bytes], None]) -> None:
        """See `Diagnostics.metrics`."""
        self._metrics.http = http
        done(self._metrics.exposition())

    def variables(self) -> dict[str, object]:
        """Return no variables: requests for them are forwarded."""
        return {}

    def set_log_level(self, level: str) -> bool:
        """Change nothing: the request is forwarded."""
        return False

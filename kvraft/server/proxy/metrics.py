"""The metrics of a proxy, exported at `/metrics` under the names of etcd 2.3.

Counting costs one dictionary lookup; the text is rendered for each scrape.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from kvraft.core.histogram import Histogram, exponential_buckets
from kvraft.server.monitoring.certificate_expiry import certificate_metrics
from kvraft.server.monitoring.process_metrics import connection_metrics, memory_metrics
lazy from kvraft.server.bootstrap.certificates import Certificates
lazy from kvraft.server.http.port import Port

CONTENT_TYPE: Final = b"Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"
_BUCKET_BOUNDS_S: Final = exponential_buckets(0.0005, 13)

ZERO_ENDPOINTS: Final = "zero_endpoints"
FAILED_SENDING: Final = "failed_sending_request"
FAILED_GETTING: Final = "failed_getting_response"

# Labels are kept indefinitely, so methods that clients invent must not become labels.
_METHODS: Final = frozenset((b"GET", b"HEAD", b"PUT", b"POST", b"DELETE", b"OPTIONS", b"PATCH"))
_OTHER_METHOD: Final = b"OTHER"


class _MethodStats:
    """The responses of members to one method."""

    __slots__ = ("codes", "durations")

    def __init__(self) -> None:
        self.codes: Counter[bytes] = Counter()
        self.durations = Histogram(_BUCKET_BOUNDS_S)


class ProxyMetrics(Collector):
    """The counters of one proxy."""

    def __init__(self, certificates: Certificates | None = None) -> None:
        self.port: Port | None = None  # the client port, once it exists
        self._certificates = certificates
        self._responses: dict[bytes, _MethodStats] = {}
        self._dropped: Counter[tuple[bytes, str]] = Counter()
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def record_handled(self, method: bytes, code: bytes, seconds: float) -> None:
        """Count a member's response; its headers arrived after `seconds`."""
        responses = self._responses.get(method)
        if responses is None:
            name = method if method in _METHODS else _OTHER_METHOD
            responses = self._responses.setdefault(name, _MethodStats())
        responses.codes[code] += 1
        responses.durations.observe(seconds)

    def record_dropped(self, method: bytes, error: str) -> None:
        """Count a failed request or attempt; `error` is one of the labels above."""
        self._dropped[method if method in _METHODS else _OTHER_METHOD, error] += 1

    def exposition(self) -> bytes:
        return generate_latest(self._registry)

    def collect(self) -> Iterator[Metric]:
        handled = CounterMetricFamily(
            "etcd_proxy_handled",
            "Requests to which a member responded.",
            labels=("method", "code"),
        )
        for method, stats in sorted(self._responses.items()):
            for code, count in sorted(stats.codes.items()):
                handled.add_metric((method.decode(), code.decode()), count)
        dropped = CounterMetricFamily(
            "etcd_proxy_dropped",
            "Requests and forwarding attempts that got no response from a member.",
            labels=("method", "proxying_error"),
        )
        for (method, error), count in sorted(self._dropped.items()):
            dropped.add_metric((method.decode(), error), count)
        durations = HistogramMetricFamily(
            "etcd_proxy_handling_duration_seconds",
            "Time until a member's response headers arrive.",
            labels=("method",),
        )
        bounds = (*map(repr, _BUCKET_BOUNDS_S), "+Inf")
        for method, stats in sorted(self._responses.items()):
            buckets = zip(bounds, accumulate(stats.durations.counts), strict=True)
            durations.add_metric((method.decode(),), list(buckets), stats.durations.total)
        # As in etcd, a metric without samples is omitted.
        yield from (family for family in (handled, dropped, durations) if family.samples)
        yield from certificate_metrics(self._certificates)
        yield from memory_metrics()
        if self.port is not None:
            yield from connection_metrics(len(self.port.connections), self.port.max_connections)

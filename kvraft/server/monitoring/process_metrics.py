"""The metrics of memory and connections, which members, proxies and observers all export."""

from collections.abc import Iterator

from prometheus_client.metrics_core import GaugeMetricFamily, Metric

from kvraft.lib.program.memory import machine_ratio, nearest_limit


def memory_metrics() -> Iterator[Metric]:
    """Yield the use of the memory limit and of the machine's memory; reads system files."""
    yield GaugeMetricFamily(
        "kvraft_memory_limit_ratio",
        "Share in use of the nearest cgroup or resource limit on memory; 0 without one.",
        nearest_limit().ratio,
    )
    yield GaugeMetricFamily(
        "kvraft_machine_memory_ratio",
        "Share of the machine's memory that this process uses.",
        machine_ratio(),
    )


def connection_metrics(count: int, limit: int) -> Iterator[Metric]:
    """Yield the number of client connections, and their limit."""
    yield GaugeMetricFamily("kvraft_connections", "Open client connections.", count)
    yield GaugeMetricFamily("kvraft_connections_limit", "Limit on client connections.", limit)

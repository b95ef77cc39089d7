"""The metrics of a process and its connections, which members, proxies and observers all export."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.metrics_core import GaugeMetricFamily, InfoMetricFamily, Metric

from kvraft import __version__
from kvraft.lib.program.memory import nearest_limit
from kvraft.lib.versions import BUILD


def program_metrics() -> Iterator[Metric]:
    """Yield the version and the use of the memory limit; reads system files."""
    about = {"version": __version__, "build": BUILD}
    yield InfoMetricFamily("kvraft", "Version and build type of this server.", about)
    yield GaugeMetricFamily(
        "kvraft_memory_limit_ratio",
        "Share in use of the nearest cgroup or resource limit on memory; 0 without one.",
        nearest_limit().ratio,
    )


def connection_metrics(count: int, limit: int) -> Iterator[Metric]:
    """Yield the number of client connections, and their limit."""
    yield GaugeMetricFamily("kvraft_connections", "Open client connections.", count)
    yield GaugeMetricFamily("kvraft_connections_limit", "Limit on client connections.", limit)

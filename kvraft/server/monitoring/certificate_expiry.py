"""The metric of certificate expiry, which members, proxies and observers all export."""

from collections.abc import Iterator

from prometheus_client.metrics_core import GaugeMetricFamily, Metric

lazy from kvraft.server.bootstrap.certificates import Certificates


def certificate_metrics(certificates: Certificates | None) -> Iterator[Metric]:
    """Yield the expiry of the files that were loaded last; nothing without TLS."""
    family = GaugeMetricFamily(
        "kvraft_certificate_expiry_timestamp_seconds",
        "Unix time at which a certificate or CA that this process uses expires.",
        labels=("side", "usage", "common_name", "serial"),
    )
    # Prometheus rejects a repeated series, and serials are unique only within one CA.
    ends_s: dict[tuple[str, ...], float] = {}
    for side, one in certificates.expiries() if certificates else ():
        ends_s.setdefault((side, one.usage, one.common_name, one.serial), one.end_s)
    for labels, end_s in ends_s.items():
        family.add_metric(labels, end_s)
    if ends_s:
        yield family

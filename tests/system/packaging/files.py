"""Reads the files in `packaging`, and the names of the settings and metrics that they may use."""

import json
import re
from pathlib import Path
from typing import Any, Final

import yaml
from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector

from kvraft.server.bootstrap import server_flags

ROOT: Final = Path(__file__).parents[3]
PACKAGING: Final = ROOT / "packaging"
KUBERNETES: Final = PACKAGING / "kubernetes"
METRIC_SOURCES: Final = (
    "kvraft/server/monitoring/certificate_expiry.py",
    "kvraft/server/monitoring/metric_families.py",
    "kvraft/server/monitoring/process_metrics.py",
    "kvraft/server/observer/service.py",
    "kvraft/server/proxy/metrics.py",
)
METRIC: Final = re.compile(r"\b(?:etcd|grpc_server|kvraft|process|python)_[a-z_]+\b")
SUFFIXES: Final = re.compile(r"_(?:bucket|sum|count|total|created|info)$")


def variables() -> set[str]:
    return {name.upper().replace("-", "_") for name in server_flags.new_flag_set()._flags}


def shown_metrics() -> set[str]:
    """The metrics of members, proxies and observers, without their type-specific suffixes."""
    names: set[str] = set()
    for source in METRIC_SOURCES:
        text = (ROOT / source).read_text()
        names |= set(METRIC.findall(text))
        names |= set(re.findall(r'InfoMetricFamily\("(\w+)"', text))
    registry = CollectorRegistry()
    for collector in (ProcessCollector, PlatformCollector, GCCollector):
        collector(registry=registry)
    names |= {family.name for family in registry.collect()}
    return {SUFFIXES.sub("", name) for name in names}


def alerts() -> dict[str, str]:
    text = (PACKAGING / "prometheus" / "alerts.yml").read_text()
    found = re.findall(r"- alert: (\w+)\n\s+expr: (.+)\n", text)
    assert len(found) == text.count("- alert:")
    return dict(found)


def dashboard() -> dict[str, Any]:
    document = json.loads((PACKAGING / "grafana" / "kvraft.json").read_text())
    assert isinstance(document, dict)
    return document


def panel_query(title: str) -> str:
    """Return a panel's first query, for all targets and one scrape per minute."""
    (panel,) = (panel for panel in dashboard()["panels"] if panel["title"] == title)
    query = re.sub(r"\$job|\$instance", ".*", panel["targets"][0]["expr"])
    return query.replace("$__rate_interval", "4m")


def manifests() -> list[dict[str, Any]]:
    files = yaml.safe_load((KUBERNETES / "kustomization.yaml").read_text())["resources"]
    return [one for file in files for one in yaml.safe_load_all((KUBERNETES / file).read_text())]


def spec_of(kind: str) -> dict[str, Any]:
    return next(dict(one["spec"]) for one in manifests() if one["kind"] == kind)


def pod_specs() -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the specs of a member's pod and of the backup's."""
    owners = spec_of("StatefulSet"), spec_of("CronJob")["jobTemplate"]["spec"]
    return owners[0]["template"]["spec"], owners[1]["template"]["spec"]

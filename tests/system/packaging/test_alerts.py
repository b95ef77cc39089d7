"""The alerts and cases that `test_incidents.py` does not stage, with invented samples."""

import re
from pathlib import Path
from typing import Final

import pytest

from kvraft.tools.init.cluster import Cluster
from kvraft.tools.init.contents import prometheus_config
from tests.system.packaging.files import alerts, manifests, panel_query
from tests.system.packaging.promtool import NEEDS_PROMTOOL, failures

ZERO: Final = "0x20"
ONE: Final = "1x20"
GROWING: Final = "0+5x20"
DAY_S: Final = 86_400  # the clock of a test starts at 0
EXPIRY: Final = "kvraft_certificate_expiry_timestamp_seconds"
BACKED_UP: Final = "kvraft_backup_success_timestamp_seconds"
# The Prometheus Operator names a job after the Service that it scrapes.
(METRICS_SERVICE,) = (
    one["metadata"]["name"]
    for one in manifests()
    if any(port["name"] == "metrics" for port in one["spec"].get("ports", ()))
)

# alert -> series -> its values on an instance that must fire, and on one that must not
CASES: Final = {
    "KvraftDown": {"up": (ZERO, ONE)},
    "KvraftQuotaNearlyFull": {
        "etcd_mvcc_db_total_size_in_bytes": ("9x20", "7x20"),
        "etcd_server_quota_backend_bytes": ("10x20", "10x20"),
    },
    # A quota of 0 is disabled.
    "KvraftV2QuotaExceeded": {
        "kvraft_db_size_bytes": (ONE, ONE),
        "kvraft_db_quota_bytes": (ONE, ZERO),
    },
    "KvraftDataDiffer": {"kvraft_corrupt_check_failures_total": ("0x5 1x14", ZERO)},
    "KvraftApplyLag": {"kvraft_apply_lag_entries": ("6000x20", "100x20")},
    # 1,000 writes a second; the good member is scraped 50 s before the one that leads.
    "KvraftMemberFallsBehind": {
        "kvraft_commit_index": ("50000+60000x20", "0+60000x20"),
        "kvraft_applied_index": ("0+30000x20", "0+60000x20"),
    },
    "KvraftCatchUpTooSlow": {"kvraft_catch_up_too_slow_total": ("0x5 1x14", ZERO)},
    "KvraftDescriptorsRunOut": {
        "process_open_fds": ("900x20", "100x20"),
        "process_max_fds": ("1000x20", "1000x20"),
    },
}
BACKUPS: Final = {"up": (ONE, ONE), BACKED_UP: (f"-{27 * 3600}x20", f"-{25 * 3600}x20")}
# A proxy retries its endpoints after 5 s, so infrequent requests never find zero endpoints.
QUIET_PROXY: Final = {
    'etcd_proxy_dropped_total{proxying_error="failed_getting_response"}': (GROWING, GROWING),
    'etcd_proxy_handled_total{code="200"}': (ONE, GROWING),
}


def rule_test(
    alert: str, case: dict[str, tuple[str, str]], job: str = "kvraft", *, fires: bool = True
) -> dict[str, object]:
    inputs = []
    for series, both in case.items():
        name, _, labels = series.removesuffix("}").partition("{")
        for instance, values in zip(("bad", "good"), both, strict=True):
            selector = f'{name}{{job="{job}",instance="{instance}",{labels}}}'
            inputs.append({"series": selector, "values": values})
    firing = {
        "expr": f'count by (instance) (ALERTS{{alertname="{alert}",alertstate="firing"}})',
        "eval_time": "15m",
        "exp_samples": [{"labels": '{instance="bad"}', "value": 1}] if fires else [],
    }
    return {"interval": "1m", "input_series": inputs, "promql_expr_test": [firing]}


def test_each_alert_has_a_test_case() -> None:
    incidents = Path(__file__).with_name("test_incidents.py").read_text()
    assert {*re.findall(r"Kvraft\w+", incidents), *CASES, "KvraftBackupMissing"} == set(alerts())


@NEEDS_PROMTOOL
@pytest.mark.parametrize("job", ["kvraft", "kvraft-etcd", METRICS_SERVICE])
def test_each_alert_fires_for_the_bad_instance_only(job: str, tmp_path: Path) -> None:
    cases = [*CASES.items(), ("KvraftProxyWithoutMembers", QUIET_PROXY)]
    assert not failures(tmp_path, [rule_test(alert, case, job) for alert, case in cases])


@NEEDS_PROMTOOL
def test_clusters_in_different_namespaces_are_not_compared(tmp_path: Path) -> None:
    case = {
        f'kvraft_{kind}_index{{namespace="{namespace}"}}': (values, values)
        for kind in ("commit", "applied")
        for namespace, values in (("new", ONE), ("old", "50000x20"))
    }
    test = rule_test("KvraftMemberFallsBehind", case, METRICS_SERVICE, fires=False)
    assert not failures(tmp_path, [test])


@NEEDS_PROMTOOL
def test_the_memory_alert_also_fires_without_a_limit(tmp_path: Path) -> None:
    case = {
        "kvraft_memory_limit_ratio": (ZERO, ZERO),
        "kvraft_machine_memory_ratio": ("0.85x20", "0.75x20"),
    }
    assert not failures(tmp_path, [rule_test("KvraftMemoryRunsOut", case)])


@NEEDS_PROMTOOL
def test_expired_certificates_and_missing_backups(tmp_path: Path) -> None:
    expired = {EXPIRY: (ZERO, f"{31 * DAY_S}x20")}
    never = {**BACKUPS, BACKED_UP: ("_x20", ZERO)}
    tests = [
        rule_test("KvraftCertificateExpires", expired),
        rule_test("KvraftCertificateExpiresSoon", expired, fires=False),
        rule_test("KvraftBackupMissing", BACKUPS, "kvraft-backup"),
        rule_test("KvraftBackupMissing", never, "kvraft-backup"),
        rule_test("KvraftBackupMissing", never, fires=False),
    ]
    assert not failures(tmp_path, tests)


@NEEDS_PROMTOOL
def test_alerts_on_common_metrics_skip_etcd_and_other_programs(tmp_path: Path) -> None:
    tests = []
    for alert in ("KvraftDown", "KvraftQuotaNearlyFull", "KvraftDescriptorsRunOut"):
        tests.append(rule_test(alert, CASES[alert], "node", fires=False))
        tests.append(rule_test(alert, {**CASES[alert], "go_info": (ONE, ONE)}, "etcd", fires=False))
    assert not failures(tmp_path, tests)


@NEEDS_PROMTOOL
def test_certificate_without_a_common_name_is_named_by_its_serial(tmp_path: Path) -> None:
    alert = "KvraftCertificateExpires"
    series = f'{EXPIRY}{{instance="m1",side="peer",usage="own",serial="1F"}}'
    labels = {"instance": "m1", "side": "peer", "usage": "own", "serial": "1F", "severity": "page"}
    summary = "The peer certificate 1F (own) of m1 expires within 7 days, or has expired"
    expected = [{"exp_labels": labels, "exp_annotations": {"summary": summary}}]
    test: dict[str, object] = {
        "interval": "1m",
        "input_series": [{"series": series, "values": ZERO}],
        "alert_rule_test": [{"alertname": alert, "eval_time": "5m", "exp_alerts": expected}],
    }
    assert not failures(tmp_path, [test])


@NEEDS_PROMTOOL
def test_the_alert_for_a_dead_observer_does_not_mention_the_quorum(tmp_path: Path) -> None:
    labels = {"job": "kvraft", "instance": "edge", "severity": "page"}
    expected = [{"exp_labels": labels, "exp_annotations": {"summary": "edge is down"}}]
    test: dict[str, object] = {
        "interval": "1m",
        "input_series": [{"series": 'up{job="kvraft",instance="edge"}', "values": ZERO}],
        "alert_rule_test": [{"alertname": "KvraftDown", "eval_time": "5m", "exp_alerts": expected}],
    }
    assert not failures(tmp_path, [test])


@NEEDS_PROMTOOL
@pytest.mark.parametrize(
    ("title", "series", "values"),
    [
        # The snapshot arrives before the first scrape.
        ("Snapshots received", "kvraft_snapshot_received_total", ONE),
        # Prometheus extrapolates this increase to a fraction.
        ("Leader changes in an hour", "kvraft_leader_changes_total", "1 1 2"),
    ],
)
def test_the_dashboard_counts_a_single_event(title, series, values, tmp_path: Path) -> None:
    query = f"sum({panel_query(title)})"
    expected = [{"labels": "{}", "value": 1}]
    test: dict[str, object] = {
        "interval": "1m",
        "input_series": [{"series": series, "values": values}],
        # promtool loads the third sample only at the rules' third evaluation.
        "promql_expr_test": [{"expr": query, "eval_time": "122s", "exp_samples": expected}],
    }
    assert not failures(tmp_path, [test])


def test_generated_prometheus_job_name_matches_etcd_alerts() -> None:
    job, _ = re.findall(r"job_name: (\S+)", prometheus_config(Cluster("token")))
    assert "etcd" in job

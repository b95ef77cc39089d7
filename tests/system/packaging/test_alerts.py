"""Each alert in `promtool test rules`, at the default intervals of Prometheus."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

import pytest

from kvraft.tools.init.cluster import Cluster
from kvraft.tools.init.contents import prometheus_config
from tests.system.packaging.files import PACKAGING, alerts

ZERO: Final = "0x20"
ONE: Final = "1x20"
GROWING: Final = "0+5x20"
DAY_S: Final = 86_400  # the clock of a test starts at 0
EXPIRY: Final = "kvraft_certificate_expiry_timestamp_seconds"
BACKED_UP: Final = "kvraft_backup_success_timestamp_seconds"


def histogram(name: str) -> dict[str, tuple[str, str]]:
    """Between 0.1 and 1 second on the bad instance, less on the good one."""
    return {
        f'{name}_bucket{{le="0.1"}}': (ZERO, GROWING),
        f'{name}_bucket{{le="1"}}': (GROWING, GROWING),
        f'{name}_bucket{{le="+Inf"}}': (GROWING, GROWING),
    }


# alert -> series -> its values on an instance that must fire, and on one that must not
CASES: Final = {
    "KvraftDown": {"up": (ZERO, ONE)},
    "KvraftNoLeader": {"kvraft_has_leader": (ZERO, ONE)},
    "KvraftManyLeaderChanges": {"kvraft_leader_changes_total": (GROWING, "1x5 2x14")},
    "KvraftDiskFull": {"kvraft_disk_full": (ONE, ZERO)},
    "KvraftQuotaExceeded": {"kvraft_nospace_alarm": (ONE, ZERO)},
    "KvraftQuotaNearlyFull": {
        "etcd_mvcc_db_total_size_in_bytes": ("9x20", "7x20"),
        "etcd_server_quota_backend_bytes": ("10x20", "10x20"),
    },
    "KvraftV2QuotaExceeded": {
        "kvraft_db_size_bytes": (ONE, ONE),
        "kvraft_db_quota_bytes": (ONE, ZERO),
    },
    "KvraftV2QuotaNearlyFull": {
        "kvraft_db_size_bytes": ("9x20", "7x20"),
        "kvraft_db_quota_bytes": ("10x20", "10x20"),
    },
    "KvraftMemoryRunsOut": {"kvraft_memory_limit_ratio": ("0.9x20", "0.7x20")},
    "KvraftDiskSlow": histogram("etcd_wal_fsync_durations_seconds"),
    "KvraftDiskHangs": {"kvraft_wal_fsync_pending_seconds": ("0+60x20", "0.5x20")},
    "KvraftDataDiffer": {"kvraft_corrupt_check_failures_total": ("0x5 1x14", ZERO)},
    "KvraftProposalsFail": {"etcd_server_proposal_failed_total": (GROWING, ONE)},
    "KvraftApplyLag": {"kvraft_apply_lag_entries": ("6000x20", "100x20")},
    # 1,000 writes a second; the good member is scraped 50 s before the one that leads.
    "KvraftMemberFallsBehind": {
        "kvraft_commit_index": ("50000+60000x20", "0+60000x20"),
        "kvraft_applied_index": ("0+30000x20", "0+60000x20"),
    },
    "KvraftCatchUpTooSlow": {"kvraft_catch_up_too_slow_total": ("0x5 1x14", ZERO)},
    "KvraftPeerLost": {"kvraft_peer_connected": (ZERO, ONE)},
    "KvraftPeersSlow": {"kvraft_peer_round_trip_seconds": ("0.2x20", "0.01x20")},
    "KvraftClocksDiffer": {"kvraft_peer_clock_difference_seconds": ("-2x20", "0.1x20")},
    "KvraftSnapshotsFail": {"kvraft_snapshot_failed_total": ("0x5 1x14", ZERO)},
    "KvraftLoopLate": histogram("kvraft_loop_lag_seconds"),
    "KvraftDescriptorsRunOut": {
        "process_open_fds": ("900x20", "100x20"),
        "process_max_fds": ("1000x20", "1000x20"),
    },
    "KvraftProxyWithoutMembers": {
        'etcd_proxy_dropped_total{proxying_error="zero_endpoints"}': (GROWING, ONE)
    },
    "KvraftCertificateExpiresSoon": {EXPIRY: (f"{29 * DAY_S}x20", f"{31 * DAY_S}x20")},
    "KvraftCertificateExpires": {EXPIRY: (f"{6 * DAY_S}x20", f"{8 * DAY_S}x20")},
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
    assert [*CASES, "KvraftBackupMissing"] == list(alerts())


def run_promtool(directory: Path, tests: list[dict[str, object]]) -> None:
    if not shutil.which("promtool"):
        pytest.skip("no promtool here (Debian: prometheus)")
    suite = {
        "rule_files": [str(PACKAGING / "prometheus" / "alerts.yml")],
        # Evaluations do not coincide with scrapes; if they did, a range of 1m would hold 2 samples.
        "evaluation_interval": "61s",
        "tests": tests,
    }
    file = directory / "tests.yml"
    file.write_text(json.dumps(suite))
    command = ["promtool", "test", "rules", str(file)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.ci
@pytest.mark.parametrize("job", ["kvraft", "kvraft-etcd"])
def test_each_alert_fires_for_the_bad_instance_only(job: str, tmp_path: Path) -> None:
    cases = [*CASES.items(), ("KvraftProxyWithoutMembers", QUIET_PROXY)]
    run_promtool(tmp_path, [rule_test(alert, case, job) for alert, case in cases])


@pytest.mark.ci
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
    run_promtool(tmp_path, tests)


@pytest.mark.ci
def test_alerts_on_common_metrics_skip_etcd_and_other_programs(tmp_path: Path) -> None:
    tests = []
    for alert in ("KvraftDown", "KvraftQuotaNearlyFull", "KvraftDescriptorsRunOut"):
        tests.append(rule_test(alert, CASES[alert], "node", fires=False))
        tests.append(rule_test(alert, {**CASES[alert], "go_info": (ONE, ONE)}, "etcd", fires=False))
    run_promtool(tmp_path, tests)


def test_generated_prometheus_job_name_matches_etcd_alerts() -> None:
    job, _ = re.findall(r"job_name: (\S+)", prometheus_config(Cluster("token")))
    assert "etcd" in job

"""The verdicts and exit statuses of the commands that run experiments."""

import argparse
import json
import tempfile
from pathlib import Path

import pytest

from jepsen_like.__main__ import main
from jepsen_like.base import SECOND_NS
from jepsen_like.campaign import experiment
from jepsen_like.campaign.control import command
from jepsen_like.campaign.control.command import STALE_KEYS
from jepsen_like.campaign.experiment import Result
from jepsen_like.campaign.idle_cost import ProcessUsage, growth
from jepsen_like.check import v3_checkers
from jepsen_like.check.result import Verdict
from jepsen_like.check.v3_history import V3History
from jepsen_like.cluster import etcd35
from kvraft.core.mvcc.messages import LeaseGrantRequest, LeaseRef, LeaseResponse


@pytest.mark.parametrize(
    ("verdict", "stale_keys", "status"),
    [
        (Verdict.PASSED, 1, 0),
        (Verdict.PASSED, 0, 3),
        (Verdict.UNKNOWN, 1, 3),
        (Verdict.FAILED, 0, 1),
    ],
)
def test_control_experiment_passes_only_if_it_detects_stale_reads_on_both_servers(
    verdict: Verdict, stale_keys: int, status: int
) -> None:
    ours = Result("kvraft", "kill all", {"order": (Verdict.PASSED, "")}, {STALE_KEYS: 1})
    theirs = Result("etcd", "kill all", {"order": (verdict, "")}, {STALE_KEYS: stale_keys})
    assert command.status([ours, theirs]) == status
    assert command.status([]) == 3, "an empty result must not pass"


@pytest.mark.parametrize(
    ("megabytes", "descriptors", "status"), [(50, 30, 0), (51, 20, 1), (40, 31, 1)]
)
def test_a_daemon_that_grows_fails_the_run_and_its_files_are_kept(
    megabytes: int, descriptors: int, status: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run(directory: Path) -> Result:
        directory.mkdir()
        before, after = ProcessUsage(40, 20, 1.0), ProcessUsage(megabytes, descriptors, 9.0)
        result = Result("kvraft", "none")
        result.add_check("growth", growth({"d": before}, {"d": after}))
        return result

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    results = experiment.run_all([run], argparse.Namespace(seed=1, keep=False, json=None))
    assert experiment.status(results) == status
    assert any(tmp_path.iterdir()) == bool(status)


@pytest.mark.parametrize("server", command.SERVERS)
def test_only_etcd_may_lose_the_renewal_of_a_lease(server: str) -> None:
    history, response = V3History(), LeaseResponse(id=1, ttl=10)
    renewed_ns, gone_ns = 9 * SECOND_NS, 11 * SECOND_NS
    history.invoke("c", "LeaseGrant", LeaseGrantRequest(10, 1), 0).complete(0, response)
    history.invoke("c", "LeaseKeepAlive", LeaseRef(1), renewed_ns).complete(renewed_ns, response)
    history.invoke("c", "LeaseRevoke", LeaseRef(1), gone_ns).reject(gone_ns, "lease not found")
    for tolerate in command.KNOWN_DEFECTS.get(command.SERVERS[server], {}).values():
        history = tolerate(history)
    failed = [one.checker for one in v3_checkers.check(history) if one.verdict != Verdict.PASSED]
    assert failed == (["v3 leases"] if server == "kvraft" else [])


def test_control_experiment_requires_etcd_35(monkeypatch, capsys, tmp_path) -> None:
    monkeypatch.setattr(etcd35, "BIN", tmp_path)
    assert main(["control"]) == 2
    assert "make etcd-3.5" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.etcd35
def test_control_experiment_passes_on_real_kvraft_and_etcd(tmp_path: Path) -> None:
    """All checks pass on both servers; a short run may or may not observe a stale read."""
    file = tmp_path / "control.json"
    main(["control", "--seconds=6", "--seed=3", "--fault=pause one", f"--json={file}"])
    outcomes = json.loads(file.read_text())["outcomes"]
    assert [one["server"] for one in outcomes] == ["kvraft", "etcd"]
    assert [one["verdict"] for one in outcomes] == ["passed", "passed"], outcomes

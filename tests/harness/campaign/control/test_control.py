"""The control: its table and objections, and a real run on both servers."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from jepsen_like.__main__ import main
from jepsen_like.campaign.control import command
from jepsen_like.campaign.control.command import ControlOutcome

CHECKERS = (
    *("watchers", "order", "sight", "replay", "real time", "final state", "registers"),
    *("watches", "reads", "local reads", "workload register", "workload watch"),
)


def outcome(server: str, stale_keys: int = 1) -> ControlOutcome:
    found = ControlOutcome(server, "kill all", "passed", stale_keys=stale_keys)
    found.findings = {checker: ["passed", "fine"] for checker in CHECKERS}
    return found


def test_stale_reads_are_expected() -> None:
    assert command.unexpected_results([outcome("kvraft"), outcome("etcd")]) == []
    assert command.status([outcome("kvraft"), outcome("etcd")]) == 0


def test_no_stale_reads_anywhere_are_suspicious() -> None:
    found = command.unexpected_results([outcome("kvraft"), outcome("etcd", stale_keys=0)])
    assert found == ["etcd: no stale read was found, although they must be there"]
    assert command.status([outcome("kvraft"), outcome("etcd", stale_keys=0)]) == 3
    assert command.status([]) == 3, "nothing that ran is no pass"


def test_a_broken_promise_is_reported() -> None:
    bad = outcome("etcd")
    bad.findings["registers"] = ["failed", "/c/a: no order"]
    bad.verdict = "failed"
    bad.kept = "/tmp/x"
    found = command.unexpected_results([bad])
    assert found == ["etcd under `kill all`: registers failed: /c/a: no order (kept: /tmp/x)"]
    assert command.status([bad]) == 1
    row = command.table([bad]).splitlines()[-1]
    assert row.split("|")[4].strip() == "failed"
    assert row.split("|")[3].strip() == "passed"


@pytest.mark.slow
@pytest.mark.realetcd
@pytest.mark.timeout(300)
def test_both_servers_for_real(tmp_path: Path) -> None:
    """What must hold holds on both; whether a short run meets a stale read is left to chance."""
    file = tmp_path / "control.json"
    main(["control", "--seconds=6", "--seed=3", "--fault=pause one", f"--json={file}"])
    outcomes = json.loads(file.read_text())["outcomes"]
    assert [one["server"] for one in outcomes] == ["kvraft", "etcd"]
    assert [one["verdict"] for one in outcomes] == ["passed", "passed"], outcomes

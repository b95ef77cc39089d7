"""The queue benchmark's ledger, its measure of the order, and a short run."""

import json
import shutil

import pytest

from benchmarks import jobs, jobs_peers
from benchmarks.__main__ import main
from benchmarks.jobs import OURS, PREVIOUS, RQ, Start
from benchmarks.jobs_workers import RETRY_DELAY_S, TTL_S, Plan
from benchmarks.runner import MissingProgram

PLAN = Plan("Client", "", "ledger", workers=2, jobs=4, failing=(1,), fatal=(2,))
HAS_PEERS = (
    jobs_peers.PYTHON.exists()
    and shutil.which("redis-server")
    and any(jobs_peers.POSTGRESQL.glob("*/bin/postgres"))
)


def starts(*entries: tuple[int, float]) -> list[Start]:
    return [Start(job, 0, at_s) for job, at_s in entries]


@pytest.mark.parametrize(
    ("ran", "errors"),
    [
        ((0, 1, 2, 3, 1, 2), []),
        ((0, 1, 2, 3, 1), ["missing runs: 1"]),
        ((0, 1, 2, 0, 1, 2), ["missing runs: 1", "unplanned runs: 1"]),
    ],
)
def test_ledger_reports_lost_and_repeated_jobs(ran: tuple[int, ...], errors: list[str]) -> None:
    ledger = starts(*((job, 0) for job in ran))
    assert jobs.ledger_errors(jobs.planned_runs(PLAN), ledger) == errors


def test_lateness_is_measured_from_the_start_in_strict_order() -> None:
    first = (1, 10), (2, 11), (3, 12), (0, 14)
    ledger = starts(*first, (1, 10 + RETRY_DELAY_S + 6), (2, 11 + TTL_S + 20))
    assert list(jobs.lateness_s(PLAN, ledger).values()) == [4, 6, 20]


def test_each_missed_target_is_reported() -> None:
    peers = {PREVIOUS: {8: 100.0}, RQ: {8: 200.0}}
    assert not jobs.missed_targets({OURS: {8: 400, 32: 400}, **peers}, {"A retry": 10}, 2)
    assert len(jobs.missed_targets({OURS: {8: 399, 32: 398}, **peers}, {"A retry": 11}, 2.1)) == 5


@pytest.mark.parametrize("peer", [jobs_peers.redis, jobs_peers.postgresql])
def test_missing_library_is_named_with_its_remedy(peer, monkeypatch, tmp_path) -> None:
    monkeypatch.setattr(jobs_peers, "PYTHON", tmp_path / "python")
    with pytest.raises(MissingProgram, match="make bench ARGS=jobs"), peer(str(tmp_path)):
        pass


@pytest.mark.slow
@pytest.mark.released
@pytest.mark.parametrize(
    "with_peers",
    [False, pytest.param(True, marks=pytest.mark.skipif(not HAS_PEERS, reason="needs the peers"))],
)
def test_short_run_reports_every_row(with_peers: bool, monkeypatch, capsys, tmp_path) -> None:
    monkeypatch.setattr(jobs, "SEVERAL", 2)
    monkeypatch.setattr(jobs, "MANY", 3)
    monkeypatch.setattr(jobs, "ROUNDS", 2)
    if not with_peers:
        monkeypatch.setattr(jobs_peers, "PYTHON", tmp_path / "python")
    file = tmp_path / "figures.json"
    status = main(["jobs", "--scale", "0.005", "--json", str(file)])
    out, err = capsys.readouterr()
    figures = json.loads(file.read_text())
    assert len(figures["rates"]) == (7 if with_peers else 3)
    assert out.count("not run") == err.count("not run") == (0 if with_peers else 4)
    assert with_peers or status == 1
    assert len(figures["late_s"]) == 3
    assert " runs: " not in err

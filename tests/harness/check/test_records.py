"""Saving and loading a history, and the `check` command."""

from pathlib import Path

from jepsen_like.__main__ import main
from jepsen_like.check import records
from jepsen_like.check.checkers import check_history
from jepsen_like.check.history import Moment, Operation
from tests.harness.check.perfect import perfect


def fields(operation: Operation) -> dict[str, object]:
    return {name: getattr(operation, name) for name in Operation.__slots__}


def test_history_round_trips_through_a_file(tmp_path: Path) -> None:
    evidence = perfect(seed=4)
    evidence.moments.append(Moment(1, 2, "kill the leader"))
    evidence.operations[0].node_path = b"/\xff"
    records.save(evidence, tmp_path / "history")
    again = records.load(tmp_path / "history")
    for ours, theirs in zip(evidence.operations, again.operations, strict=True):
        assert fields(ours) == fields(theirs)
    assert again.moments == evidence.moments
    assert again.finals == evidence.finals
    assert check_history(again) == check_history(evidence)


def test_check_command_exit_status_reflects_verdict_or_invalid_file(tmp_path: Path) -> None:
    file, evidence = tmp_path / "history", perfect(seed=5)
    records.save(evidence, file)
    assert main(["check", str(file)]) == 0
    evidence.writes_expected = 1_000_000
    records.save(evidence, file)
    assert main(["check", str(file)]) == 1
    for broken in ("", file.read_text() + '{"kind": "operation", "number": 1}'):
        file.write_text(broken)
        assert main(["check", str(file)]) == 2

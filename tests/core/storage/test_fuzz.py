"""A short run of the storage fuzzer: corruptions and power cuts on a small log."""

import random
from collections.abc import Iterable

import pytest

from jepsen_like.sim.disk import DiskFiles
from jepsen_like.sim.storage import command, corruption, cuts
from jepsen_like.sim.storage.history import HISTORIES, RecoveryOutcome
from kvraft.core.storage import record

CORRUPTIONS = {"untouched", "bit flipped", "file cut off", "file gone", "end zeroed"}
POWER_CUTS = {
    "power cut, blocks of 512",
    "power cut, of 4096",
    "full disk, then power cut",
    "kill, then power cut",
}


def _tally(cases: Iterable[command.FuzzCase]) -> command.Tally:
    tally = command.Tally()
    for case in cases:
        tally.add(case)
    return tally


@pytest.mark.ci
def test_corruption_never_causes_wrong_recovery() -> None:
    tally = _tally(command.corruptions(bits=1, seed=1))
    assert tally.wrong == []
    assert {kind for kind, _ in tally.counts} == CORRUPTIONS
    found = {outcome for _, outcome in tally.counts}
    assert found == {RecoveryOutcome.WHOLE, RecoveryOutcome.SHORTER, RecoveryOutcome.REFUSED}


@pytest.mark.ci
def test_power_cuts_never_cause_wrong_recovery() -> None:
    tally = _tally(command.power_cuts(most=4, seed=1))
    assert tally.wrong == []
    assert {kind for kind, _ in tally.counts} == POWER_CUTS
    found = {outcome for _, outcome in tally.counts}
    assert found == {RecoveryOutcome.WHOLE, RecoveryOutcome.SHORTER, RecoveryOutcome.NONE}


@pytest.mark.ci
def test_power_cut_after_a_full_disk_loses_nothing() -> None:
    history = cuts.History("whole", HISTORIES["whole"], cuts.SEGMENT_BYTES)
    for cut in cuts.after_a_full_disk(history, most=4, rng=random.Random(1)):
        outcome, reason = cuts.check(cut)
        assert outcome is not RecoveryOutcome.WRONG, f"{cut.name}: {reason}"


@pytest.mark.ci
def test_corrupt_snapshot_is_skipped_if_there_is_another() -> None:
    for stored in corruption.histories():
        for case in corruption.cases(stored, 0, random.Random(1)):
            if case.spared:
                outcome, reason = corruption.check(stored, case)
                assert outcome is RecoveryOutcome.WHOLE, f"{stored.history}, {case.name}: {reason}"


def _no_sync(files: DiskFiles, what: int | str) -> None:
    files._disk.call()


def test_fuzzer_detects_truncation_at_the_first_bad_record(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record, "_classify_tail", lambda *_: (record.Tail.TORN, "bad", None))
    found = (case.result.outcome for case in command.corruptions(bits=1, seed=1))
    assert RecoveryOutcome.WRONG in found  # stops at the first match


@pytest.mark.parametrize("name", ["sync", "sync_dir"])
def test_fuzzer_detects_a_missing_sync(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr(DiskFiles, name, _no_sync)
    found = (case.result.outcome for case in command.power_cuts(most=12, seed=1))
    assert RecoveryOutcome.WRONG in found

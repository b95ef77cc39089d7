"""Power cuts: at every disk call of a history, with every (or a sample of every) outcome.

Named regressions among the histories: hard state saved and snapshot not; log record of a
snapshot without its file; torn append of many writes; two quick snapshots.
"""

import itertools
import random

import pytest
from hypothesis import given, note, settings
from hypothesis import strategies as st

from jepsen_like.sim.disk import Disk, DiskFiles, PowerCut
from jepsen_like.sim.storage.crash_states import RecordingDisk
from jepsen_like.sim.storage.cuts import ended_at_each_call, run_until_call
from jepsen_like.sim.storage.history import (
    DATA,
    NEW,
    SEGMENT_BYTES,
    Commit,
    Purge,
    Receive,
    Restart,
    Save,
    Snapshot,
    Step,
    StepRunner,
    create,
    reopen,
)
from kvraft.core.storage import Recovered, Storage
from kvraft.errors import StorageError

pytestmark = pytest.mark.ci

HISTORIES: dict[str, list[Step]] = {
    "single entries": [Save((20,)), Save((20,), advance=1), Save((30,))],
    "batches over blocks": [Save((300, 400, 500)), Save((900, 10), advance=2), Save((700,))],
    "state alone": [Save((), new_term=True), Save((5,)), Save((), new_term=True)],
    "unsynced commits": [Save((5, 5)), Commit(1), Commit(1), Save((600,)), Commit(1)],
    "replaced tail": [Save((5, 600, 5), advance=1), Save((400, 9), back=2, new_term=True)],
    "segments": [Save((800, 800), advance=1), Save((900,) * 2), Save((5,)), Save((1600,))],
    "replaced tail over segments": [
        Save((700, 800, 5)),
        Save((800, 5), back=2, new_term=True),
        Save((9,), back=1, new_term=True),
    ],
    "snapshot": [Save((9, 9), advance=1), Snapshot(), Save((9,), advance=1)],
    "two quick snapshots": [
        Save((9, 900), advance=1),
        Snapshot(),
        Save((900, 9), advance=1),
        Snapshot((1,)),
        Save((9,)),
    ],
    "purge": [
        Save((900, 900), advance=2),
        Snapshot(),
        Save((900, 900), advance=2),
        Snapshot(),
        Save((900, 900), advance=2),
        Snapshot(),
        Purge(),
        Save((9,)),
    ],
    "received ahead of the log": [Save((9, 9), advance=1), Receive(100), Save((9, 9))],
    "received over a diverging tail": [Save((9, 9, 900)), Receive(2), Save((9,), advance=1)],
    "received, then own": [
        Save((9,)),
        Receive(7),
        Save((9, 900), advance=2),
        Snapshot(),
        Purge(),
        Save((9,)),
    ],
    "restarts": [Save((9,)), Restart(), Save((900,)), Restart(), Save((900, 9)), Restart()],
}


def check(left: Disk, author: StepRunner) -> Recovered | None:
    """A restart recovers all acknowledged data, and a second restart recovers the same."""
    disk = DiskFiles(left)
    if not Storage.exists(disk, DATA):
        assert not author.states
        create(disk).close()
        return None
    storage, found = reopen(disk)
    allowed = [model for model in (*author.states[-1:], author.pending) if model is not None]
    assert any(model.admits(found) for model in allowed), (found, allowed)
    if found.snapshot is not None:
        assert b"".join(storage.read_snapshot(found.snapshot))
    storage.close()
    storage, again = reopen(disk)
    assert again._replace(repaired=[]) == found._replace(repaired=[])
    assert again.repaired == []
    # The recovered storage accepts new writes.
    model = next(model for model in allowed if model.admits(found))
    model = model._replace(state=found.hard_state, durable_commit=found.hard_state.commit)
    for step in (Save((3, 3)), Save((4,), new_term=True)):
        step.run(storage, model)
        model = step.after(model)
    storage.close()
    _, last = reopen(disk)
    assert model.admits(last), (last, model)
    return found


@pytest.mark.parametrize("name", HISTORIES)
def test_power_cut_at_any_call_loses_no_acknowledged_data(name: str) -> None:
    rng = random.Random(f"{name}")
    for _, disk, author in ended_at_each_call(HISTORIES[name], SEGMENT_BYTES):
        for left in disk.crash_states(200, rng):
            check(left, author)


@pytest.mark.parametrize("name", ["two quick snapshots", "purge", "received over a diverging tail"])
def test_power_cut_during_recovery_does_not_change_the_recovered_state(name: str) -> None:
    rng = random.Random(7)
    for _, disk, author in ended_at_each_call(HISTORIES[name], SEGMENT_BYTES):
        for left in disk.crash_states(6, rng) if author.states else ():
            expected = check(left.copy(), author)
            assert expected is not None
            seen: set[object] = set()
            for call in itertools.count(1):
                (again,) = left.crash_states(1, rng)  # everything is synced, so this is a copy
                again.cut_after_calls = call
                try:
                    reopen(DiskFiles(again))
                    break
                except PowerCut:
                    for third in again.crash_states(12, rng, seen=seen):
                        _, found = reopen(DiskFiles(third))
                        assert found._replace(repaired=[]) == expected._replace(repaired=[])


SIZES = st.lists(st.sampled_from([0, 1, 40, 500, 900]), min_size=1, max_size=4).map(tuple)
STEPS = st.one_of(
    st.builds(Save, SIZES, st.integers(0, 3), st.booleans(), st.integers(0, 3)),
    st.builds(Save, st.just(()), st.just(0), st.booleans(), st.integers(0, 2)),
    st.builds(Commit, st.integers(0, 3)),
    st.sampled_from([Snapshot(), Snapshot((700, 0, 9))]),
    st.builds(Receive, st.integers(1, 5), st.just((300,))),
    st.builds(Purge, st.integers(0, 3), st.integers(0, 3)),
    st.just(Restart()),
)


@settings(max_examples=250)
@given(st.lists(STEPS, max_size=12), st.integers(0, 10_000), st.integers(0, 1 << 32))
def test_random_histories_survive_a_random_power_cut(
    steps: list[Step], where: int, seed: int
) -> None:
    whole, _ = run_until_call(steps, SEGMENT_BYTES, 0)
    cut_at = 1 + where % (whole.calls + 1)
    note(f"cut at call {cut_at}")
    disk, author = run_until_call(steps, SEGMENT_BYTES, cut_at)
    for left in disk.crash_states(12, random.Random(seed)):
        check(left, author)


def test_harness_detects_a_missing_sync() -> None:
    class Careless(DiskFiles):
        def sync(self, handle: int) -> None:
            self._disk.call()

    disk = RecordingDisk(random.Random(1))
    author = StepRunner(Careless(disk))
    author.run_steps([Save((900,)), Save((900,))], NEW)
    outcomes = []
    for left in disk.crash_states(16, random.Random(1)):
        try:
            check(left, author)
            outcomes.append(True)
        except StorageError, AssertionError:
            outcomes.append(False)
    assert False in outcomes

"""A power cut at every disk call of a short history, with every resulting crash state.

The cut loses any part of the unsynced data, in blocks of 512 and of 4096 bytes. Recovery must then
find everything that was acknowledged, with or without the interrupted step; it must not refuse.

Power cuts also follow other faults: soon after the disk was full at any call and had space again,
and right after the restart of a process that was killed at any call. What that restart recovered
must survive, since the member may have acted on it.
"""

import contextlib
import itertools
import random
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from jepsen_like.sim.disk import Disk, DiskFiles, PowerCut
from jepsen_like.sim.storage.crash_states import RecordingDisk
from jepsen_like.sim.storage.history import (
    BOOTSTRAPPED,
    DATA,
    HISTORIES,
    TORN,
    Model,
    RecoveryOutcome,
    RecoveryResult,
    Step,
    StepRunner,
    check_recovery,
    difference,
    exists,
    reopen,
)
from kvraft.errors import Corrupt, StorageError

SEGMENT_BYTES: Final = 420
LARGE_SEGMENT_BYTES: Final = 1 << 20
_LARGE_BLOCK: Final = 4096
# At most this many crash states are tried for a power cut that follows another fault.
_MOST_AFTERWARDS: Final = 8
_SOON: Final = 6  # disk calls


class PowerCutCase(NamedTuple):
    """A disk after a power cut, and the states that recovery may find on it."""

    kind: str
    name: str
    disk: Disk
    segment_bytes: int
    states: list[Model]
    earlier: int
    created: bool
    """Whether there has to be a member."""


class History(NamedTuple):
    """A named sequence of steps, and the segment size to run it with."""

    name: str
    steps: list[Step]
    segment_bytes: int


def cuts(most: int, rng: random.Random) -> Iterator[PowerCutCase]:
    """All power cuts, with at most about `most` crash states for each."""
    histories = [History(name, steps, SEGMENT_BYTES) for name, steps in HISTORIES.items()]
    histories.append(History("torn", TORN, LARGE_SEGMENT_BYTES))
    afterwards = min(most, _MOST_AFTERWARDS)
    for history in histories:
        yield from _cuts_of(history, most, rng)
        yield from after_a_full_disk(history, afterwards, rng)
        yield from after_a_kill(history, afterwards, rng)


def _cuts_of(history: History, most: int, rng: random.Random) -> Iterator[PowerCutCase]:
    for call, disk, runner in ended_at_each_call(history.steps, history.segment_bytes):
        for kind, left in _crash_states(disk, history, most, rng):
            yield _interrupted(kind, f"call {call}", left, history, runner)


def ended_at_each_call(
    steps: Iterable[Step], segment_bytes: int
) -> Iterator[tuple[int, RecordingDisk, StepRunner]]:
    """Run the steps once for each disk call, ending at that call; finally run them all."""
    for call in itertools.count(1):
        disk, runner = run_until_call(steps, segment_bytes, call)
        yield call, disk, runner
        if runner.pending is None:
            return


def run_until_call(
    steps: Iterable[Step], segment_bytes: int, cut_at: int
) -> tuple[RecordingDisk, StepRunner]:
    """Run the steps up to a disk call, or to their end if that comes first."""
    disk = RecordingDisk(random.Random(cut_at))
    disk.make_data_dir(DATA)
    runner = StepRunner(DiskFiles(disk), segment_bytes)
    disk.cut_after_calls = cut_at
    with contextlib.suppress(PowerCut):
        runner.run_steps(steps, BOOTSTRAPPED)
    disk.cut_after_calls = 0
    return disk, runner


def _interrupted(
    kind: str, where: str, left: Disk, history: History, runner: StepRunner
) -> PowerCutCase:
    """The case of a power cut during a step of this history, or after its last step."""
    states = runner.states + ([runner.pending] if runner.pending is not None else [])
    earlier = 1 if runner.pending is not None and runner.states else 0
    name = f"{history.name}, {where}"
    return PowerCutCase(
        kind, name, left, history.segment_bytes, states, earlier, bool(runner.states)
    )


class _FillingDisk(RecordingDisk):
    """Has no space left from one call on."""

    def __init__(self, rng: random.Random, full_at: int) -> None:
        super().__init__(rng)
        self._full_at = full_at

    def call(self) -> None:
        super().call()
        self.full = self.full or self.calls == self._full_at


def after_a_full_disk(history: History, most: int, rng: random.Random) -> Iterator[PowerCutCase]:
    """The disk fills up at any call; soon after it has space again, the power fails."""
    for call in itertools.count(1):
        disk = _FillingDisk(random.Random(call), call)
        disk.make_data_dir(DATA)

        def make_room(disk: Disk = disk) -> None:
            disk.full = False
            disk.cut_after_calls = rng.randint(1, _SOON)

        runner = StepRunner(DiskFiles(disk), history.segment_bytes, make_room)
        with contextlib.suppress(PowerCut):
            runner.run_steps(history.steps, BOOTSTRAPPED)
        if disk.calls < call:
            return
        for _, left in _crash_states(disk, history, most, rng):
            where = f"full at call {call}"
            yield _interrupted("full disk, then power cut", where, left, history, runner)


def after_a_kill(history: History, most: int, rng: random.Random) -> Iterator[PowerCutCase]:
    """The process is killed at any call and restarted; then the power fails."""
    for call, disk, runner in ended_at_each_call(history.steps, history.segment_bytes):
        state = _start_again(disk, history.segment_bytes, runner)
        for _, left in _crash_states(disk, history, most, rng):
            name = f"{history.name}, killed at call {call}"
            yield PowerCutCase(
                "kill, then power cut", name, left, history.segment_bytes, [state], 0, True
            )


def _start_again(disk: Disk, segment_bytes: int, killed: StepRunner) -> Model:
    """Start the next process, which creates a member if none exists yet."""
    files = DiskFiles(disk)
    if not exists(files):
        StepRunner(files, segment_bytes).run_steps([], BOOTSTRAPPED)
        return BOOTSTRAPPED
    states = killed.states[-1:] + ([killed.pending] if killed.pending is not None else [])
    # The error is reported later, when the case is checked.
    with contextlib.suppress(StorageError):
        storage, found = reopen(files, segment_bytes)
        states.sort(key=lambda state: bool(difference(storage, found, state)))
    return states[0]


def _crash_states(
    disk: RecordingDisk, history: History, most: int, rng: random.Random
) -> Iterator[tuple[str, Disk]]:
    for left in disk.crash_states(most, rng):
        yield "power cut, blocks of 512", left
    if history.segment_bytes > _LARGE_BLOCK:  # otherwise no file spans two blocks
        for left in disk.crash_states(most, rng, _LARGE_BLOCK):
            yield "power cut, of 4096", left


def check(cut: PowerCutCase) -> RecoveryResult:
    files = DiskFiles(cut.disk)
    try:
        there = exists(files)
    except Corrupt as error:
        return RecoveryResult(RecoveryOutcome.WRONG, f"the member is only partly created: {error}")
    if not there:
        return (
            RecoveryResult(RecoveryOutcome.WRONG, "the member is gone")
            if cut.created
            else RecoveryResult(RecoveryOutcome.NONE)
        )
    found = check_recovery(files, cut.segment_bytes, cut.states, cut.earlier)
    if found.outcome is RecoveryOutcome.REFUSED:
        return RecoveryResult(RecoveryOutcome.WRONG, f"refused: {found.reason}")
    return found

"""Mutants of the Ready loop's order: send, persist, apply, respond."""

from functools import partial
from typing import Any, Final

from jepsen_like.mutants.mutant import Function, Patch, SimRuns, define, replaces, wraps
from jepsen_like.mutants.situations import ROUGH
from kvraft.core.replica.ready_loop import ReadyLoop
from kvraft.core.storage import Storage
from kvraft.errors import DiskFull
lazy from kvraft.core.raft.ready import Persist

_LOST: Final = "refuses its undamaged disk|recovered less|promises what it has not saved"
_STILL: Final = "acknowledge no write"


@replaces(ReadyLoop, "_save")
def _saved_by_submitting(loop: ReadyLoop, persist: Persist) -> None:
    job = partial(loop._storage.save, persist.hard_state, persist.entries, True)
    loop._runtime.write_log(job, lambda _, error: None)
    loop._persisted(persist)


@replaces(ReadyLoop, "_save")
def _written_without_sync(loop: ReadyLoop, persist: Persist) -> None:
    def job() -> float:
        if persist.snapshot is not None:
            loop._storage.adopt_received(persist.snapshot)
        loop._storage.save(persist.hard_state, persist.entries, False)
        return 0.0

    loop._runtime.write_log(job, partial(loop._on_saved, persist))


@wraps(ReadyLoop, "_persist")
def _votes_without_sync(original: Function, loop: ReadyLoop, persist: Persist) -> None:
    if persist.entries or persist.snapshot is not None:
        original(loop, persist)
    else:
        loop._unsaved_hard_state = persist.hard_state
        loop._persisted(persist)


def _believed(kind: type[BaseException]) -> list[Patch]:
    original = ReadyLoop._on_saved

    def saved(loop: ReadyLoop, persist: Persist, took: Any, error: BaseException | None) -> None:
        if isinstance(error, kind):
            took, error = 0.0, None
        original(loop, persist, took, error)

    return [(ReadyLoop, "_on_saved", saved)]


def _full_disk_believed() -> list[Patch]:
    return _believed(DiskFull)


def _broken_disk_believed() -> list[Patch]:
    return _believed(BaseException)


@wraps(ReadyLoop, "_on_saved")
def _given_up_on_a_full_disk(
    original: Function, loop: ReadyLoop, persist: Persist, took: Any, error: BaseException | None
) -> None:
    if not isinstance(error, DiskFull):
        original(loop, persist, took, error)


@replaces(ReadyLoop, "_reject_writes")
def _exits_on_a_full_disk(loop: ReadyLoop, error: DiskFull) -> None:
    raise error


def _received_snapshot_not_adopted() -> list[Patch]:
    return [(Storage, "adopt_received", lambda storage, meta: None)]


@replaces(ReadyLoop, "_persisted")
def _promises_kept_back(loop: ReadyLoop, persist: Persist) -> None:
    loop._replica.persisted(persist)


_FULL: Final = ROUGH._replace(
    faults=("full disk", "cut power", "cut power to all"), fault_every_ms=200
)

MUTANTS: Final = (
    define(
        "saved by submitting", "A write counts as durable as soon as it is submitted to the disk.",
        _saved_by_submitting,
        SimRuns(ROUGH, _LOST),
    ),
    define(
        "written without sync", "Batches are written, but not synced.",
        _written_without_sync,
        SimRuns(ROUGH, _LOST),
    ),
    define(
        "votes without sync", "A batch without entries is not synced, though it holds a vote.",
        _votes_without_sync,
        SimRuns(ROUGH, _LOST + "|by a vote not saved"),
    ),
    define(
        "full disk believed", "A write that failed on a full disk counts as durable.",
        _full_disk_believed,
        SimRuns(_FULL, _LOST + "|do not follow log end"),
    ),
    define(
        "broken disk believed", "A batch whose sync failed counts as durable.",
        _broken_disk_believed,
        SimRuns(_FULL._replace(faults=("fsync failure", "cut power", "cut power to all")), _LOST),
    ),
    define(
        "given up on a full disk", "A write that failed on a full disk is not retried.",
        _given_up_on_a_full_disk,
        SimRuns(_FULL._replace(faults=("full disk",)), _STILL),
    ),
    define(
        "exit on a full disk", "A member exits if its disk is full, as after any other disk error.",
        _exits_on_a_full_disk,
        SimRuns(_FULL._replace(faults=("full disk",), safety_ms=3000), "although its disk works"),
    ),
    define(
        "received snapshot not adopted", "The log continues as if no snapshot had been received.",
        _received_snapshot_not_adopted,
        SimRuns(ROUGH._replace(snapshot_count=20), _LOST + "|do not follow log end"),
    ),
    define(
        "promises kept back", "Frames that waited for a sync are never sent.",
        _promises_kept_back,
        SimRuns(ROUGH, _STILL),
    ),
)  # fmt: skip

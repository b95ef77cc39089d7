"""Whether what a start made of a disk is right: the whole truth, an earlier part, or a refusal."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

from jepsen_like.sim.storage.history import DATA, Model, chunks, reopen
from kvraft.core.storage import Files, Recovered, Storage
from kvraft.errors import Corrupt, ForeignData, StorageError


class StartOutcome(StrEnum):
    WHOLE = "everything found"
    SHORTER = "an earlier end found, as of a write that never arrived"
    REFUSED = "refused"
    NONE = "no member yet"
    WRONG = "WRONG"


class StartVerdict(NamedTuple):
    outcome: StartOutcome
    reason: str = ""


def judge(files: Files, segment_bytes: int, states: Sequence[Model], earlier: int) -> StartVerdict:
    """Start from these files, twice, and compare with the last `states`.

    Of them the last one is expected; one of the `earlier` before it counts as SHORTER.
    """
    try:
        storage, found = reopen(files, segment_bytes)
    except StorageError as error:
        if isinstance(error, Corrupt | ForeignData):
            return StartVerdict(StartOutcome.REFUSED, str(error))
        return StartVerdict(StartOutcome.WRONG, f"ended with {error!r}")
    except Exception as error:
        return StartVerdict(StartOutcome.WRONG, f"did not refuse, but failed: {error!r}")
    verdict = _compare(storage, found, states, earlier)
    storage.close()
    if verdict.outcome is StartOutcome.WRONG:
        return verdict
    try:
        again, same = reopen(files, segment_bytes)
    except StorageError as error:
        return StartVerdict(StartOutcome.WRONG, f"the second start was refused: {error}")
    again.close()
    if same._replace(repaired=[]) != found._replace(repaired=[]):
        return StartVerdict(StartOutcome.WRONG, f"the second start found {same}, the first {found}")
    return verdict


def exists(files: Files) -> bool:
    """Whether a member is there; one that is only partly there raises Corrupt."""
    return Storage.exists(files, DATA)


def _compare(
    storage: Storage, found: Recovered, states: Sequence[Model], earlier: int
) -> StartVerdict:
    reasons = []
    for distance, state in enumerate(reversed(states[-1 - earlier :])):
        reason = difference(storage, found, state)
        if not reason:
            return StartVerdict(StartOutcome.SHORTER if distance else StartOutcome.WHOLE)
        reasons.append(reason)
    return StartVerdict(StartOutcome.WRONG, reasons[0])


def difference(storage: Storage, found: Recovered, state: Model) -> str:
    """Where a start's findings differ from a state; empty if nowhere."""
    reason = state.difference(found)
    if reason or found.snapshot is None:
        return reason
    content = b"".join(chunks(found.snapshot, dict(state.snapshots)[found.snapshot]))
    same = b"".join(storage.read_snapshot(found.snapshot)) == content
    return "" if same else f"another content of {found.snapshot}"

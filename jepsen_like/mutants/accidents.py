"""Mutants of the rules that keep a restore or an empty start from misleading clients."""

from __future__ import annotations

from typing import Final

from jepsen_like.mutants.mutant import SimRuns, define, replaces
from jepsen_like.sim.config import SimConfig
from kvraft.tools.admin import new_cluster
from kvraft.tools.admin.new_cluster import VerifiedBackup

_RESTORE: Final = SimConfig(
    safety_ms=500, clients=2, check_core=False, clock_fault="a suspend", clock_event="a restore"
)


@replaces(new_cluster, "bump_revision")
def _restore_keeps_the_index(verified: VerifiedBackup, amount: int) -> VerifiedBackup:
    return verified


MUTANTS: Final = (
    define(
        "restore keeps the index", "A restore takes the index back, so watches miss changes.",
        _restore_keeps_the_index, SimRuns(_RESTORE, "a v2 watch resumes after a restore"),
    ),
)  # fmt: skip

"""Mutants of the rules that keep a restore or an empty start from misleading clients."""

from typing import Final

from jepsen_like.mutants.mutant import Function, LayerRuns, SimRuns, define, replaces, wraps
from jepsen_like.sim.config import SimConfig
from kvraft.core.replica.reads import Readiness
from kvraft.server.bootstrap import replica_builder
from kvraft.tools.admin import new_cluster
from kvraft.tools.admin.new_cluster import VerifiedBackup

_RESTORE: Final = SimConfig(
    safety_ms=500, clients=2, check_core=False, clock_fault="a suspend", clock_event="a restore"
)


@replaces(new_cluster, "bump_revision")
def _restore_keeps_the_index(verified: VerifiedBackup, amount: int) -> VerifiedBackup:
    return verified


@replaces(Readiness, "rejects_caller")
def _founder_accepts_any_caller(readiness: Readiness) -> bool:
    return False


@wraps(replica_builder, "raft_settings")
def _is_never_blank(original: Function, *args: object) -> object:
    return original(*args)._replace(initial_term=0)


_HIDDEN: Final = "has not found an acknowledged key"

MUTANTS: Final = (
    define(
        "emptied founder keeps serving", "A member that has always been alone accepts a peer.",
        _founder_accepts_any_caller, LayerRuns("empty-start", _HIDDEN),
    ),
    define(
        "node in memory is never blank", "A node that returns empty counts for the quorum.",
        _is_never_blank, LayerRuns("empty-start", _HIDDEN),
    ),
    define(
        "restore keeps the index", "A restore takes the index back, so watches miss changes.",
        _restore_keeps_the_index, SimRuns(_RESTORE, "a v2 watch resumes after a restore"),
    ),
)  # fmt: skip

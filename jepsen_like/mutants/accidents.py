"""Mutants of the rules that keep a recovery or an empty start from misleading clients."""

from typing import Any, Final

from jepsen_like.mutants.mutant import (
    Function,
    LayerRuns,
    OneTest,
    SimRuns,
    define,
    replaces,
    wraps,
)
from jepsen_like.sim.config import SimConfig
from kvraft.core.replica.reads import Readiness
from kvraft.core.store.store import Store
from kvraft.server.bootstrap import force_new_cluster, replica_builder
from kvraft.tools.admin import new_cluster
from kvraft.tools.admin.new_cluster import VerifiedBackup
from kvraft_cli.mirror import engine

_RESTORE: Final = SimConfig(
    safety_ms=500, clients=2, check_core=False, clock_fault="a suspend", clock_event="a restore"
)
_REPLACED: Final = SimConfig(
    safety_ms=500, clients=1, v3_clients=1, faults=(), check_core=False, replacements=2
)


@replaces(force_new_cluster, "raise_index")
def _force_keeps_the_index(storage: Any, recovered: Any, store: Any, machine: Any) -> Any:
    return recovered


@wraps(Store, "raise_index")
def _raises_only_v2(original: Function, store: Store, amount: int) -> None:
    v3, store.v3 = store.v3, None
    original(store, amount)
    store.v3 = v3


@wraps(Store, "raise_index")
def _accepts_any_watch(original: Function, store: Store, amount: int) -> None:
    original(store, amount)
    store.history.slots.clear()


@replaces(engine, "_require_no_recovery")
def _sync_follows_a_recovery(known_index: int, index: int) -> None:
    """Any higher index continues the history."""


@replaces(new_cluster, "bump_revision")
def _restore_keeps_the_index(verified: VerifiedBackup, amount: int) -> VerifiedBackup:
    return verified


@wraps(new_cluster, "check_bump")
def _compares_only_v2(original: Function, replaced: Any, source: Any, amount: int) -> None:
    original(replaced, source._replace(v3_revision=0), amount)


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
    define(
        "second restore lowers the revision",
        "A restore compares only the v2 index with that of the data that it replaces.",
        _compares_only_v2,
        OneTest(
            "tests/tools/admin/test_new_cluster.py"
            "::test_advice_covers_the_counter_that_is_further_ahead",
            "Regex pattern did not match",
        ),
    ),
    define(
        "forced cluster keeps the index",
        "A new cluster that is forced from a lagging survivor repeats fencing tokens.",
        _force_keeps_the_index,
        SimRuns(_REPLACED, "a v2 fencing token goes .* resumes after a forced new cluster"),
    ),
    define(
        "recovery keeps the revision", "A recovery raises the v2 index, but not the v3 revision.",
        _raises_only_v2,
        SimRuns(_REPLACED, "a v3 fencing token goes .* v3 watch resumes after a forced"),
    ),
    define(
        "forced cluster accepts old watches", "After a recovery, a v2 watch skips the lost writes.",
        _accepts_any_watch, SimRuns(_REPLACED, "a v2 watch resumes after a forced new cluster"),
    ),
    define(
        "sync follows a forced cluster", "`sync` deletes the last copy of the lost keys.",
        _sync_follows_a_recovery,
        OneTest(
            "tests/cli/mirror/test_engine.py::test_target_keeps_the_keys_that_a_recovery_has_lost",
            "DID NOT RAISE", ("watch",),
        ),
    ),
)  # fmt: skip

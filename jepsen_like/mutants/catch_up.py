"""Mutants of log retention: a member or observer on a slow link does not catch up."""

from typing import Final

from jepsen_like.mutants.mutant import Function, SimRuns, define, replaces, wraps
from jepsen_like.sim.config import SimConfig, with_catch_up
from kvraft.core.replica.retention import LogRetention
lazy from kvraft.core.raft.backlog import Backlog

SLOW_MEMBER: Final = with_catch_up(
    SimConfig(safety_ms=500, snapshot_count=15, memory_log_bytes=0, check_core=False)
)
SLOW_OBSERVER: Final = SLOW_MEMBER._replace(observers=1)


@wraps(LogRetention, "backlogs")
def _ignores_members(original: Function, retention: LogRetention) -> dict[Backlog, int | None]:
    return {backlog: None for backlog, member in original(retention).items() if member is None}


@wraps(LogRetention, "backlogs")
def _ignores_observers(original: Function, retention: LogRetention) -> dict[Backlog, int | None]:
    return {backlog: member for backlog, member in original(retention).items() if member}


@replaces(LogRetention, "retained_index")
def _retains_no_segments(retention: LogRetention) -> None:
    return None


MUTANTS: Final = (
    define(
        "compaction during a member's transfer",
        "A leader compacts the entries that follow the snapshot which a member is receiving.",
        _ignores_members,
        SimRuns(SLOW_MEMBER, r"member \d+ needed a second snapshot"),
    ),
    define(
        "compaction during an observer's transfer",
        "A source compacts the entries that follow the snapshot which an observer is receiving.",
        _ignores_observers,
        SimRuns(SLOW_OBSERVER, r"observer \d+ needed a second snapshot"),
    ),
    define(
        "purge during a transfer",
        "The WAL segments that a member or observer still needs are purged.",
        _retains_no_segments,
        SimRuns(SLOW_MEMBER, "cannot read back the log"),
        SimRuns(SLOW_OBSERVER, "cannot read back the log"),
    ),
)

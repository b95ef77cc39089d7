"""Mutants of the handling of a slow or hung disk: it holds up the cluster, or leadership flaps."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from jepsen_like.mutants.mutant import Function, ProcessRun, SimRuns, define, replaces, wraps
from jepsen_like.sim.config import SimConfig
from kvraft.core.raft.disk_lag import DiskLag
from kvraft.core.raft.progress import Progress

if TYPE_CHECKING:
    from kvraft.core.raft.log import RaftLog


def _during(fault: str, expects: str, *, at_leader: bool = True) -> SimRuns:
    config = SimConfig(safety_ms=500, clients=2, check_core=False, progress_fault=fault)
    return SimRuns(config._replace(progress_at_leader=at_leader), expects)


@replaces(DiskLag, "tick")
def _never_transfers(lag: DiskLag, log: RaftLog, quorum_index: int) -> bool:
    return False


@replaces(DiskLag, "tick")
def _transfers_when_behind(lag: DiskLag, log: RaftLog, quorum_index: int) -> bool:
    return quorum_index > log.durable + 1


@wraps(DiskLag, "tick")
def _ignores_followers(original: Function, lag: DiskLag, log: RaftLog, quorum_index: int) -> bool:
    return bool(original(lag, log, log.last))


@replaces(Progress, "is_saturated")
def _never_saturated(progress: Progress) -> bool:
    return False


MUTANTS: Final = (
    define(
        "no transfer from a faulty disk",
        "A leader whose disk hangs or is slow stays leader.",
        _never_transfers,
        _during("hung disk", "no healthy member leads"),
        _during("slow disk", "no healthy member leads"),
        ProcessRun("disk of the leader hangs", 3, "no healthy member leads"),
    ),
    define(
        "transfer on every slow sync",
        "A leader transfers leadership as soon as its disk is behind those of the others.",
        _transfers_when_behind,
        _during("one slow sync", "leadership flaps with one slow sync"),
    ),
    define(
        "transfer although all disks are slow",
        "A leader judges its disk without comparing it with those of its followers.",
        _ignores_followers,
        _during("all disks slow", "leadership flaps with all disks slow"),
    ),
    define(
        "heartbeats reopen the window",
        "Each heartbeat reply lets a leader send more entries to a follower whose disk hangs.",
        _never_saturated,
        _during("hung disk", "unwritten bytes, with a hung disk", at_leader=False),
    ),
)

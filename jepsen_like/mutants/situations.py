"""Simulator configurations that expose bugs quickly, and scripts for specific situations.

The core's invariant checks are disabled in them: a mutant must be caught by what clients and disks
can observe. The seed decides which member leads, and a script fits only some leaders; hence the
number of seeds.
"""

from typing import Any, Final

from jepsen_like.base import MILLISECOND_NS, SECOND_NS
from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.nemesis import Action
from jepsen_like.sim.operator import NAMES
from jepsen_like.sim.world import EPOCH_NS
from kvraft.core import ids
from kvraft.core.replica.outcomes import ChangeKind

RESTARTS: Final = ("kill", "kill leader", "cut power", "cut power to all", "kill in Ready loop")
CUTS: Final = ("partition", "isolate leader", "one-way partition", "pause", "message loss")
ROUGH: Final = SimConfig(
    faults=RESTARTS + CUTS, fault_every_ms=400, safety_ms=8_000, think_ms=30, snapshot_count=50,
    check_core=False,
)  # fmt: skip
CHANGING: Final = ROUGH._replace(change_every_ms=150, snapshot_count=100)


def at(time_ms: int, name: str, **details: Any) -> Action:
    return Action(time_ms * MILLISECOND_NS, name, details)


def cut(time_ms: int, side: list[int], others: list[int]) -> Action:
    """No frame passes between two sides from now on."""
    return at(time_ms, "partition", side=side, others=others, into=True, out=True)


def add(time_ms: int, url: str) -> Action:
    """Request an addition at member 1."""
    return at(time_ms, NAMES[ChangeKind.ADD], ask=1, urls=[url])


def remove(time_ms: int, member: int) -> Action:
    """Request a removal at member 1."""
    return at(time_ms, NAMES[ChangeKind.REMOVE], ask=1, member=member)


CALM: Final = ROUGH._replace(faults=(), change_every_ms=1000, safety_ms=5_000)
"""For scripts with changes of the membership: in the end all members are healed."""

_NEWCOMER_URL: Final = "http://m9:2380"
_ADDED_MS: Final = 1_500
NEWCOMER: Final = ids.member_id(
    (_NEWCOMER_URL,), "", (EPOCH_NS + _ADDED_MS * MILLISECOND_NS) // SECOND_NS
)

CUT_OFF_WITH_A_LEARNER: Final = (
    add(_ADDED_MS, _NEWCOMER_URL),
    cut(2_000, [1, NEWCOMER], [2, 3]),
    at(2_100, "start member", member=NEWCOMER),
)
"""Member 1, if it leads, can reach only a learner."""

CUT_OFF_WITH_A_REMOVED_MEMBER: Final = (
    remove(1_500, 4),
    cut(2_500, [1, 4], [2, 3]),
)
"""Member 1 of four, if it leads, has only a member that it has removed."""

REMOVED_BEFORE_A_POWER_CUT: Final = (
    remove(2_000, 2),
    at(2_150, "cut power", member=1, calls=0, mode="nothing", chance=0, ms=100),
)
"""Of two members one is removed; then the other one's machine stops."""

FOLLOWER_RUNS_AHEAD: Final = (
    cut(2_500, [3], [1, 2]),
    *(at(ms, "start election", members=[3]) for ms in range(3_000, 5_000, 200)),
)
"""Member 3, if it does not lead, campaigns alone for many terms."""

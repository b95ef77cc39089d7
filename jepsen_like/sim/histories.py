"""The checker for what observers claim, also across the replacement of a cluster's history.

An observer claims that it has all entries that were committed some time ago. Its state must then be
that of a history which was the cluster's at that time or later, at an index that is high enough.
Stores are compared by their digests, independently of the log checksum under test.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, Final

from jepsen_like.base import MILLISECOND_NS, SECOND_NS, Violation
from jepsen_like.sim.state_comparison import StateComparison

if TYPE_CHECKING:
    from jepsen_like.check.commands import Tally
    from jepsen_like.sim.observer import Observer
    from jepsen_like.sim.world import World
    from kvraft.core.raft.entry import Entry
    from kvraft.core.replica.replica import Replica
    from kvraft.core.store.store import Store

DRIFT_NS: Final = 200 * MILLISECOND_NS  # two clocks drift apart by 1%, for seconds, at each level


class LogHistory(StateComparison):
    """One history of the cluster: the digest at each index, and when it was first applied."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.began_ns = world.now_ns
        self.ended_ns: int | None = None
        self.digests: dict[int, bytes] = {}
        self._applied_ns: dict[int, int] = {}

    def apply(
        self, replica: Replica, committed: list[Entry], every: int, tally: Tally | None = None
    ) -> None:
        for entry in committed:
            replica.apply([entry])
            self.compare_digest(entry.index, replica.store)

    def compare_digest(self, applied: int, store: Store) -> None:
        if applied not in self.digests:
            self.digests[applied] = store.digest()
            self._applied_ns[applied] = self._world.now_ns

    def committed_at(self, time_ns: int) -> int:
        indices = (index for index, at_ns in self._applied_ns.items() if at_ns <= time_ns)
        return max(indices, default=0)


def claimed_ns(observer: Observer) -> int:
    """The time up to which the observer claims to have everything, less the error of clocks."""
    behind_ns = int(observer.state.behind_s() * SECOND_NS)
    return observer.world.now_ns - behind_ns - behind_ns // 100 - DRIFT_NS


def check_claim(observer: Observer) -> None:
    """Raise Violation unless the observer has a prefix of the log, and is as current as it claims.

    Until the first replacement, `StateComparison` checks the prefix entry by entry.
    """
    if not observer.state.confirmed:
        return
    cluster, applied = observer.cluster, observer.replica.applied_index
    time_ns = claimed_ns(observer)
    claim = f"observer {observer.name} claims to be {observer.state.behind_s():.2f} s behind"
    if not cluster.histories:
        committed = bisect_right(cluster.agreed.entries, time_ns, key=lambda entry: entry.at_ns)
    else:
        digest = observer.state.digest()
        matching = [
            history.committed_at(time_ns)
            for history in cluster.histories
            if history.digests.get(applied) == digest
            and (history.ended_ns is None or history.ended_ns >= time_ns)
        ]
        if not matching:
            raise Violation(f"{claim}, but its log up to {applied} is no prefix of the cluster's")
        committed = min(matching)
    if applied < committed:
        raise Violation(f"{claim}, but is at index {applied}, and {committed} was committed before")

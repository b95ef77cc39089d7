"""Checks `--member-max-behind`: a member that accepts clients was current within that limit."""

from collections import deque

from jepsen_like.base import Violation
from kvraft.core.replica.staleness import Staleness
lazy from jepsen_like.sim.member import Member


class CheckedStaleness:
    """The production `Staleness` of one incarnation, compared with the agreed log."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._staleness = Staleness(member.replica)
        settings = member.replica.settings
        self._limit_s = settings.max_behind_s
        # These are the lengths of the agreed log at the last ticks. The limit is counted in ticks,
        # because docs/operations/failures.md excludes the time for which a process is paused.
        self._lengths = deque([0], maxlen=self._limit_s * 1000 // settings.tick_ms + 1)

    def tick(self) -> None:
        self._lengths.append(len(self._member.cluster.agreed.entries))
        self._staleness.tick()

    def rejection_reason(self) -> str:
        return self._staleness.rejection_reason()

    def accepts_clients(self) -> bool:
        """Whether clients may stay. Raises Violation if they may, but the member is too stale."""
        if self.rejection_reason():
            return False
        member = self._member
        if self._limit_s and member.replica.applied_index < self._lengths[0]:
            raise Violation(
                f"member {member.number} serves at log index {member.replica.applied_index}, "
                f"but {self._lengths[0]} was applied more than {self._limit_s} s ago"
            )
        return True

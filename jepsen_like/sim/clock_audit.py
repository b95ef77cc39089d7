"""How early a key may expire after an outage, according to the manual.

If no voter has received the last leader's time since its start, the new leader measures the
downtime by the earliest wall clock of its majority. Keys then expire early by as much as that clock
is ahead of the clock of the leader before. After a restore, or if a snapshot has replaced the last
stamp, only the median clock is known, and takes that place. Every other election must ignore
the wall clocks.
"""

from statistics import median_low
from typing import NamedTuple

from kvraft.core.raft.core import Role
from kvraft.core.raft.message import Heartbeat
from kvraft.core.raft.quorum import majority
from kvraft.core.replica.log_time import last_stamp
lazy from jepsen_like.sim.member import Member


class _Reading(NamedTuple):
    """The error of a leader's wall clock at one time."""

    at_ns: int
    error_ns: int
    ends_outage: bool


class ClockAudit:
    """Records the leaders' wall clocks, and the elections that end an outage."""

    def __init__(self) -> None:
        self._readings: list[_Reading] = []
        # For each member, this is the last term whose time it has received since its start.
        self._known_terms: dict[int, int] = {}
        self._start_errors_ns: dict[int, int] = {}
        self._log_terms: dict[int, int] = {}  # of the last entry before the member led
        self._lacks_stamp: dict[int, bool] = {}  # at the member's start

    def started(self, member: Member) -> None:
        self._known_terms[member.number] = 0
        self._start_errors_ns[member.number] = member.clock.wall_offset_ns
        log = member.replica.core.log
        self._log_terms[member.number] = log.last_term()
        is_whole_log = log.first - 1 == log.compacted
        self._lacks_stamp[member.number] = is_whole_log and last_stamp(log.entries) is None

    def received(self, member: Member, frame: object) -> None:
        if type(frame) is Heartbeat and frame.term >= member.replica.core.term:
            self._known_terms[member.number] = frame.term

    def step(self, member: Member) -> None:
        core, number = member.replica.core, member.number
        if core.role is not Role.LEADER:
            self._log_terms[number] = core.log.last_term()
            return
        now_ns, error_ns = member.world.now_ns, member.clock.wall_offset_ns
        if self._known_terms[number] != core.term and self._lacks_time(member):
            if self._lacks_stamp[number]:
                members = member.cluster.members
                self.note_median([members[one] for one in core.membership.voters if one in members])
            self._readings.append(_Reading(now_ns, self._outage_error_ns(member), ends_outage=True))
        self._known_terms[number] = core.term
        self._readings.append(_Reading(now_ns, error_ns, ends_outage=False))

    def _outage_error_ns(self, leader: Member) -> int:
        """Return the error of the earliest clock, if the fastest ones have elected this leader."""
        members, voters = leader.cluster.members, leader.replica.core.membership.voters
        errors_ns = {
            number: max(members[number].clock.wall_offset_ns, start_ns)
            for number, start_ns in self._start_errors_ns.items()
            if number in voters or number == leader.number
        }
        own_ns = errors_ns.pop(leader.number)
        return min([own_ns, *sorted(errors_ns.values(), reverse=True)[: majority(len(voters)) - 1]])

    def note_median(self, members: list[Member]) -> None:
        """A snapshot keeps only the median offset, so a clock is fast if it is ahead of that."""
        error_ns = median_low(member.clock.wall_offset_ns for member in members)
        self._readings.append(_Reading(members[0].world.now_ns, error_ns, ends_outage=False))

    def _lacks_time(self, leader: Member) -> bool:
        """Whether this leader, and enough voters to elect it, lack the last leader's time."""
        term = max(self._log_terms[leader.number], 1)
        voters = leader.replica.core.membership.voters
        unaware = [number for number in voters if self._known_terms.get(number, 0) < term]
        return leader.number in unaware and len(unaware) >= majority(len(voters))

    def excused_ns(self, from_ns: int, until_ns: int) -> int:
        """Return how much the outages between these times may have taken from a TTL."""
        excused_ns, errors_ns = 0, []
        for reading in self._readings:
            if from_ns <= reading.at_ns <= until_ns:
                errors_ns.append(reading.error_ns)
                if reading.ends_outage:
                    excused_ns += reading.error_ns - min(errors_ns)
        return excused_ns

"""The members and observers of one run, their shared state, and the conditions for convergence.

The cluster owns the agreed log, the ledger and the network, and restarts members that have exited.
It is independent of clients and of fault injection.
"""

from collections.abc import Iterable
from functools import partial

from jepsen_like.base import MILLISECOND_NS, Violation
from jepsen_like.check.committed_log import CommittedLog, TagOf
from jepsen_like.sim.auth import AuthWorkload
from jepsen_like.sim.clock_audit import ClockAudit
from jepsen_like.sim.excuses import Excuse
from jepsen_like.sim.ledger import Ledger
from jepsen_like.sim.member import Member
from jepsen_like.sim.net import Network
from jepsen_like.sim.observer import FIRST_NUMBER, Observer
from jepsen_like.sim.state_comparison import LogHistory, MarkAudit, ReferenceStates
from jepsen_like.sim.v3_audit import V3Audit
from jepsen_like.sim.world import World
from kvraft.core.raft import invariants
from kvraft.core.raft.core import Role
from kvraft.core.raft.quorum import majority
from kvraft.core.replica.outcomes import MemberInfo
lazy from jepsen_like.sim.client_watches import WatchOwner
lazy from jepsen_like.sim.config import SimConfig

type Source = Member | Observer
"""A process that observers can follow and clients can send requests to."""


def voters_known_to(members: Iterable[Member]) -> set[int]:
    """The voters according to the member that has applied the most, whether or not it runs."""
    cores = [member.replica.core for member in members if hasattr(member, "replica")]
    return set(max(cores, key=lambda core: core.applied).membership.voters) if cores else set()


class Cluster:
    def __init__(self, world: World, config: SimConfig) -> None:
        self.world = world
        self.config = config
        self.network = Network(world, config.link_bytes_per_s)
        self.agreed = CommittedLog(TagOf(), lambda: world.now_ns)
        self.ledger = Ledger()
        self.clocks = ClockAudit()
        self.marks = MarkAudit()  # of the present history
        self.v3 = V3Audit(world, self.agreed)
        self.reference = ReferenceStates(self.v3 if config.v3_clients else None)
        self.auth = AuthWorkload(self)
        self.without_clients: set[int] = set()  # members that no client reaches
        # The liveness phase sets this flag. From then on, only healed members are restarted.
        self.frozen = False
        self._rng = world.rng("cluster")
        self._owners: dict[int, list[WatchOwner]] = {}
        numbers = range(1, config.members + 1)
        self.initial_members = [
            MemberInfo(number, f"m{number}", (f"http://m{number}:2380",), ()) for number in numbers
        ]
        self.members: dict[int, Member] = {
            info.id: Member(self, info.id, info.name) for info in self.initial_members
        }
        self.observers: dict[int, Observer] = {
            number: Observer(self, number)
            for number in range(FIRST_NUMBER, FIRST_NUMBER + config.observers)
        }
        self.healed: list[Member] = []
        self.histories: list[LogHistory] = []  # from the phase of replacements on

    def start(self) -> None:
        """Start all members and observers, each after a random delay."""
        for member in self.members.values():
            delay_ns = self._rng.randint(0, 50) * MILLISECOND_NS
            if self.config.late_start_ms and member.ordinal == self.config.members:
                member.starts_late = True
                delay_ns += self.config.late_start_ms * MILLISECOND_NS
                self.world.after(delay_ns, partial(self._start_unless_frozen, member))
            else:
                self.world.after(delay_ns, member.start)
        for observer in self.observers.values():
            self.world.after(observer.rng.randint(0, 2000) * MILLISECOND_NS, observer.start)
        self.auth.start()

    def _start_unless_frozen(self, member: Member) -> None:
        if not self.frozen:
            member.start()

    def join(self, number: int) -> Member:
        """The process of a member that has been added to the running cluster."""
        member = self.members[number] = Member(self, number, f"m{len(self.members) + 1}")
        member.joins = True
        member.known = self.agreed.added - self.agreed.removed - {number}
        return member

    def source(self, number: int) -> Source:
        """The member or observer with this number."""
        return self.observers[number] if number in self.observers else self.members[number]

    def is_removed(self, number: int) -> bool:
        """Whether a removal of this member has been applied anywhere."""
        return number in self.agreed.removed

    def staying(self) -> list[Member]:
        """The members that are neither removed nor permanently lost."""
        return [
            member
            for member in self.members.values()
            if not (member.lost or member.gone or self.is_removed(member.number))
        ]

    def restart_later(self, member: Source, down_ms: int | None = None) -> None:
        """Have the supervisor restart a process that a fault has ended."""
        if down_ms is None:
            down_ms = self._rng.choice((1, 20, 100, 500, 2000))
        self.world.after(down_ms * MILLISECOND_NS, lambda: self._restart(member))

    def _restart(self, member: Source) -> None:
        if not self.frozen or member in self.healed:
            member.start()

    # --- watchers -----------------------------------------------------------------------

    def own(self, member: Source, owner: WatchOwner) -> None:
        self._owners.setdefault(member.number, []).append(owner)

    def owners_at(self, member: Source) -> list[WatchOwner]:
        """Remove and return the watches that end with this process."""
        return self._owners.pop(member.number, [])

    def live_owners(self) -> list[tuple[Source, WatchOwner]]:
        return [
            (self.source(number), owner)
            for number, owners in self._owners.items()
            for owner in owners
        ]

    # --- health -------------------------------------------------------------------------

    def running(self) -> list[Member]:
        return [member for member in self.members.values() if member.up]

    def leader(self) -> Member | None:
        """The running leader of the highest term, if any."""
        leaders = [one for one in self.running() if one.replica.core.role is Role.LEADER]
        return max(leaders, key=lambda one: one.replica.core.term, default=None)

    def quorum(self) -> int:
        return len(self.members) // 2 + 1

    def has_quorum(self, members: list[Member]) -> bool:
        """Whether these members are a majority of the voters.

        Assumption "majority" in docs/guarantees.md: until one of them has applied a membership
        change, they must also be a majority of the earlier voters.
        """
        numbers = {member.number for member in members}
        both = voters_known_to(self.members.values()), voters_known_to(members)
        return all(len(numbers & voters) >= majority(len(voters)) for voters in both)

    def excuses_expiry(self, early_ns: int, from_ns: int, until_ns: int | None = None) -> bool:
        """Whether a TTL may end this early, given the outages between these times."""
        if early_ns > self.clocks.excused_ns(from_ns, until_ns or self.world.now_ns):
            return False
        if early_ns > 0:
            self.world.excuses.add(Excuse.CLOCKS_AHEAD_IN_OUTAGE)
        return True

    def check(self) -> None:
        """The invariants that need more than one member."""
        if not self.config.check_core:
            return
        wiped = [member.number for member in self.members.values() if member.emptied]
        cores = [member.replica.core for member in self.running()]
        invariants.check_cluster(cores)
        invariants.check_intact(cores, wiped)

    def heal(self, members: list[Member]) -> int:
        """End all faults for these members, and stop the others permanently.

        Returns the time when the last fault is over: a slow disk still finishes its current job.
        """
        self.frozen = True
        self.healed = members
        self._remove_quota()
        network = self.network
        network.heal()
        self.without_clients.clear()
        chosen = {member.number for member in members}
        for member in self.members.values():
            member.disk.full = False
            member.disk.fail_next_sync = False
            member.disk.cut_after_calls = 0
            member.only_killed = False
            member.recovery_cuts.clear()
            member.slow_disk_ns = member.sync_delay_ns = member.log_sync_ns = 0
            member.disk_hung = False
            member.steps_until_kill = 0
            member.resume()
            if member.number not in chosen and member.up:
                member.kill()
        for observer in self.observers.values():
            observer.resume()
        processes: list[Source] = [*members, *self.observers.values()]
        for process in processes:
            if not process.up:
                self.world.after(50 * MILLISECOND_NS, process.start)
        busy = [
            max(member.wal_queue.ends_ns, member.snapshot_queue.ends_ns)
            for member in members
            if member.up
        ]
        return max([self.world.now_ns, *busy])

    def _remove_quota(self) -> None:
        """Assumption "healthy" in docs/guarantees.md: the quota has room for the writes."""
        self.config = self.config._replace(v2_quota_bytes=0)
        for member in self.running():
            member.replica.settings = member.replica.settings._replace(quota_bytes=0)

    def converged(self) -> bool:
        """Whether all healed members have applied the whole log, under one leader."""
        leader = self.leader()
        if leader is None or any(not member.up for member in self._healed()):
            return False
        applied = {member.replica.applied_index for member in self._healed()}
        return applied == {leader.replica.core.commit}

    def observers_caught_up(self) -> bool:
        """Whether all observers have applied the whole log."""
        last = len(self.agreed.entries)
        return all(one.up and one.replica.applied_index == last for one in self.observers.values())

    def learners(self) -> list[int]:
        """The healed members that the leader has yet to promote, without a client's request."""
        leader = self.leader()
        if leader is None:
            return []
        learners, members = leader.replica.core.membership.learners, leader.replica.members
        due = [number for number in learners if not members[number].awaits_promotion]
        return [member.number for member in self._healed() if member.number in due]

    def _healed(self) -> list[Member]:
        """The healed members that have not been removed since."""
        return [member for member in self.healed if not self.is_removed(member.number)]

    def check_converged(self) -> None:
        """After healing: everything agreed is applied everywhere, to the same state."""
        for member in self._healed():
            if member.replica.applied_index < len(self.agreed.entries):
                raise Violation(
                    f"member {member.number} is at index {member.replica.applied_index}, but "
                    f"{len(self.agreed.entries)} entries were applied in the cluster"
                )
            member.check_digest()
        for observer in self.observers.values():
            observer.state.check_digest()

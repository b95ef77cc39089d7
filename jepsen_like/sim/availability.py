"""Checks the guarantee of availability: writes succeed within 10 election timeouts.

Each healthy member gets a write at every tick, until it has acknowledged one. So the result does
not depend on the pauses and timeouts of the workload's clients. The liveness phase checks this once
the faults end, and the progress phase again and again while a minority stays faulty.

A member that waits for a catch-up gets only one write per second. Each write extends the log that
the lagging members must fetch, so a write per tick and member could outrun a slow disk.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.sim.excuses import Excuse
from kvraft.core.replica.staleness import TOO_STALE
from kvraft.core.store.event import Event
from kvraft.core.store.request import Op, Request
lazy from jepsen_like.sim.cluster import Cluster
lazy from jepsen_like.sim.member import Member

# This is the number in docs/guarantees.md.
AVAILABLE_TIMEOUTS: Final = 10
# Catching up may extend the wait by this much in total. Without a limit, a member that never
# catches up would pass.
MAX_CATCH_UP_NS: Final = 30 * SECOND_NS
# In the second half of that time, the workload's clients pause this long between requests.
SLOW_THINK_MS: Final = 1000
WRITE: Final = Request(Op.SET, b"/_available")


def expect_writes(
    cluster: Cluster,
    members: list[Member],
    situation: str,
    since_ns: int = 0,
    is_majority: Callable[[], bool] = lambda: True,
) -> None:
    """Run until each of these healthy members has acknowledged a write. Raises Violation.

    The time counts from `since_ns`, if that is later than now. Nothing is expected once a
    membership change has made `is_majority` false.
    """
    world, config = cluster.world, cluster.config
    budget_ns = AVAILABLE_TIMEOUTS * config.election_ns
    deadline_ns = max(world.now_ns, since_ns) + budget_ns
    # This is the time for which each member has waited for a catch-up.
    excused_ns: Counter[Member] = Counter()
    # These members have acknowledged a write, or need not.
    done: set[int] = set()
    acknowledged = False
    # These members wait for a catch-up, of their own or of the quorum.
    delayed: list[Member] = []
    next_write_ns: Counter[Member] = Counter()

    def on_outcome(number: int, outcome: object) -> None:
        nonlocal acknowledged
        if isinstance(outcome, Event):
            acknowledged = True
            done.add(number)

    while is_majority():
        staying = [one for one in members if not cluster.is_removed(one.number)]
        if any(one.number not in done for one in members if one not in staying):
            world.excuses.add(Excuse.MEMBER_REMOVED)
        # The guarantee covers only the members that reach the leader, but at least one.
        if (leader := cluster.leader()) is not None:
            reaches = partial(cluster.network.reachable, leader.number)
            if unreachable := {one.number for one in staying if not reaches(one.number)} - done:
                world.excuses.add(Excuse.LEADER_UNREACHABLE)
                done.update(unreachable)
        waiting = [one for one in staying if not (acknowledged and one.number in done)]
        if not waiting:
            break
        if late := [one.number for one in waiting if world.now_ns >= deadline_ns + excused_ns[one]]:
            raise Violation(
                f"members {late} acknowledge no write within "
                f"{AVAILABLE_TIMEOUTS} election timeouts, {situation}"
            )
        if world.now_ns >= deadline_ns:
            world.excuses.add(Excuse.CATCHING_UP)
        for member in waiting:
            if member in delayed and world.now_ns < next_write_ns[member]:
                continue
            if member.up and (member.accepting() or _excuse_staleness(member, leader)):
                next_write_ns[member] = world.now_ns + SECOND_NS
                write = partial(member.replica.propose, WRITE, partial(on_outcome, member.number))
                member.deliver(member.incarnation, write)
        # Assumption "healthy" in docs/guarantees.md: a member that lags far must first catch up.
        if delayed := [one for one in waiting if leader and _is_catching_up(leader, one)]:
            if not cluster.has_quorum([one for one in staying if one not in delayed]):
                delayed = waiting
            for member in delayed:
                excused_ns[member] = min(excused_ns[member] + config.tick_ns, MAX_CATCH_UP_NS)
            # Assumption "catches up" in docs/guarantees.md: the writes are slower than the disks.
            if max(excused_ns.values()) > MAX_CATCH_UP_NS // 2:
                world.excuses.add(Excuse.CLIENTS_SLOWED)
                cluster.config = config._replace(think_ms=SLOW_THINK_MS)
        next_deadline_ns = deadline_ns + min(excused_ns[one] for one in waiting)
        world.run_until(min(world.now_ns + config.tick_ns, next_deadline_ns))
    else:
        world.excuses.add(Excuse.NO_HEALTHY_MAJORITY)
    cluster.config = config


def _is_catching_up(leader: Member, member: Member) -> bool:
    """Whether the member needs a snapshot, or entries that the leader has only on its disk."""
    progress = leader.replica.core.progress.get(member.number)
    return progress is not None and progress.backlog is not None


def _excuse_staleness(member: Member, leader: Member | None) -> bool:
    """Whether the leader's slow network alone explains why the member rejects its clients.

    That is the exception for `--member-max-behind` in docs/guarantees.md. The member's writes must
    still commit.
    """
    limit_ns = member.replica.settings.max_behind_s * SECOND_NS
    if leader is None or member.staleness.rejection_reason() != TOO_STALE:
        return False
    delay_ns, _ = member.cluster.network.slow.get(leader.number, (0, 0))
    if is_excused := 2 * delay_ns > limit_ns // 2 and member.replica.readiness.accepting():
        member.world.excuses.add(Excuse.SLOW_LEADER)
    return is_excused

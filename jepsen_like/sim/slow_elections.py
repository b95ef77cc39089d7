"""Elections on slow disks: if a majority can sync at all, it elects a leader and commits.

Each member's syncs take up to five election timeouts, and a minority may have hung disks. The
election must end within a few terms, and its winner must stay unless it resigns for a faster disk.
The progress phase checks this after a leader's death and after a restart of all members.
"""

from functools import partial
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.sim.excuses import Excuse
from kvraft.core.store.request import Op, Request
lazy from jepsen_like.sim.cluster import Cluster
lazy from jepsen_like.sim.member import Member

LEADER_KILLED: Final = "slow disks and a dead leader"
ALL_RESTARTED: Final = "slow disks and a restart of all"
BOOTSTRAP: Final = "slow disks at bootstrap"  # needs a cluster that has not started

# In this share of the runs, all disks are equally slow.
EQUAL_SHARE: Final = 0.3
# Each voter that the majority can spare gets a hung disk with this probability.
HUNG_SHARE: Final = 0.5
# One election in six splits the vote, and the next election rarely does.
MAX_TERMS: Final = 5

# Durations in election timeouts.
SYNC_TIMEOUTS: Final = (0.01, 0.6, 1.4, 3.0, 5.0)
# This allows for MAX_TERMS elections of two syncs each, and for the first entry. Such disks are not
# "healthy" in the sense of docs/guarantees.md, so its 10 election timeouts do not apply.
COMMIT_TIMEOUTS: Final = 70
# A rival's vote requests would arrive within this time.
STABLE_TIMEOUTS: Final = 15


class SlowElection:
    """Holds one election among `voters`; the caller heals them afterwards."""

    def __init__(self, cluster: Cluster, voters: list[Member]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._rng = cluster.world.rng("slow election")
        self._voters = list(voters)  # those that can sync
        self._situation = ""

    def run(self, situation: str, spare: int) -> None:
        """`spare`: how many of the voters may fail. Raises Violation."""
        voters, leader = self._voters, self._cluster.leader()
        if situation == LEADER_KILLED:
            assert leader is not None
            leader.kill()
            voters.remove(leader)
            spare -= 1
        else:
            for member in voters:
                member.kill()
            for member in voters:
                member.start()
        self._slow_down(spare)
        syncs = [member.log_sync_ns / self._cluster.config.election_ns for member in voters]
        self._situation = f"{situation} (syncs of {syncs} election timeouts)"
        self._check()

    def _slow_down(self, spare: int) -> None:
        rng, voters = self._rng, self._voters
        for member in rng.sample(voters, spare):
            if rng.random() < HUNG_SHARE:
                member.disk_hung = True
                voters.remove(member)
        choices = [rng.choice(SYNC_TIMEOUTS)] if rng.random() < EQUAL_SHARE else SYNC_TIMEOUTS
        for member in voters:
            member.log_sync_ns = int(rng.choice(choices) * self._cluster.config.election_ns)

    def _check(self) -> None:
        world = self._world
        first_term = self._term()
        self._expect_commit(first_term)
        term = self._term()
        if term - first_term > MAX_TERMS:
            raise Violation(f"an election takes {term - first_term} terms, with {self._situation}")
        world.run_until(world.now_ns + STABLE_TIMEOUTS * self._cluster.config.election_ns)
        if self._term() != term:
            if not self._transfers():
                raise Violation(f"the elected leader does not stay, with {self._situation}")
            world.excuses.add(Excuse.LEADER_RESIGNED)
        self._expect_commit(first_term)

    def _expect_commit(self, old_term: int) -> None:
        """Have a new leader commit a write. Its client may time out on such disks."""
        world, goals = self._world, dict[int, int]()

        def committed() -> bool:
            leader = self._cluster.leader()
            if leader is None or (core := leader.replica.core).term <= old_term:
                return False
            if core.term not in goals:
                goals[core.term] = core.log.last + 1
                request = Request(Op.SET, b"/progress/election", b"v")
                write = partial(leader.replica.propose, request, lambda _: None)
                world.after(0, partial(leader.deliver, leader.incarnation, write))
            return core.commit >= goals[core.term]

        budget_ns = COMMIT_TIMEOUTS * self._cluster.config.election_ns
        if not world.run_until(world.now_ns + budget_ns, committed):
            raise Violation(f"no leader commits, with {self._situation}")

    def _term(self) -> int:
        return max(member.replica.core.term for member in self._voters)

    def _transfers(self) -> int:
        return sum(member.replica.core.disk_transfers for member in self._voters)

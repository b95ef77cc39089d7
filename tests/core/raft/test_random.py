"""Seeded runs of whole clusters under every fault at once; the seed is part of a failure's name.

Messages are reordered, repeated and lost, links cut, disks slow, members crash (with or without
completing a pending write) or lose their disks, membership changes, logs are compacted, leadership
moves. Safety is checked at every step. At the end, all faults are healed and the cluster must work
again.

`Chaos` makes long runs from a new cluster, which is healthy for most of the time. `Explorer` makes
short runs from states in which Raft is easy to get wrong, and orders single events.
"""

import os
import random
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgpack
import pytest

from kvraft.core.raft import invariants
from kvraft.core.raft.core import Role
from kvraft.core.raft.entry import ConfChange, ConfChangeKind, Entry
from kvraft.core.raft.errors import ProposalRefused
from kvraft.core.raft.message import MESSAGE_KINDS, InstallSnapshot, from_wire
from kvraft.core.raft.settings import RaftSettings
from tests.core.raft.cluster import Cluster, Host, started_in

STEPS: Final = 1500
MAX_MEMBERS: Final = 6
QUICK_RUNS: Final = 8  # per start state; within the 0.2 s of a quick test
EXPLORED_EVENTS: Final = 150  # enough for a few elections; later, the start state matters little


class Chaos:
    """One run."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        size = rng.choice((1, 2, 3, 3, 3, 4, 5))
        settings = RaftSettings(
            1,
            election_ticks=rng.choice((3, 10)),
            max_append_bytes=rng.choice((100, 1 << 20)),
            max_inflight_appends=rng.choice((1, 3, 512)),
            check_quorum=rng.random() < 0.7,
            initial_term=1,
        )
        self.cluster = Cluster(range(1, size + 1), settings=settings, seed=seed)
        if rng.random() < 0.2:  # mixed settings
            for host in self.cluster.hosts.values():
                host.settings = host.settings._replace(check_quorum=rng.random() < 0.5)
                host.start()
        self.changes = rng.random() < 0.6
        self.wipes = rng.random() < 0.5
        if self.wipes and size < 3:
            self.changes = False
        self.begin_history()
        faults = rng.choice((0, 1, 1, 4))
        self.actions: list[tuple[int, Callable[[], None]]] = [
            (120, self.work),
            (120, self.deliver),
            (12, self.tick),
            (10, self.propose),
            (4, self.read),
            (4, self.change),
            (2, self.snapshot),
            (1, self.transfer),
            (6, self.sync),
            (4, self.restart),
            (2, self.heal),
            (4 * faults, self.drop),
            (3 * faults, self.repeat),
            (2 * faults, self.slow),
            (1 * faults, self.crash),
            (1 * faults, self.partition),
            (1 * faults, self.unreachable),
            (8 * self.wipes, self.publish),
            (3 * self.wipes, self.wipe),
        ]

    def begin_history(self) -> None:
        """Initialize the records with which `check` compares each later state."""
        self.chosen: dict[int, Entry] = {}
        self.leaders: dict[int, int] = {}
        self.max_commit = 1
        self.commit_at_request: dict[int, int] = {}
        self.next_ctx = 0

    def run(self) -> None:
        weights = [weight for weight, _ in self.actions]
        for _, action in self.rng.choices(self.actions, weights, k=STEPS):
            action()
            self.check()
        self.converge()

    def host(self) -> Host | None:
        up = self.cluster.up()
        return self.rng.choice(up) if up else None

    def leader_host(self) -> Host | None:
        leaders = [host for host in self.cluster.up() if host.core.role is Role.LEADER]
        return self.rng.choice(leaders) if leaders else None

    # --- checks --------------------------------------------------------------------------

    def check(self) -> None:
        cores = [host.core for host in self.cluster.up()]
        invariants.check_cluster(cores)
        invariants.check_intact(cores, self.cluster.wiped)
        for host in self.cluster.up():
            core = host.core
            self.max_commit = max(self.max_commit, core.commit)
            if core.role is Role.LEADER:
                assert self.leaders.setdefault(core.term, core.member_id) == core.member_id
            for entry in host.state[-40:]:
                assert self.chosen.setdefault(entry.index, entry) == entry
            for ctx, index in list(host.reads.items()):
                known = self.commit_at_request.pop(ctx, None)
                assert known is None or index is None or index >= known, "a stale read"
                del host.reads[ctx]

    def converge(self) -> None:
        """Heal everything: the cluster has to work again, unless its last member was removed."""
        cluster = self.cluster
        cluster.heal()
        for host in cluster.hosts.values():
            host.slow = False
            if host.up:
                cluster.sync(host)
            else:
                host.start()
        for _ in range(40 * cluster.settings.election_ticks):
            self.round()
            newest = max((host.core for host in cluster.hosts.values()), key=lambda c: c.applied)
            if not newest.membership.voters:
                return
            leader = max(
                (host.core for host in cluster.hosts.values() if host.core.role is Role.LEADER),
                key=lambda core: core.term,
                default=None,
            )
            if leader is not None and self.is_settled(leader.member_id):
                return
        raise AssertionError("no progress after healing")

    def is_settled(self, leader: int) -> bool:
        """Whether a new entry commits, and every member applies it."""
        core = self.cluster.core(leader)
        try:
            index = core.propose([b"end"])
        except ProposalRefused:
            return False
        for _ in range(4):
            self.round()
        members = core.membership.voters + core.membership.learners
        return all(self.cluster.core(member).applied >= index for member in members)

    def round(self) -> None:
        for host in self.cluster.hosts.values():
            # A wiped member exits as long as its leader counts on the lost entries.
            if not host.up:
                host.start()
                for peer in self.cluster.up():
                    if peer.core.role is Role.LEADER:
                        peer.start()
            host.core.tick()
        self.cluster.settle()
        self.check()

    # --- events --------------------------------------------------------------------------

    def work(self) -> None:
        if host := self.host():
            self.cluster.work(host)

    def deliver(self) -> None:
        for _ in range(self.rng.choice((1, 1, 5))):
            self.deliver_one()

    def deliver_one(self) -> None:
        queue = self.cluster.queue
        if not queue:
            return
        self.deliver_at(self.rng.randrange(len(queue)) if self.rng.random() < 0.3 else 0)

    def deliver_at(self, position: int) -> None:
        queue = self.cluster.queue
        message = queue[position]
        del queue[position]
        if (message.sender, message.to) in self.cluster.cut:
            self.lose(message)
            return
        number = MESSAGE_KINDS.index(type(message))
        self.cluster.deliver(from_wire(number, msgpack.unpackb(msgpack.packb(message))))

    def lose(self, message: object) -> None:
        if isinstance(message, InstallSnapshot):
            self.cluster.core(message.sender).report_snapshot(message.to, False)

    def drop(self) -> None:
        if self.cluster.queue and self.rng.random() < 0.5:
            self.lose(self.cluster.queue.popleft())

    def repeat(self) -> None:
        queue = self.cluster.queue
        if queue:
            queue.append(self.rng.choice(queue))

    def tick(self) -> None:
        hosts = self.cluster.up() if self.rng.random() < 0.5 else [self.host()]
        for host in hosts:
            if host is not None:
                host.core.tick()
                host.check()

    def propose(self) -> None:
        if host := self.leader_host():
            payloads = [b"p" * self.rng.randrange(1, 60) for _ in range(self.rng.randrange(1, 5))]
            try:
                host.core.propose(payloads)
            except ProposalRefused:
                return
            host.check()

    def read(self) -> None:
        if host := self.host():
            self.read_at(host)

    def read_at(self, host: Host) -> None:
        self.next_ctx += 1
        self.commit_at_request[self.next_ctx] = self.max_commit
        host.core.read_index(self.next_ctx)

    def slow(self) -> None:
        if host := self.host():
            host.slow = True

    def sync(self) -> None:
        if host := self.host():
            host.slow = False
            self.cluster.sync(host)

    def crash(self) -> None:
        host = self.host()
        if host is None:
            return
        if host.writing is not None and self.rng.random() < 0.5:
            meta = host.writing.snapshot
            host.disk.write(host.writing, self.cluster.snapshots[meta] if meta else [])
        self.cluster.crash(host.settings.member_id)

    def publish(self) -> None:
        host, leader = self.host(), self.leader_host()
        if host and leader and host.core.member_id not in leader.core.started:
            with suppress(ProposalRefused):
                self.cluster.publish(host.core.member_id, leader.core)

    def wipe(self) -> None:
        """Lose a disk within the assumptions of guarantees.md, often while the others crash."""
        cluster = self.cluster
        member = self.rng.choice(list(cluster.hosts))
        others = [host for number, host in cluster.hosts.items() if number != member]
        intact = [host for host in others if host.core.member_id not in cluster.wiped]
        # One of two voters may lose its disk too, since the other has every entry.
        limit = 1 if self.changes else max(len(others) // 2, len(others) == 1)
        if len(cluster.wiped | {member}) > limit or not all(
            member in started_in(host.disk.committed()) for host in intact
        ):
            return
        cluster.wipe(member)
        if self.rng.random() < 0.7:
            for host in others:
                host.up = False
            cluster.hosts[member].start()

    def restart(self) -> None:
        down = [host for host in self.cluster.hosts.values() if not host.up]
        if down:
            self.rng.choice(down).start()

    def partition(self) -> None:
        members = list(self.cluster.hosts)
        if self.rng.random() < 0.5:
            self.cluster.isolate(*self.rng.sample(members, self.rng.randrange(1, len(members) + 1)))
        else:
            self.cluster.cut.add((self.rng.choice(members), self.rng.choice(members)))

    def heal(self) -> None:
        self.cluster.cut.clear()

    def snapshot(self) -> None:
        host = self.host()
        if host is None or host.core.installing is not None or host.writing is not None:
            return
        core = host.core
        if core.snapshot is not None and core.applied > core.snapshot.index:
            self.cluster.snapshot(host.settings.member_id, keep=self.rng.choice((0, 0, 2)))

    def transfer(self) -> None:
        if host := self.leader_host():
            try:
                host.core.transfer_leadership(0)
            except ProposalRefused:
                return

    def unreachable(self) -> None:
        if host := self.leader_host():
            host.core.report_unreachable(self.rng.choice(list(self.cluster.hosts)))

    def change(self) -> None:
        host = self.leader_host()
        if host is None or not self.changes:
            return
        kind = self.rng.choice(list(ConfChangeKind))
        member = self.rng.randrange(1, MAX_MEMBERS + 1)
        if self.wipes:
            # As in the server, new members are learners first. A wiped voter stays a minority.
            is_minimal = len(host.core.membership.voters) <= 3
            if kind == ConfChangeKind.ADD_VOTER or (kind == ConfChangeKind.REMOVE and is_minimal):
                kind = ConfChangeKind.ADD_LEARNER
        if kind in (ConfChangeKind.ADD_VOTER, ConfChangeKind.ADD_LEARNER):
            member = max(self.cluster.hosts) + 1
            if member > 12:
                return
        try:
            host.core.propose_conf_change(ConfChange(kind, member, b""))
        except ProposalRefused:
            return
        host.check()
        if member not in self.cluster.hosts:
            self.cluster.add_host(member)


# --- start states --------------------------------------------------------------------------
#
# Each is reached by running the cores, so a violation cannot come from an impossible state.


def restart_and_elect(cluster: Cluster, member: int) -> None:
    """Elect a member, which can replicate nothing. The restarts end leader stickiness."""
    for host in cluster.up():
        host.start()
    cluster.dropped_kinds.add("Append")
    for _ in range(2):  # the first attempt may only reveal the current term
        cluster.core(member).campaign()
        cluster.settle()
    assert cluster.core(member).role is Role.LEADER
    cluster.heal()


def entries_in_flight(cluster: Cluster) -> None:
    cluster.elect(1).propose([b"a", b"b"])


def one_candidate(cluster: Cluster, member: int = 1) -> None:
    """It is writing its own vote."""
    cluster.hosts[member].slow = True
    cluster.core(member).campaign()
    cluster.settle()


def two_candidates(cluster: Cluster) -> None:
    """Both are writing their votes for the same term."""
    one_candidate(cluster, 1)
    one_candidate(cluster, 2)


def dead_leader(cluster: Cluster) -> None:
    """Its last entry has reached one follower, and all followers have evidence of its exit."""
    cluster.elect(1)
    cluster.isolate(1, 2)
    cluster.propose(1, b"a")
    cluster.crash(1)
    for host in cluster.up():
        host.core.report_down(1)


def deposed_leader(cluster: Cluster) -> None:
    """It still accepts writes, and its successor has committed others."""
    cluster.elect(1)
    cluster.isolate(1)
    cluster.propose(1, b"a", b"b")
    for host in cluster.up()[1:]:
        host.start()
    cluster.elect(2)
    cluster.propose(2, b"c")


def deposed_leader_with_a_follower(cluster: Cluster) -> None:
    """The follower is a learner, a removed member, or one of five voters.

    A read request that a voter sent before the election is still in flight.
    """
    leader, count = cluster.elect(1), len(cluster.hosts)
    if count == 3:
        cluster.add_host(4)
        leader.propose_conf_change(ConfChange(ConfChangeKind.ADD_LEARNER, 4, b""))
    elif count == 4:
        leader.propose_conf_change(ConfChange(ConfChangeKind.REMOVE, 4, b""))
    cluster.tick(2)
    cluster.delayed_kinds.add("ReadRequest")
    cluster.core(2).read_index(0)
    cluster.settle()
    cluster.isolate(1, 4)
    for member in cluster.hosts.keys() - {1, 4}:
        cluster.restart(member)
    cluster.elect(2)
    cluster.release()


def leader_without_the_commit_index(cluster: Cluster) -> None:
    """Only its predecessor knows that the last entry is committed."""
    leader = cluster.elect(1)
    cluster.delayed_kinds.add("AppendReply")
    cluster.propose(1, b"a")
    cluster.isolate(1)
    cluster.release()
    cluster.settle()
    assert leader.commit == leader.log.last
    for host in cluster.up()[1:]:
        host.start()
    cluster.delayed_kinds.add("AppendReply")
    cluster.elect(2)
    cluster.release()


def figure_3_7(cluster: Cluster) -> None:
    """The leader has an entry of an old term, which the last member can replace (Thesis 3.6.2)."""
    *_, last = members = list(cluster.hosts)
    minority = members[: (len(members) - 1) // 2]
    cluster.elect(1)
    cluster.isolate(*minority)
    cluster.propose(1, b"a")
    restart_and_elect(cluster, last)
    cluster.isolate(last)
    restart_and_elect(cluster, 1)


def uncommitted_change(cluster: Cluster) -> None:
    """Only the deposed leader has it, and the next has committed nothing yet (Thesis 4.1)."""
    cluster.elect(1)
    cluster.isolate(1)
    cluster.core(1).propose_conf_change(ConfChange(ConfChangeKind.REMOVE, 2, b""))
    cluster.settle()
    restart_and_elect(cluster, 2)


def leader_removes_itself(cluster: Cluster) -> None:
    leader = cluster.elect(1)
    leader.propose_conf_change(ConfChange(ConfChangeKind.REMOVE, 1, b""))
    leader.propose([b"a"])


def follower_needs_a_snapshot(cluster: Cluster) -> None:
    cluster.elect(1)
    cluster.isolate(2)
    cluster.propose(1, b"a", b"b")
    cluster.snapshot(1)


def all_started(cluster: Cluster) -> None:
    """Every disk shows that every member has run."""
    leader = cluster.elect(1)
    for member in cluster.hosts:
        cluster.publish(member, leader)
    cluster.tick(2)


def wiped_voter_and_lagging_peers(cluster: Cluster) -> None:
    """A bare majority has committed entries, and one of its members has lost them."""
    all_started(cluster)
    cluster.isolate(*list(cluster.hosts)[len(cluster.hosts) // 2 + 1 :])
    cluster.propose(1, b"a", b"b", b"c")
    cluster.wipe(2)
    for host in cluster.hosts.values():
        host.start()


def wiped_voter_needs_a_snapshot(cluster: Cluster) -> None:
    all_started(cluster)
    cluster.propose(1, b"a")
    cluster.snapshot(1)
    wiped_voter_and_lagging_peers(cluster)


def deposed_leader_and_wiped_voter(cluster: Cluster) -> None:
    """The voter has forgotten the successor, and the deposed leader has no reply from it."""
    all_started(cluster)
    cluster.isolate(3)
    restart_and_elect(cluster, 1)
    cluster.isolate(3)
    cluster.tick(1)
    cluster.heal()
    cluster.isolate(1)
    for host in cluster.up()[1:]:
        host.start()
    cluster.elect(2)
    cluster.propose(2, b"a")
    cluster.wipe(3)
    cluster.hosts[3].start()


START_STATES: Final = (
    entries_in_flight,
    one_candidate,
    two_candidates,
    dead_leader,
    deposed_leader,
    deposed_leader_with_a_follower,
    leader_without_the_commit_index,
    figure_3_7,
    uncommitted_change,
    leader_removes_itself,
    follower_needs_a_snapshot,
    wiped_voter_and_lagging_peers,
    wiped_voter_needs_a_snapshot,
    deposed_leader_and_wiped_voter,
)


class Explorer(Chaos):
    """One short run, in which every delivery, timeout, sync and apply is an event of its own.

    Each run draws its own weights, and omits some kinds of events altogether. A rare order then
    becomes likely in some runs (A. Groce et al., Swarm Testing).
    """

    def __init__(self, start: Callable[[Cluster], None], seed: str) -> None:
        self.rng = rng = random.Random(seed)
        settings = RaftSettings(
            1,
            election_ticks=3,
            max_append_bytes=rng.choice((1, 1 << 20)),
            check_quorum=rng.random() < 0.5,
            initial_term=1,
        )
        voters = range(1, rng.choice((3, 4, 5, 5)) + 1)
        self.cluster = Cluster(voters, settings=settings, seed=rng.getrandbits(32))
        start(self.cluster)
        self.cluster.heal()
        for host in self.cluster.hosts.values():
            host.slow = True
        self.changes, self.wipes = True, bool(self.cluster.wiped)
        self.begin_history()
        self.has_changed_members = self.cluster.core(1).membership != self.cluster.base.membership
        self.checked_commit = 1
        self.votes: dict[tuple[int, int], set[int]] = defaultdict(set)  # by term and candidate
        # Of each disk and link: the probability that it proceeds when it is chosen.
        self.speeds: dict[int | tuple[int, int], float] = defaultdict(
            lambda: rng.choice((1, 1, 0.2))
        )
        rare = (self.drop, self.repeat, self.crash, self.suspect, self.propose, self.read)
        rare += (self.change, self.snapshot, self.transfer, self.partition, self.unreachable)
        self.actions = [
            (100, self.deliver),
            (rng.choice((15, 40)), self.sync),
            (rng.choice((3, 20)), self.apply),
            (rng.choice((2, 5, 10)), self.time_out),
            (rng.choice((2, 10)), self.tick),
            (3, self.restart),
            *[(rng.choice((0, 0, 1, 4)), action) for action in rare],
        ]

    def run(self) -> None:
        self.check()
        self.check_elections()
        self.check_commits()
        # A read is most likely to be stale before the members have heard from each other.
        for host in self.cluster.up():
            self.read_at(host)
        weights = [weight for weight, _ in self.actions]
        for _, action in self.rng.choices(self.actions, weights, k=EXPLORED_EVENTS):
            action()
            self.check_elections()
            self.check_commits()
            for host in self.cluster.up():
                if self.rng.random() < 0.9:  # otherwise the next event shares this Ready
                    self.cluster.work(host, max_applied=0)
            self.check()
        self.converge()

    def check_elections(self) -> None:
        """A new leader has the durable votes of a majority, whether or not it has a rival."""
        for member, host in self.cluster.hosts.items():
            term, vote, _ = host.disk.hard_state
            self.votes[term, vote].add(member)
        for host in self.cluster.up():
            core = host.core
            if core.role is Role.LEADER and core.term not in self.leaders:
                voters = core.membership.voters
                votes = self.votes[core.term, core.member_id].intersection(voters)
                assert 2 * len(votes) > len(voters), "a leader without a majority of votes"

    def check_commits(self) -> None:
        """If all members crashed now, none that lacks a newly committed entry could be elected.

        Only until the first membership change, after which the members' majorities differ.
        """
        hosts = self.cluster.hosts.values()
        self.has_changed_members |= any(host.core.log.configs for host in hosts)
        core = max((host.core for host in hosts), key=lambda core: core.commit)
        if self.has_changed_members or core.commit <= self.checked_commit:
            return
        index = self.checked_commit = core.commit
        committed = (core.log.term_at(index), index)
        logs = [
            [(item.term, item.index) for item in (host.disk.snapshot, *host.disk.entries)]
            for host in hosts
        ]
        voting = [
            log
            for member, log in zip(self.cluster.hosts, logs, strict=True)
            if member not in self.cluster.wiped or log[-1][0] > 1
        ]
        for log in logs:
            if committed not in log and log[0][1] < index:
                votes = sum(log[-1] >= other[-1] for other in voting)
                assert 2 * votes <= len(logs), "a committed entry can still be lost"

    def deliver(self) -> None:
        """Deliver any message, whatever its age."""
        if queue := self.cluster.queue:
            queue.rotate(self.rng.randrange(len(queue)))
            if self.rng.random() < self.speeds[queue[0].sender, queue[0].to]:
                self.deliver_at(0)

    def sync(self) -> None:
        if writing := [host for host in self.cluster.up() if host.writing is not None]:
            host = self.rng.choice(writing)
            if self.rng.random() < self.speeds[host.core.member_id]:
                self.cluster.sync(host)

    def apply(self) -> None:
        if behind := [host for host in self.cluster.up() if host.core.applied < host.core.commit]:
            self.cluster.work(self.rng.choice(behind), max_applied=self.rng.choice((1, None)))

    def time_out(self) -> None:
        """Advance one member's clock until it has a message to send or changes its role."""
        up = self.cluster.up()
        # Followers are the most numerous, so the other roles get more weight.
        weights = [1 if host.core.role is Role.FOLLOWER else 4 for host in up]
        if up:
            [host] = self.rng.choices(up, weights)
            core, role = host.core, host.core.role
            for _ in range(2 * host.settings.election_ticks):
                core.tick()
                self.cluster.work(host, max_applied=0)
                host.check()
                if core.role is not role or role is Role.LEADER:
                    return

    def suspect(self) -> None:
        """Report the leader as down to some members, rightly or not."""
        for host in self.cluster.up():
            if self.rng.random() < 0.7:
                host.core.report_down(host.core.leader)


def explore(start: Callable[[Cluster], None], seed: int, runs: range) -> None:
    for run in runs:
        name = f"{start.__name__} {seed} {run}"
        try:
            Explorer(start, name).run()
        except Exception as error:
            error.add_note(f"Explorer({start.__name__}, {name!r}).run()")
            raise


@pytest.mark.parametrize("start", START_STATES)
def test_any_order_of_events_is_safe(start: Callable[[Cluster], None], seed: int) -> None:
    explore(start, seed, range(QUICK_RUNS))


@pytest.mark.slow
@pytest.mark.timeout(600)  # 10 s of CPU by default, but FUZZ_EXAMPLES may be far larger
@pytest.mark.parametrize("start", START_STATES)
def test_many_more_orders_of_events_are_safe(start: Callable[[Cluster], None], seed: int) -> None:
    runs = int(os.environ.get("FUZZ_EXAMPLES", "500"))
    explore(start, seed, range(QUICK_RUNS, QUICK_RUNS + runs))


def run_seeds(seeds: range) -> None:
    for seed in seeds:
        try:
            Chaos(seed).run()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.ci
@pytest.mark.parametrize("first", range(0, 60, 10))
def test_cluster_is_safe_and_recovers_under_random_faults(first: int) -> None:
    run_seeds(range(first, first + 10))


@pytest.mark.slow
@pytest.mark.parametrize("first", range(1000, 4000, 100))
def test_cluster_is_safe_and_recovers_with_many_more_seeds(first: int) -> None:
    run_seeds(range(first, first + 100))

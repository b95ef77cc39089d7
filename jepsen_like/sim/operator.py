"""Adds, removes, moves and replaces members while faults are injected.

It acts like a careful operator: it sends a request to any running member, trusts the response,
times out without one, and starts the members that it has added. It also destroys machines and
damages disks, but only of a minority. The outcome of each change is checked against the agreed log.

In a run with v3 clients most changes use the v3 API, which also adds and promotes learners.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

from jepsen_like.base import MILLISECOND_NS, SECOND_NS, Violation
from jepsen_like.sim.cluster import Cluster, voters_known_to
from jepsen_like.sim.faults.chooser import FaultChooser
from jepsen_like.sim.faults.disks import draw_damage
from kvraft.core.raft.entry import ConfChangeKind, EntryKind, decode_conf_change
from kvraft.core.raft.quorum import majority
from kvraft.core.replica.membership import MAX_LEARNERS, decode_context, members_from_records
from kvraft.core.replica.outcomes import (
    ChangeKind,
    ChangeOutcome,
    MemberChange,
    MemberChangeError,
    MemberInfo,
    Unavailable,
)
lazy from jepsen_like.sim.member import Member
lazy from jepsen_like.sim.nemesis import Executor

MAX_MEMBERS = 7
# Additions pile up during an outage, and may all succeed after it. Without a limit, the cluster can
# then grow until its heartbeats alone exhaust the events of a run.
MAX_PENDING_ADDITIONS = 5
UNKNOWN_ID = 0xDEAD
# Assumption "a minority" in docs/guarantees.md: a removal must not leave half of the voters lost.
# After a loss, the strict checks need this many election timeouts to ensure that.
CAREFUL_TIMEOUTS = 3
# In a run with v3 clients, this share of the changes uses the v3 API.
V3_SHARE = 0.7
LEARNER_SHARE = 0.5  # of the additions through the v3 API
# In a run with v3 clients, this share of the operator's actions is promotions.
PROMOTION_SHARE = 0.25
# The repair of a cluster may take this many steps, and each step this long.
REPAIR_STEPS = 30
REPAIR_STEP_NS = 60 * SECOND_NS


NAMES = {
    ChangeKind.ADD: "add member",
    ChangeKind.REMOVE: "remove member",
    ChangeKind.UPDATE: "update member",
    ChangeKind.PROMOTE: "promote member",
}


class RequestedChange(NamedTuple):
    """A requested change and its outcome; `outcomes` is empty while it is pending."""

    request: int
    change: MemberChange
    outcomes: list[ChangeOutcome]


class Operator:
    """Draws the membership changes of one run, and executes them for the `Executor`."""

    def __init__(self, cluster: Cluster, executor: Executor) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._rng = cluster.world.rng("operator")
        self._v3_rng = cluster.world.rng("v3 operator")
        self._executor = executor
        self.starts_added_members = True  # False: a script does it
        self.changes: list[RequestedChange] = []
        # Each addition has its outcomes, and a test of whether the process that received it runs.
        self._additions: list[tuple[list[ChangeOutcome], Callable[[], bool]]] = []
        self._urls = 100
        # These members were added, but must never be started.
        self._never: set[int] = set()
        # Each of these members has a removal that was or may still be applied.
        self._leaving: list[int] = []
        # After a machine is lost, no removal is requested until this time.
        self._careful_until_ns = 0

        executor.add_handlers(
            {
                **{name: partial(self._handle_change, kind) for kind, name in NAMES.items()},
                "start member": self._start,
                "lose machine": self._lose,
            }
        )

    def start(self) -> None:
        if self._cluster.config.change_every_ms:
            self._schedule()

    def _schedule(self) -> None:
        mean_ns = self._cluster.config.change_every_ms * MILLISECOND_NS
        self._world.plan(self._rng.randint(mean_ns // 4, 2 * mean_ns), self._act)

    def _act(self) -> None:
        if self._executor.stopped:
            return
        rng = self._rng
        self._schedule()
        self._start_orphans()
        running = [one for one in self._cluster.running() if one.replica.readiness.accepting()]
        if not running or not self._members():
            return
        member = rng.choice(running)
        # Sometimes take snapshots while the change is in progress.
        if rng.random() < 0.15:
            self._executor.act("snapshot", {"members": sorted(self._cluster.members)})
        draw = rng.random()
        if self._draw_v3(PROMOTION_SHARE):
            self._request(member, self._promote(member))
        elif draw < 0.15:
            self._lose_machine()
        elif draw < 0.2:
            for change in (self._add(), self._add(), self._add()):
                self._request(rng.choice(running), change)
        elif draw < 0.3:
            self._request(member, self._invalid_change())
        elif draw < 0.4:
            self._request(member, self._move())
        elif draw < 0.7:
            self._request(member, self._add())
        else:
            self._request(member, self._remove())
            if rng.random() < 0.25:  # a replacement, both halves at once
                self._request(member, self._add())

    # --- drawing changes ----------------------------------------------------------------

    def _request(self, member: Member, change: MemberChange) -> None:
        if change.kind is ChangeKind.REMOVE and self._world.now_ns < self._careful_until_ns:
            return
        if change.kind is ChangeKind.ADD and self._pending_additions() >= MAX_PENDING_ADDITIONS:
            return
        details: dict[str, Any] = {"ask": member.number}
        if change.member_id:
            details["member"] = change.member_id
        if change.peer_urls:
            details["urls"] = list(change.peer_urls)
        if change.kind is ChangeKind.PROMOTE or self._draw_v3(V3_SHARE):
            details["v3"] = True
            if change.kind is ChangeKind.ADD and self._draw_v3(LEARNER_SHARE):
                details["as_learner"] = True
        self._executor.act(NAMES[change.kind], details)

    def _pending_additions(self) -> int:
        return sum(not outcomes and is_running() for outcomes, is_running in self._additions)

    def _draw_v3(self, share: float) -> bool:
        return self._cluster.config.v3_clients > 0 and self._v3_rng.random() < share

    def _members(self) -> dict[int, MemberInfo]:
        """The members as of the end of the agreed log."""
        return members_from_records(self._cluster.agreed.model.records)

    def has_members(self) -> bool:
        """Whether the cluster still has members, according to the agreed log."""
        return bool(self._members()) or not self._cluster.agreed.removed

    def _url(self) -> str:
        self._urls += 1
        return f"http://m{self._urls}:2380"

    def _add(self) -> MemberChange:
        if len(self._members()) >= MAX_MEMBERS:
            return self._remove()
        return MemberChange(ChangeKind.ADD, 0, (self._url(),))

    def _remove(self) -> MemberChange:
        members = sorted(self._members())
        if len(members) < 2:
            return MemberChange(ChangeKind.ADD, 0, (self._url(),))
        leader = self._cluster.leader()
        damaged = [one for one in self._damaged() if one.number in members]
        # Assumption "a minority" in docs/guarantees.md. The strict checks keep it true for members
        # that are down, but they cannot know that a running member has a damaged disk.
        if leader is not None and self._rng.random() < 0.2 and all(one.lost for one in damaged):
            return MemberChange(ChangeKind.REMOVE, leader.number)
        candidates = [one.number for one in damaged] or members
        return MemberChange(ChangeKind.REMOVE, self._rng.choice(candidates))

    def _damaged(self) -> list[Member]:
        return [one for one in self._cluster.members.values() if one.lost or one.corrupted]

    def _move(self) -> MemberChange:
        member = self._rng.choice(sorted(self._members()))
        return MemberChange(ChangeKind.UPDATE, member, (self._url(),))

    def _promote(self, asked: Member) -> MemberChange:
        """Promote a learner, whether or not it has caught up; without one, any member."""
        learners = [one.id for one in asked.replica.members.values() if one.awaits_promotion]
        member = self._v3_rng.choice(learners or sorted(self._members()))
        return MemberChange(ChangeKind.PROMOTE, member)

    def _invalid_change(self) -> MemberChange:
        """A change that must be rejected."""
        members, rng = self._members(), self._rng
        taken = next(iter(members.values())).peer_urls
        choices = [
            MemberChange(ChangeKind.ADD, 0, taken),
            MemberChange(ChangeKind.ADD, 0, ("nonsense",)),
            MemberChange(ChangeKind.REMOVE, UNKNOWN_ID),
            MemberChange(ChangeKind.UPDATE, UNKNOWN_ID, (self._url(),)),
        ]
        removed = sorted(self._cluster.agreed.removed)
        if removed:
            choices.append(MemberChange(ChangeKind.REMOVE, rng.choice(removed)))
        return rng.choice(choices)

    # --- sending requests ---------------------------------------------------------------

    def _handle_change(
        self, kind: ChangeKind, *, ask: int, member: int = 0, urls: Iterable[str] = (),
        v3: bool = False, as_learner: bool = False,
    ) -> None:  # fmt: skip
        target = self._cluster.members.get(ask)
        if target is not None and target.up:
            self._send(target, MemberChange(kind, member, tuple(urls), v3, as_learner))

    def _send(self, member: Member, change: MemberChange) -> None:
        incarnation = member.incarnation
        if change.kind is ChangeKind.REMOVE:
            self._leaving.append(change.member_id)
        outcomes: list[ChangeOutcome] = []
        if change.kind is ChangeKind.ADD:
            self._additions.append((outcomes, partial(member.is_running, incarnation)))

        def ask() -> None:
            self._world.note("operator requests", member.number, change)
            replica = member.replica
            before = replica._next_request_id
            callback = partial(self._on_outcome, change, outcomes)
            self._cluster.auth.change_members(member, change, callback)
            request = replica._next_request_id
            # A change that is rejected before it becomes a proposal uses no ID.
            if request != before:
                self.changes.append(RequestedChange(request, change, outcomes))

        member.deliver(incarnation, ask)

    def _on_outcome(
        self, change: MemberChange, outcomes: list[ChangeOutcome], outcome: ChangeOutcome
    ) -> None:
        if outcomes:
            raise Violation(f"a change received two responses: {change}: {outcomes[0]}, {outcome}")
        outcomes.append(outcome)
        self._world.note("operator received", change, outcome)
        if isinstance(outcome, Unavailable):
            self._world.faults["membership change without a response"] += 1
        elif isinstance(outcome, MemberChangeError):
            if change.kind is ChangeKind.REMOVE:
                self._leaving.remove(change.member_id)
            self._world.faults[f"membership change rejected: {outcome.reason.name}"] += 1
        else:
            self._world.faults[f"membership changed: {change.kind.value}"] += 1
            if change.kind is ChangeKind.REMOVE:
                self._check_enough(change)
            if change.kind is ChangeKind.ADD and self.starts_added_members:
                assert outcome is not None
                self._start_later(outcome.id)

    def _check_enough(self, change: MemberChange) -> None:
        """With strict checks, a removal must leave a majority of started voters."""
        cluster = self._cluster
        leader = cluster.leader()
        if not cluster.config.strict_reconfig or leader is None:
            return
        voters = leader.replica.core.membership.voters
        started = [one for one in voters if one in cluster.members]
        if len(started) <= len(voters) // 2:
            raise Violation(
                f"{change} was applied, but of the voters {voters} only {started} exist"
            )

    # --- processes ----------------------------------------------------------------------

    def _start_later(self, number: int) -> None:
        draw = self._rng.random()
        if draw < 0.05:
            self._never.add(number)
        if draw < 0.1:
            return  # forgotten, for now or permanently
        delay_ns = self._rng.choice((1, 100, 1000, 3000)) * MILLISECOND_NS
        self._world.plan(delay_ns, lambda: self._request_start(number))

    def _request_start(self, number: int) -> None:
        if self._may_start(number):
            self._executor.act("start member", {"member": number})

    def _may_start(self, number: int) -> bool:
        cluster = self._cluster
        added = number in cluster.agreed.added
        return added and not (cluster.is_removed(number) or number in cluster.members)

    def _start(self, *, member: int) -> None:
        if self._may_start(member):
            self._cluster.join(member).start()

    def _start_orphans(self) -> None:
        """Start members that were forgotten, or whose addition had an unknown outcome."""
        for number in self._members():
            absent = number not in self._cluster.members and number not in self._never
            if absent and self._rng.random() < 0.1:
                self._request_start(number)

    def _lose_machine(self) -> None:
        """Destroy one voter, or wipe or damage its disk, at any moment of the changes.

        Assumption "a minority" in docs/guarantees.md: such members must remain a minority, even if
        all requested removals are applied. Only the strict checks ensure that for later removals.
        Assumption "majority": the same holds for the voters that any running member still knows.
        """
        cluster, rng = self._cluster, self._rng
        voters = voters_known_to(cluster.members.values())
        if not cluster.config.strict_reconfig or not voters:
            return
        victim = rng.choice(sorted(voters))
        damaged = {victim, *(one.number for one in self._damaged())}
        for known in (voters, *(voters_known_to([one]) for one in cluster.staying())):
            intact = known - damaged - set(self._leaving)
            if known & damaged and len(intact) <= len(known & damaged):
                return
        chooser, draw = FaultChooser(cluster, self._executor.act, rng), rng.random()
        if draw < 0.4:
            chooser.act("lose machine", member=victim)
        elif draw < 0.6:
            chooser.act("wipe disk", member=victim, ms=chooser.down_ms())
        else:
            draw_damage(chooser, victim)
        self._careful_until_ns = self._world.now_ns + CAREFUL_TIMEOUTS * cluster.config.election_ns

    def _lose(self, *, member: int) -> None:
        victim = self._cluster.members.get(member)
        if victim is not None and not victim.lost:
            victim.kill()
            victim.lost = True

    # --- after the faults ---------------------------------------------------------------

    def provide_spare_voter(self) -> None:
        """Replace absent members and add new ones, until the majority can spare a running voter.

        Raises Violation if the healthy cluster does not accept these changes.
        """
        cluster = self._cluster
        self.starts_added_members = False

        def is_settled() -> bool:
            return cluster.converged() and not cluster.learners() and cluster.observers_caught_up()

        for _ in range(REPAIR_STEPS):
            if not self._world.wait(REPAIR_STEP_NS, is_settled):
                break
            leader, running = cluster.leader(), {one.number for one in cluster.running()}
            assert leader is not None
            voters = leader.replica.core.membership.voters
            if len(running.intersection(voters)) > majority(len(voters)):
                return
            before = self._members()
            if absent := before.keys() - running:
                self._send(leader, MemberChange(ChangeKind.REMOVE, min(absent)))
            else:
                self._send(leader, MemberChange(ChangeKind.ADD, 0, (self._url(),)))
            # The strict checks count only members that have been connected for this long.
            self._world.run_until(self._world.now_ns + 2 * cluster.config.election_ns)
            for number in self._members().keys() - before.keys():
                cluster.healed.append(cluster.join(number))
                cluster.members[number].start()
        raise Violation(f"the healed cluster gets no spare voter: {sorted(self._members())}")

    # --- checks -------------------------------------------------------------------------

    def _is_done(self, change: MemberChange, outcome: MemberInfo | None) -> bool:
        """Whether another request made the same change, and a snapshot brought the result."""
        if change.kind is ChangeKind.REMOVE:
            return change.member_id in self._cluster.agreed.removed
        is_addition = change.kind is ChangeKind.ADD
        return is_addition and outcome is not None and outcome.id in self._cluster.agreed.added

    def check(self) -> None:
        """Check that each successful change is in the log once, and no rejected change is."""
        made = self._cluster.agreed.changes
        for request, change, outcomes in self.changes:
            times = made.get(request, 0)
            outcome = outcomes[0] if outcomes else Unavailable("no answer")
            if isinstance(outcome, MemberChangeError):
                fine = times == 0
            elif isinstance(outcome, Unavailable):
                fine = times == 0 or (times == 1 and not outcome.definite)
            else:
                fine = times == 1 or (times == 0 and self._is_done(change, outcome))
            if not fine:
                raise Violation(f"{change} returned {outcome}, but was applied {times} times")
            done = not isinstance(outcome, (MemberChangeError, Unavailable))
            if done and (change.member_id == UNKNOWN_ID or change.peer_urls == ("nonsense",)):
                raise Violation(f"{change} was accepted")
        self._check_learners()

    def _check_learners(self) -> None:
        """Check the number of requested learners, and that only a client promotes one."""
        waiting: set[int] = set()
        for applied in self._cluster.agreed.entries:
            if applied.entry.kind != EntryKind.CONFIG:
                continue
            kind, member, data = decode_conf_change(applied.entry.data)
            context = decode_context(data)
            assert context is not None, "no client wrote this context"
            if context.as_learner and applied.changes:
                waiting.add(member)
            elif kind == ConfChangeKind.PROMOTE and member in waiting and not context.request:
                raise Violation(f"learner {member} was promoted without a request")
            elif kind in (ConfChangeKind.PROMOTE, ConfChangeKind.REMOVE):
                waiting.discard(member)
            if len(waiting) > MAX_LEARNERS:
                raise Violation(f"too many learners await promotion: {sorted(waiting)}")

"""Forwarded proposals: nothing is appended twice, and `lost` means certainly not appended."""

import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.core.replica import limits
from kvraft.core.replica.forwarder import (
    Forward,
    ForwardInbox,
    ForwardOutbox,
    ForwardReply,
    ForwardVerdict,
)
from kvraft.core.replica.proposals import PendingWrite, ProposalTable
from kvraft.core.store.machine import Applied

DONE = Applied(None, None, 1)
FOLLOWER, LEADER, TERM = 3, 1, 5


def pending(payload: bytes) -> PendingWrite:
    return PendingWrite(payload, False, lambda _: None, 0)


def new_outbox(incarnation: int = 7) -> ForwardOutbox:
    outbox = ForwardOutbox(FOLLOWER, incarnation)
    outbox.follow_leader(LEADER, TERM)
    return outbox


def take(inbox: ForwardInbox, frame: Forward) -> ForwardReply:
    """Handle the frame like a leader that is not overloaded."""
    return inbox.accept(frame) if inbox.expects(frame) else inbox.reject(frame)


def test_batches_are_tagged_numbered_and_accepted_in_order() -> None:
    outbox, inbox = new_outbox(), ForwardInbox(LEADER)
    proposals = [pending(b"a"), pending(b"b"), pending(b"c")]
    first, second = outbox.send(proposals[:2], True), outbox.send(proposals[2:], False)
    assert (first.to, first.sender, first.term, first.number) == (LEADER, FOLLOWER, TERM, 1)
    assert (first.timed, list(first.payloads)) == (True, [b"a", b"b"])
    assert (second.number, second.session, second.timed) == (2, first.session, False)
    assert [proposal.term for proposal in proposals] == [TERM] * 3
    for frame in (first, second):
        reply = take(inbox, frame)
        assert (reply.verdict, reply.number) == (ForwardVerdict.ACCEPTED, frame.number)
        assert outbox.handle_reply(reply) == []
    assert outbox.tick() == []


def test_batches_are_resent_until_all_their_proposals_have_completed() -> None:
    outbox, inbox = new_outbox(), ForwardInbox(LEADER)
    proposals = [pending(b"a"), pending(b"b"), pending(b"c")]
    lost = [outbox.send(proposals[:1], False), outbox.send(proposals[1:], False)]
    for proposal, resent in zip(proposals, (lost, lost, []), strict=True):
        proposal.completed = True
        assert [frame for _ in range(outbox.RESEND_TICKS) for frame in outbox.tick()] == resent
    assert take(inbox, outbox.send([pending(b"d")], False)).verdict == ForwardVerdict.ACCEPTED
    assert not inbox.expects(lost[0])


def test_repeated_batch_is_acknowledged_but_not_appended_again() -> None:
    outbox, inbox = new_outbox(), ForwardInbox(LEADER)
    frame = outbox.send([pending(b"a")], False)
    take(inbox, frame)
    assert not inbox.expects(frame)
    assert inbox.reject(frame).verdict == ForwardVerdict.ACCEPTED


def test_out_of_order_batch_closes_the_session_and_returns_all_proposals() -> None:
    outbox, inbox = new_outbox(), ForwardInbox(LEADER)
    proposals = [pending(b"a"), pending(b"b")]
    first, second = (outbox.send([proposal], False) for proposal in proposals)
    reply = take(inbox, second)
    assert (reply.verdict, reply.number) == (ForwardVerdict.REJECTED, 0)
    assert take(inbox, first).verdict == ForwardVerdict.REJECTED, (
        "the late batch is already being resent"
    )
    assert outbox.handle_reply(reply) == proposals
    again = outbox.send(proposals, False)
    assert again.session > first.session
    assert take(inbox, again).verdict == ForwardVerdict.ACCEPTED
    assert not inbox.expects(second), "its number is the next one, but its session is over"
    assert inbox.reject(first).verdict == ForwardVerdict.UNKNOWN_SESSION


def test_rejection_returns_only_proposals_after_the_accepted_batch() -> None:
    outbox, inbox = new_outbox(), ForwardInbox(LEADER)
    proposals = [pending(b"a"), pending(b"b"), pending(b"c")]
    frames = [outbox.send([proposal], False) for proposal in proposals]
    take(inbox, frames[0])
    assert inbox.expects(frames[1])
    assert outbox.handle_reply(inbox.reject(frames[1])) == proposals[1:]
    reply = take(inbox, frames[0])
    assert (reply.verdict, reply.number) == (ForwardVerdict.REJECTED, 1), "it stays closed"


def test_unknown_session_reply_does_not_return_proposals() -> None:
    outbox, inbox = new_outbox(), ForwardInbox(LEADER)
    frame = outbox.send([pending(b"a")], False)
    take(inbox, frame)
    reply = ForwardInbox(LEADER).reject(frame)
    assert reply.verdict == ForwardVerdict.UNKNOWN_SESSION
    assert outbox.handle_reply(reply) == []
    assert outbox.tick() == [], "the log decides now"


def test_late_rejection_does_not_return_an_already_requeued_write() -> None:
    """Entries of a higher term were applied, so the write was already proposed again."""
    table, outbox, inbox = ProposalTable(), new_outbox(), ForwardInbox(LEADER)
    for request_id in (1, 2):
        table.add(request_id, pending(b"%d" % request_id))
    batch, _ = table.take_batch(2, 1000)
    frames = [outbox.send([proposal], False) for proposal in batch]
    reply = take(inbox, frames[1])
    assert reply.verdict == ForwardVerdict.REJECTED
    table.requeue_lost(TERM + 1)
    first, _ = table.take_batch(1, 1000)
    first[0].term = TERM + 1
    assert outbox.handle_reply(reply) == []


def test_replies_from_another_sender_or_session_are_ignored() -> None:
    outbox = new_outbox()
    frame = outbox.send([pending(b"a")], False)
    reply = ForwardReply(FOLLOWER, LEADER, TERM, frame.session, 0, ForwardVerdict.REJECTED)
    assert outbox.handle_reply(reply._replace(sender=2)) == []
    assert outbox.handle_reply(reply._replace(session=frame.session - 1)) == []
    assert len(outbox.handle_reply(reply)) == 1


def test_unacknowledged_batches_are_repeated_after_a_few_ticks() -> None:
    outbox = new_outbox()
    frame = outbox.send([pending(b"a")], False)
    for _ in range(ForwardOutbox.RESEND_TICKS - 1):
        assert outbox.tick() == []
    assert outbox.tick() == [frame]
    assert outbox.tick() == []


def test_resend_delay_counts_from_the_first_batch_or_the_last_reply() -> None:
    outbox, almost = new_outbox(), range(ForwardOutbox.RESEND_TICKS - 1)
    assert not any(outbox.tick() for _ in almost)
    first, second = (outbox.send([pending(b"a")], False) for _ in range(2))
    assert not any(outbox.tick() for _ in almost)
    outbox.handle_reply(take(ForwardInbox(LEADER), first))
    assert not any(outbox.tick() for _ in almost)
    assert outbox.tick() == [second]


def test_another_leader_or_term_opens_a_new_session() -> None:
    outbox = new_outbox()
    sessions = [outbox.send([pending(b"a")], False).session]
    for leader, term in ((LEADER, TERM), (LEADER, TERM + 1), (2, TERM + 1)):
        outbox.follow_leader(leader, term)
        sessions.append(outbox.send([pending(b"a")], False).session)
    assert sessions[0] == sessions[1] < sessions[2] < sessions[3]


def test_session_numbers_increase_across_restarts() -> None:
    outbox = new_outbox(7)
    for term in range(TERM, TERM + 1000):
        outbox.follow_leader(LEADER, term)
    late = outbox.send([pending(b"a")], False)
    assert new_outbox(8).send([pending(b"a")], False).session > late.session


def test_send_window_is_limited() -> None:
    outbox, inbox = new_outbox(), ForwardInbox(LEADER)
    frames = []
    while outbox.has_room():
        frames.append(outbox.send([pending(b"a")], False))
    assert len(frames) == limits.FORWARD_WINDOW_BATCHES
    outbox.handle_reply(take(inbox, frames[0]))
    assert outbox.has_room()


class Member:
    """A potential leader, with its log and forwarding sessions."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.log: list[tuple[int, bytes]] = []
        self.inbox = ForwardInbox(number)
        self.leads = 0


class World:
    """A follower, two alternating leaders, and a network that drops, duplicates and reorders.

    The logs follow Raft: terms increase, an elected leader has at least all committed entries, and
    a deposed leader keeps appending to its own log until it sees the new term.
    """

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.members = [Member(1), Member(2)]
        self.term = 0
        self.leader = self.members[0]
        self.committed: list[tuple[int, bytes]] = []
        self.applied = 0
        self.frames: list[Forward] = []
        self.replies: list[ForwardReply] = []
        self.count = 0
        self.returned = 0
        self.incarnation = 0
        self.appended: set[tuple[int, bytes]] = set()
        self.follower_restarts()
        self.election()

    # --- the follower -------------------------------------------------------------------

    def follower_restarts(self) -> None:
        self.incarnation += 1
        self.outbox = ForwardOutbox(FOLLOWER, self.incarnation)
        self.table = ProposalTable()
        self.completed: dict[bytes, int] = {}
        self.view = (0, 0)
        self.applied = 0

    def propose(self) -> None:
        self.count += 1
        payload = b"%d" % self.count

        def done(_: Any) -> None:
            self.completed[payload] = self.completed.get(payload, 0) + 1

        self.table.add(self.count, PendingWrite(payload, False, done, 0))

    def learn_of_the_leader(self) -> None:
        self.view = (self.leader.number, self.term)

    def forward(self) -> None:
        if not self.view[0]:
            return
        self.outbox.follow_leader(*self.view)
        if self.outbox.has_room():
            batch, timed = self.table.take_batch(self.rng.randint(1, 3), 1000)
            if batch:
                self.frames.append(self.outbox.send(batch, timed))

    def tick(self) -> None:
        self.frames += self.outbox.tick()

    def receive_reply(self) -> None:
        if not self.replies:
            return
        reply = self.pick(self.replies)
        lost = self.outbox.handle_reply(reply)
        for proposal in lost:
            assert (proposal.term, proposal.payload) not in self.appended, "lost, yet appended"
        self.returned += len(lost)
        self.table.put_back(lost)

    def apply(self) -> None:
        count = self.rng.randint(1, 4)
        for term, payload in self.committed[self.applied : self.applied + count]:
            self.applied += 1
            if term > self.view[1]:
                self.view = (0, term)  # the entry came from that term's leader
            self.table.requeue_lost(term)
            if payload:
                self.table.complete(int(payload), DONE)

    # --- the leaders --------------------------------------------------------------------

    def deliver(self) -> None:
        if not self.frames:
            return
        frame = self.pick(self.frames)
        has_room = self.rng.random() < 0.9
        member = self.members[frame.to - 1]
        if member.leads == frame.term and member.inbox.expects(frame) and has_room:
            for payload in frame.payloads:
                member.log.append((frame.term, payload))
                self.appended.add((frame.term, payload))
            self.replies.append(member.inbox.accept(frame))
        else:
            self.replies.append(member.inbox.reject(frame))

    def lose(self) -> None:
        for frames in (self.frames, self.replies):
            if frames and self.rng.random() < 0.5:
                frames.pop(self.rng.randrange(len(frames)))

    def election(self) -> None:
        """Start a new term, possibly without deposing the old leader."""
        log = self.rng.choice(self.members).log
        if log[: len(self.committed)] != self.committed:
            log = self.leader.log
        kept = max(len(self.committed), len(log) - self.rng.choice((0, 0, 0, 1, 3)))
        self.term += 1
        self.leader = self.rng.choice(self.members)
        self.leader.log = [*log[:kept], (self.term, b"")]
        self.leader.leads = self.term

    def restart(self) -> None:
        """Restart a member, which loses its sessions and its leadership."""
        member = self.rng.choice(self.members)
        member.inbox, member.leads = ForwardInbox(member.number), 0

    def commit(self) -> None:
        """The newest leader commits, its own term's entries included."""
        behind = self.rng.randint(0, 2)
        log = self.leader.log[: len(self.leader.log) - behind]
        if self.leader.leads == self.term and log and log[-1][0] == self.term:
            if len(log) > len(self.committed):
                self.committed = log

    # --- the run ------------------------------------------------------------------------

    def pick(self, frames: list[Any]) -> Any:
        """Pick a frame in flight, usually the oldest. It may be delivered again later."""
        position = 0 if self.rng.random() < 0.85 else self.rng.randrange(len(frames))
        return frames[position] if self.rng.random() < 0.2 else frames.pop(position)

    def run(self, steps: int) -> None:
        actions = {
            self.propose: 10,
            self.forward: 10,
            self.deliver: 14,
            self.receive_reply: 10,
            self.tick: 8,
            self.learn_of_the_leader: 8,
            self.commit: 10,
            self.apply: 10,
            self.lose: 2,
            self.election: 1,
            self.restart: 0.6,
            self.follower_restarts: 0.3,
        }
        for action in self.rng.choices(list(actions), list(actions.values()), k=steps):
            action()
            self.check()

    def check(self) -> None:
        for log in (self.committed, *(member.log for member in self.members)):
            payloads = [payload for _, payload in log if payload]
            assert len(payloads) == len(set(payloads)), "appended twice"
        assert all(count == 1 for count in self.completed.values()), "completed twice"


@pytest.mark.ci
@settings(max_examples=300)
@given(st.integers(0, 2**64))
def test_no_write_is_appended_twice_on_a_bad_network(seed: int) -> None:
    World(random.Random(seed)).run(400)


def test_simulation_covers_both_committed_and_returned_writes() -> None:
    """Guards against a simulation that passes without exercising anything."""
    worlds = [World(random.Random(seed)) for seed in range(20)]
    for world in worlds:
        world.run(400)
    assert sum(len(world.completed) for world in worlds) > 20 * 5
    assert sum(world.returned for world in worlds) > 20


def test_unanswered_batches_hold_a_quarter_of_the_limit_on_pending_writes():
    outbox, frames = ForwardOutbox(FOLLOWER, 1, max_pending_bytes=4000), []
    outbox.follow_leader(LEADER, 1)
    while outbox.has_room():
        frames.append(outbox.send([PendingWrite(bytes(400), False, print, 0)], False))
    assert len(frames) == 3
    session, accepted = frames[0].session, ForwardVerdict.ACCEPTED
    outbox.handle_reply(ForwardReply(FOLLOWER, LEADER, 1, session, 1, accepted))
    assert outbox.has_room()

"""One member's part in membership changes, from a client's request to the applied entry.

It connects the two queues of `changes.py` with the `Replica`: it routes their frames, has outdated
changes reauthorized, and applies committed changes to the Raft core and to the members' records.

Invariant: a committed change is validated again when it is applied, so all members skip the same
changes.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from kvraft.core.raft import confchange
from kvraft.core.raft.entry import ConfChange, ConfChangeKind, Entry, decode_conf_change
from kvraft.core.replica import membership
from kvraft.core.replica.changes import (
    ChangeReply,
    ChangeRequest,
    LeaderChanges,
    PendingChanges,
    WaitingChange,
    prepare,
)
from kvraft.core.replica.outcomes import (
    Authorizer,
    ChangeDone,
    ChangeOutcome,
    ChangeRejection,
    MemberChange,
    MemberChangeError,
    Unavailable,
)

if TYPE_CHECKING:
    from kvraft.core.replica.reauthorization import Reauthorizer
    from kvraft.core.replica.replica import Replica


class Reconfiguration:
    """The membership changes of this member's clients, and as leader those of all members."""

    def __init__(self, replica: Replica, reauthorizer: Reauthorizer, incarnation: int) -> None:
        core = replica.core
        self.own = PendingChanges(core.member_id, incarnation)
        self.leader = LeaderChanges(core, replica, strict=replica.settings.strict_reconfig)
        self._replica = replica
        self._core = core
        self._reauthorizer = reauthorizer

    # --- from a client to the log ---------------------------------------------------------

    def submit(self, change: MemberChange, done: ChangeDone, authorizer: Authorizer | None) -> None:
        """Queue a client's change, or reject it; see `Replica.change_membership`."""
        replica = self._replica
        rejection = replica.rejection(is_full=self.own.is_full())
        if rejection is not None:
            done(rejection)
            return
        request = replica.new_request_id()
        prepared = prepare(change, request, replica.clock.wall_ns() // 10**9)
        if isinstance(prepared, MemberChangeError):
            done(prepared)
            return
        waiting = WaitingChange(request, prepared, done, replica.clock.monotonic_ns())
        if authorizer is not None:
            waiting.set_authorizer(authorizer, replica.applied_index)
        self.own.add(waiting)

    def work(self) -> bool:
        """Send this member's changes and process those of the leader; True on any progress."""
        core = self._core
        progressed = False
        if core.leader and self.own.has_next():
            progressed = True
            self._send(self.own.next(core.leader, core.term))
        if self.leader.has_work():
            progressed = True
            for reply in self.leader.work():
                if reply.to == core.member_id:
                    self.handle_reply(reply)
                else:
                    self._replica.post(reply)
        return progressed

    def tick(self, limit_ns: int, timeout_outcome: Callable[[int, bool], Unavailable]) -> None:
        """Fail the changes that were created by `limit_ns`, and resend one that has no reply."""
        self.own.expire(limit_ns, timeout_outcome)
        for frame in self.own.tick(self._core.leader, self._core.term):
            self._send(frame)
        self.leader.tick(limit_ns)

    def handle_request(self, frame: ChangeRequest) -> None:
        """As the leader, queue a member's change."""
        self.leader.take(frame, self._replica.clock.monotonic_ns())

    def handle_reply(self, reply: ChangeReply) -> None:
        """Handle the leader's reply to a change of this member."""
        outdated = self.own.handle_reply(reply)
        if outdated is not None:
            reauthorize = partial(self._reauthorize, outdated)
            self._reauthorizer.add(int(reply.text), outdated.created_ns, reauthorize)

    def _send(self, frame: ChangeRequest) -> None:
        if frame.to == self._core.member_id:
            self.handle_request(frame)
        else:
            self._replica.post(frame)

    def _reauthorize(self, change: WaitingChange) -> None:
        if change.authorizer is not None and self.own.withdraw(change):
            change.authorizer.reauthorize(None, partial(self._resubmit, change))

    def _resubmit(self, change: WaitingChange) -> None:
        replica = self._replica
        assert change.authorizer is not None
        change.set_authorizer(change.authorizer, replica.applied_index)
        rejection = replica.rejection(is_full=False)
        if rejection is not None:
            change.done(rejection)
        else:
            self.own.add(change)
            replica.wake()

    # --- applying -------------------------------------------------------------------------

    def apply(self, entry: Entry) -> None:
        """Apply a committed membership change, unless it is invalid by now."""
        replica = self._replica
        change = decode_conf_change(entry.data)
        context = membership.decode_context(change.context)
        if change.kind == ConfChangeKind.PROMOTE:
            self._core.apply_conf_change(change)
            replica.read_members()
            if context is not None:
                self.own.applied(context.request, change, replica.members.get(change.member))
            return
        if context is None:
            return
        membership.count_lookup(replica.store.stats, replica.store.records())
        outcome: ChangeOutcome = membership.validation_error(
            replica.members, replica.is_removed, change, context
        )
        if outcome is None:
            outcome = self._change_members(change, context)
            if change.kind == ConfChangeKind.REMOVE and outcome is None:
                replica.removals.applied(change.member, entry.index, replica.clock.monotonic_ns())
        self.own.applied(context.request, change, outcome)
        replica.retire_if_removed()

    def _change_members(
        self, change: ConfChange, context: membership.ChangeContext
    ) -> ChangeOutcome:
        replica = self._replica
        reason = confchange.validation_error(self._core.membership, change)
        if reason is not None:
            return MemberChangeError(ChangeRejection.NOT_SAFE, reason)
        self._core.apply_conf_change(change)
        for write in membership.record_writes(change, context, replica.store.get_record):
            replica.store.apply(write)
        replica.read_members()
        return replica.members.get(change.member)

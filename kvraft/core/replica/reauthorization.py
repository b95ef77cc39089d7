"""The retry of writes that the leader rejected because their authorization was outdated.

The rejection names the log index of the auth change (see `authorization.py`). Once this member has
applied that index, the write's authorizer checks it again, and either resubmits it or responds
with an error. A resubmitted write keeps its request id and its deadline.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple, Protocol

from kvraft.core.replica.proposals import NOT_SENT, PendingWrite, ProposalTable


class Proposer(Protocol):
    """The part of `Replica` that reauthorization needs."""

    applied_index: int
    proposals: ProposalTable

    def resubmit_write(self, request_id: int, pending: PendingWrite) -> None: ...


class _Rejected(NamedTuple):
    changed_at: int  # the log index to wait for
    created_ns: int  # of the newest request
    reauthorize: Callable[[], None]


class Reauthorizer:
    """Holds rejected writes and membership changes until they can be authorized again."""

    def __init__(self, proposer: Proposer) -> None:
        self._proposer = proposer
        self.waiting: list[_Rejected] = []

    def add_writes(self, rejected: list[PendingWrite], changed_at: int) -> None:
        """Take a rejected batch. Writes without an authorizer return to the queue at once."""
        proposals = self._proposer.proposals
        proposals.put_back([pending for pending in rejected if pending.authorizer is None])
        outdated = [pending for pending in rejected if pending.authorizer is not None]
        for pending in outdated:
            pending.term = NOT_SENT
        created_ns = max([pending.created_ns for pending in outdated], default=0)
        self.add(changed_at, created_ns, partial(self._reauthorize_writes, outdated))

    def add(self, changed_at: int, created_ns: int, reauthorize: Callable[[], None]) -> None:
        """Call `reauthorize` once the auth change at this log index is applied."""
        self.waiting.append(_Rejected(changed_at, created_ns, reauthorize))
        self.release()

    def tick(self, created_before_ns: int) -> None:
        """Forget the requests that have timed out: during an outage, no index is applied."""
        self.waiting = [each for each in self.waiting if each.created_ns > created_before_ns]

    def term_changed(self) -> None:
        """Stop waiting for indexes that an older leader reported: they may never be committed."""
        self.waiting = [each._replace(changed_at=0) for each in self.waiting]

    def release(self) -> None:
        """Reauthorize everything whose index has been applied."""
        waiting, self.waiting = self.waiting, []
        for rejected in waiting:
            if rejected.changed_at <= self._proposer.applied_index:
                rejected.reauthorize()
            else:
                self.waiting.append(rejected)

    def _reauthorize_writes(self, outdated: list[PendingWrite]) -> None:
        proposer = self._proposer
        for pending in outdated:
            if pending.authorizer is not None and not pending.completed:
                request_id, request = proposer.proposals.withdraw(pending)
                resume = partial(proposer.resubmit_write, request_id, pending)
                pending.authorizer.reauthorize(None if pending.writes_record else request, resume)

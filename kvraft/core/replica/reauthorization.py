"""The retry of writes that the leader rejected because their authorization was outdated.

The rejection names the log index of the auth change (see `authorization.py`). Once this member has
applied that index, the write's authorizer checks it again, and either resubmits it or responds
with an error. A resubmitted write keeps its request id and its deadline.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from kvraft.core.replica.proposals import NOT_SENT, PendingWrite, ProposalTable


class Proposer(Protocol):
    """The part of `Replica` that reauthorization needs."""

    applied_index: int
    proposals: ProposalTable

    def resubmit_write(self, request_id: int, pending: PendingWrite) -> None: ...


class Reauthorizer:
    """Holds rejected writes and membership changes until they can be authorized again."""

    def __init__(self, proposer: Proposer) -> None:
        self._proposer = proposer
        self.waiting: list[tuple[int, Callable[[], None]]] = []  # log index, and what to call then

    def add_writes(self, rejected: list[PendingWrite], changed_at: int) -> None:
        """Take a rejected batch. Writes without an authorizer return to the queue at once."""
        proposals = self._proposer.proposals
        proposals.put_back([pending for pending in rejected if pending.authorizer is None])
        outdated = [pending for pending in rejected if pending.authorizer is not None]
        for pending in outdated:
            pending.term = NOT_SENT
        self.add(changed_at, partial(self._reauthorize_writes, outdated))

    def add(self, changed_at: int, reauthorize: Callable[[], None]) -> None:
        """Call `reauthorize` once the auth change at this log index is applied."""
        self.waiting.append((changed_at, reauthorize))
        self.release()

    def term_changed(self) -> None:
        """Stop waiting for indexes that an older leader reported: they may never be committed."""
        self.waiting = [(0, reauthorize) for _, reauthorize in self.waiting]

    def release(self) -> None:
        """Reauthorize everything whose index has been applied."""
        waiting, self.waiting = self.waiting, []
        for index, reauthorize in waiting:
            if index <= self._proposer.applied_index:
                reauthorize()
            else:
                self.waiting.append((index, reauthorize))

    def _reauthorize_writes(self, outdated: list[PendingWrite]) -> None:
        proposer = self._proposer
        for pending in outdated:
            if pending.authorizer is not None and not pending.completed:
                request_id, request = proposer.proposals.withdraw(pending)
                resume = partial(proposer.resubmit_write, request_id, pending)
                pending.authorizer.reauthorize(None if pending.writes_record else request, resume)

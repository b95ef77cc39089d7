"""The reasons for which a leader rejects a proposal. In every case nothing was appended.

A rejection is definite: the caller may report to its client that the request did not happen.
"""


class ProposalRefused(Exception):
    """Base of all reasons; nothing was appended."""


class NotLeader(ProposalRefused):
    """Only a leader can do this. `leader` is the known leader, 0 for none."""

    def __init__(self, leader: int) -> None:
        super().__init__(f"not the leader; the leader is {leader:x}" if leader else "no leader")
        self.leader = leader


class TransferInProgress(ProposalRefused):
    """The leader is transferring leadership and accepts no proposals."""


class UncommittedFull(ProposalRefused):
    """The uncommitted entries have reached their size limit."""


class ConfChangePending(ProposalRefused):
    """An earlier membership change is not applied yet (Thesis 4.1)."""


class NoOwnTermCommit(ProposalRefused):
    """The leader has not committed an entry of its own term yet."""


class Refused(ProposalRefused):
    """The request is invalid for the current membership."""


class NotCaughtUp(Refused):
    """The learner to promote lags too far behind (Thesis 4.2.1)."""

"""The size of batches: a small one waits for clients that are about to ask again.

Clients that ask without a pause fall into two halves: while one half's writes are on their way to
the disk, the other half's gather, and each half pays for a sync of its own. So the half that is
there waits a few turns of the loop for the one that has just been answered. It is the same with
quorum reads, which pay for a round of messages.

Pure: the replica's driver says when a turn begins; where none does, nothing waits.
"""

from __future__ import annotations

from kvraft.core.replica.limits import BATCH_WAIT_ITERATIONS


class BatchSize:
    """Decides whether the requests that are there are sent now, or wait for more."""

    __slots__ = ("_expected", "_iterations", "holding")

    def __init__(self) -> None:
        self.holding = False
        """Whether requests wait for another turn."""
        self._expected = 0
        self._iterations = BATCH_WAIT_ITERATIONS

    def expect(self, pending: int) -> None:
        """Some of these requests are about to be answered, and their clients may ask again."""
        self._expected = pending

    def begin_iteration(self) -> None:
        """Another turn of the loop has come."""
        self._iterations = self._iterations + 1 if self.holding else 0
        self.holding = False

    def holds(self, queued: int) -> bool:
        """Whether so many requests wait for more."""
        self.holding = queued < self._expected and self._iterations < BATCH_WAIT_ITERATIONS
        if not self.holding:
            self._expected = 0  # wait for each client once
        return self.holding

"""The pending writes of this member's clients, and the size of their batches.

A proposal is queued until a leader is known, is then sent to it and tagged with its term, and is
completed when its entry is applied here. It returns to the queue only when it is certain that no
entry for it exists. Every proposal is completed exactly once, or by its authorizer.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from kvraft.core.histogram import Histogram, exponential_buckets
from kvraft.core.replica import limits
from kvraft.core.replica.authorization import NO_AUTHORIZATION, Authorization, AuthorizedChange
from kvraft.core.replica.limits import BATCH_WAIT_ITERATIONS
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.replica.quota import MAX_OVERHEAD_BYTES
from kvraft.core.store.errors import StoreError
from kvraft.core.store.event import Event
from kvraft.core.store.machine import Applied
from kvraft.core.store.request import Request, decode_request


class BatchDelay:
    """Delays a small batch for clients that are about to send their next request.

    Closed-loop clients fall into two halves: one half's writes accumulate while the other's are
    being synced, and each half pays for its own sync. So the waiting half is held for a few event
    loop iterations, until the half just completed returns. The same applies to quorum reads, which
    pay for a heartbeat round. If the driver never calls `begin_iteration`, nothing is delayed.
    """

    __slots__ = ("_expected", "_iterations", "holding")

    def __init__(self) -> None:
        self.holding = False
        """True while requests wait for another iteration."""
        self._expected = 0
        self._iterations = BATCH_WAIT_ITERATIONS

    def expect(self, pending: int) -> None:
        """Expect the next batch to reach `pending` requests, as their clients send new ones."""
        self._expected = pending

    def begin_iteration(self) -> None:
        """Count the event loop iterations for which the batch has been delayed."""
        self._iterations = self._iterations + 1 if self.holding else 0
        self.holding = False

    def should_wait(self, queued: int) -> bool:
        """True if this many queued requests should wait for more."""
        self.holding = queued < self._expected and self._iterations < BATCH_WAIT_ITERATIONS
        if not self.holding:
            # The batch is released, so the next batch must not wait for the same clients again.
            self._expected = 0
        return self.holding


type Outcome = Event | StoreError | Applied | Unavailable
type Done = Callable[[Event | StoreError | Unavailable], None]
type CommandDone = Callable[[Applied | Unavailable], None]

DURATION_BOUNDS_S: Final = exponential_buckets(0.001, 14)

NOT_SENT: Final = 0
"""The term of a proposal that no leader has been given, or that is certainly lost."""


class PendingWrite(AuthorizedChange):
    __slots__ = (
        "completed",
        "created_ns",
        "done",
        "growth_bytes",
        "payload",
        "term",
        "timed",
        "writes_record",
    )

    def __init__(
        self,
        payload: bytes,
        timed: bool,
        done: Done | CommandDone,
        created_ns: int,
        writes_record: bool = False,
    ) -> None:
        self.payload = payload
        self.timed = timed
        # A command's outcome is Applied, a write's is an event or an error.
        self.done: Callable[[Any], None] = done
        self.created_ns = created_ns
        self.term = NOT_SENT
        self.completed = False
        # `growth_bytes` estimates what the write adds to the v2 keys. It is 0 far below the quota.
        self.growth_bytes = 0
        self.writes_record = writes_record  # such a write may outdate other authorizations
        self.authorizer = None
        self.auth_index, self.auth_records = NO_AUTHORIZATION


def authorization_of(batch: Iterable[PendingWrite]) -> Authorization:
    """Combine a batch's authorizations: the oldest index, and the union of their records."""
    oldest = bits = 0
    for pending in batch:
        records = pending.auth_records
        if records:
            if not bits or pending.auth_index < oldest:
                oldest = pending.auth_index
            bits |= records
    return Authorization(oldest, bits)


class ProposalTable:
    """All pending writes by request id, and the queue of those to propose next."""

    def __init__(self, max_bytes: int = 0) -> None:
        """`max_bytes`: of all pending writes; 0 selects the default."""
        self._max_bytes = max_bytes
        self._pending: dict[int, PendingWrite] = {}
        self._bytes = 0
        self.growth_bytes = 0  # of all pending writes
        self.queue: deque[PendingWrite] = deque()
        self.batching = BatchDelay()
        self.durations = Histogram(DURATION_BOUNDS_S)  # latencies of applied writes
        # `failed` counts the writes whose outcome was `Unavailable`, for example after a timeout.
        self.failed = 0
        # `complete` measures latencies up to `_now_ns`. `begin_completing` sets it, so that the
        # clock is read only once per batch.
        self._now_ns = 0

    def __len__(self) -> int:
        return len(self._pending)

    def has(self, request_id: int) -> bool:
        return request_id in self._pending

    def has_timed(self) -> bool:
        """True if a pending write has a TTL, or renews one."""
        return any(pending.timed for pending in self._pending.values())

    def is_full(self) -> bool:
        """True if further writes must be rejected."""
        max_bytes = self._max_bytes or limits.MAX_PENDING_BYTES
        return len(self._pending) >= limits.MAX_PENDING_PROPOSALS or self._bytes >= max_bytes

    def max_growth_bytes(self, payload: bytes) -> int:
        """Return the most that the pending writes and one more can add to the v2 keys."""
        return self._bytes + len(payload) + (len(self._pending) + 1) * MAX_OVERHEAD_BYTES

    def add(self, request_id: int, pending: PendingWrite) -> None:
        """Add a new or withdrawn write."""
        pending.completed = False
        self._pending[request_id] = pending
        self._bytes += len(pending.payload)
        self.growth_bytes += pending.growth_bytes
        self.queue.append(pending)

    def take_batch(self, max_entries: int, max_bytes: int) -> tuple[list[PendingWrite], bool]:
        """Dequeue the next writes to propose together; also return whether any has a TTL.

        A write to a record ends its batch, because it may outdate the authorization of later ones.
        """
        batch: list[PendingWrite] = []
        size = 0
        timed = False
        queue = self.queue
        while queue and len(batch) < max_entries and size < max_bytes:
            pending = queue.popleft()
            if pending.completed:
                continue
            batch.append(pending)
            size += len(pending.payload)
            timed = timed or pending.timed
            if pending.writes_record:
                break
        return batch, timed

    def put_back(self, batch: list[PendingWrite]) -> None:
        """Return writes that were certainly not appended to the head of the queue."""
        for pending in reversed(batch):
            if not pending.completed:
                pending.term = NOT_SENT
                self.queue.appendleft(pending)

    def withdraw(self, pending: PendingWrite) -> tuple[int, Request]:
        """Forget a write that is certainly not in any log; returns its number and request."""
        request_id, request = decode_request(pending.payload)
        del self._pending[request_id]
        pending.completed = True
        self._bytes -= len(pending.payload)
        self.growth_bytes -= pending.growth_bytes
        return request_id, request

    def begin_completing(self, now_ns: int) -> None:
        """Note the time and the expected batch size, before a run of `complete` calls."""
        self._now_ns = now_ns
        self.batching.expect(len(self._pending))

    def complete(self, request_id: int, outcome: Outcome, entry: bytes | None = None) -> None:
        """Complete a write if it is one of ours and still pending.

        `entry` is what was applied under this id, if anything. If it differs from our request,
        another member proposed it, and it says nothing about ours.
        """
        pending = self._pending.get(request_id)
        if pending is not None and (entry is None or entry == pending.payload):
            del self._pending[request_id]
            pending.completed = True
            self._bytes -= len(pending.payload)
            self.growth_bytes -= pending.growth_bytes
            if type(outcome) is Unavailable:
                self.failed += 1
            else:
                self.durations.observe((self._now_ns - pending.created_ns) / 1e9)
            pending.done(outcome)

    def requeue_lost(self, applied_term: int) -> None:
        """Requeue the writes sent in a term before `applied_term`: they can no longer commit."""
        lost = [p for p in self._pending.values() if NOT_SENT < p.term < applied_term]
        self.put_back(lost)

    def fail_uncertain(self, snapshot_term: int, outcome: Unavailable) -> None:
        """Fail the writes that a received snapshot may cover: their outcome is unknown."""
        uncertain = [i for i, p in self._pending.items() if NOT_SENT < p.term <= snapshot_term]
        for request_id in uncertain:
            self.complete(request_id, outcome)

    def overdue(self, created_before_ns: int) -> Iterator[tuple[int, PendingWrite]]:
        """Yield the writes created at or before `created_before_ns`, with their request ids."""
        for request_id, pending in list(self._pending.items()):
            # Check every write: reauthorization reorders the table, so it is not sorted by age.
            if pending.created_ns <= created_before_ns:
                yield request_id, pending

    def drop_completed(self) -> None:
        """Remove completed writes from the queue, which `take_batch` does only with a leader."""
        if self.queue:
            self.queue = deque([pending for pending in self.queue if not pending.completed])

    def abort_all(self, cause: str) -> None:
        """Fail all pending writes; definitely so for those never sent to a leader."""
        self.queue.clear()
        for request_id, pending in list(self._pending.items()):
            self.complete(request_id, Unavailable(cause, definite=pending.term == NOT_SENT))

    def fail_all(self, outcome: Unavailable) -> None:
        """Fail all pending writes, because the member stops."""
        for request_id in list(self._pending):
            self.complete(request_id, outcome)

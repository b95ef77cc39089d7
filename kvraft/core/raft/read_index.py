"""ReadIndex: linearizable reads that wait for a heartbeat round instead of a log entry.

LeaderReads batches requests into rounds. A round carries the commit index at its start and is
confirmed once a majority has replied to a heartbeat of that round or a later one, so the leader
still led *after* each of its requests arrived. ForwardedReads keeps a follower's requests to its
leader, one for all reads that arrived together, until the reply comes or the leader changes.
Neither sends anything or knows terms. A request that completes a majority by itself needs no round
(see `replication.handle_read_request`).

A read never joins a request that has been sent, since the reply could be older than the read. For
the same reason, the numbers of requests start at random: a message that was in flight during a
restart must not match a request of the restarted member.

Thesis: 6.4 (steps 1-5), 6.4 last paragraph (followers).
"""

from collections import deque
from typing import NamedTuple

from kvraft.core.raft.limits import MAX_WAITING_READS


class ReadRequester(NamedTuple):
    """The requesting member (0: this one's driver), and its number for the request."""

    member: int
    ctx: int


class ReadRound(NamedTuple):
    """Requests that one confirmation completes with one index."""

    number: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    requests: list[ReadRequester]


class LeaderReads:
    """The read requests on a leader; created for each term of leadership."""

    __slots__ = ("number", "rounds", "waiting", "_remote")

    def __init__(self) -> None:
        self.number = 0
        self.waiting: list[ReadRequester] = []
        self.rounds: deque[ReadRound] = deque()
        self._remote: set[ReadRequester] = set()

    def add(self, member: int, ctx: int) -> None:
        """Queue a request for the next round. A follower's repeated or excessive one is ignored."""
        request = ReadRequester(member, ctx)
        if member:
            if request in self._remote or len(self._remote) >= MAX_WAITING_READS:
                return
            self._remote.add(request)
        self.waiting.append(request)

    def start_round(self, commit: int) -> int:
        """Put all waiting requests into a new round and return its number."""
        self.number += 1
        self.rounds.append(ReadRound(self.number, commit, self.waiting))
        self.waiting = []
        return self.number

    def confirmed(self, number: int) -> list[ReadRound]:
        """Remove and return the rounds up to `number`, which a majority has confirmed."""
        done: list[ReadRound] = []
        rounds = self.rounds
        while rounds and rounds[0].number <= number:
            done.append(rounds.popleft())
        if self._remote:
            for finished in done:
                self._remote.difference_update(finished.requests)
        return done

    def local_requests(self) -> list[int]:
        """The numbers of all pending requests of this member's driver."""
        pending = [request for round_ in self.rounds for request in round_.requests]
        pending += self.waiting
        return [request.ctx for request in pending if not request.member]


class ForwardedReads:
    """The reads that a follower's driver waits for."""

    __slots__ = ("sent", "waiting", "_number")

    def __init__(self, first_number: int) -> None:
        self.waiting: list[int] = []
        self.sent: dict[int, list[int]] = {}
        self._number = first_number

    def batch(self) -> int:
        """Combine all waiting reads into one request, and return its number."""
        self._number += 1
        self.sent[self._number] = self.waiting
        self.waiting = []
        return self._number

    def take_reads(self, number: int) -> list[int]:
        """Remove and return the reads of request `number`; none if they were dropped."""
        return self.sent.pop(number, [])

    def take_all(self) -> list[int]:
        """Remove and return all pending reads."""
        pending = [ctx for batch in self.sent.values() for ctx in batch]
        pending += self.waiting
        self.sent.clear()
        self.waiting = []
        return pending

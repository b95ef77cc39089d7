"""The v3 API's view of an observer, which has a copy of the store but no log to write to.

It is compiled only because its base class is.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.messages import Caller
from kvraft.core.replica import replica as causes
from kvraft.core.replica.limits import MAX_PENDING_READS
from kvraft.core.replica.outcomes import Unavailable
from kvraft.server.v3.backend import Backend

if TYPE_CHECKING:
    from kvraft.core.replica.reads import Barrier
    from kvraft.server.api.client_port import ClientPort
    from kvraft.server.bootstrap.settings import V3Config
    from kvraft.server.feed.reads import SourceReads
    from kvraft.server.observer.follower import SourceFollower
    from kvraft.server.observer.replica import ObserverState
    from kvraft.server.observer.upstream import ObserverUpstream

_REPLACED: Final = (
    "kvraft: the cluster's history was replaced; read all keys again, and start new watches"
)


class ObserverBackend(Backend):
    """The backend of an observer."""

    def __init__(
        self,
        state: ObserverState,
        follower: SourceFollower,
        upstream: ObserverUpstream,
        port: ClientPort,
        config: V3Config,
        renew_at_member: Callable[[bytes], Coroutine[Any, Any, None]],
    ) -> None:
        """`renew_at_member` has a member renew a token."""
        super().__init__(state.replica, port, config)
        # An observer cannot forward a client's certificate, so it identifies users only by tokens.
        self.trusts_common_name = False
        # `is_replaced` is set once the cluster no longer has the history of this copy.
        self.is_replaced = False
        self._state = state
        self._follower = follower
        self._upstream = upstream
        self._renew_at_member = renew_at_member

    def cluster_id(self) -> int:
        """See `Backend.cluster_id`; 0 until a source has reported it."""
        return self._follower.cluster_id

    def is_accepting(self) -> bool:
        """See `Backend.is_accepting`."""
        return self._state.accepting()

    def has_leader(self) -> bool:
        """Return whether a leader has recently confirmed the copy."""
        return self._state.is_healthy()

    def rejection(self) -> RpcError | None:
        """Return an error if the copy has been replaced, or is staler than `--max-behind`."""
        if self.is_replaced:
            # Not Unavailable, after which clients would resume in the other history.
            return RpcError(Code.FAILED_PRECONDITION, _REPLACED)
        if self._upstream.is_current():
            return None
        return RpcError(Code.UNAVAILABLE, f"kvraft: {self._upstream.describe_staleness()}")

    def start_read_barrier(self, done: Barrier) -> None:
        """See `Backend.start_read_barrier`; the source confirms it with the leader."""
        if len(self._state.reads) >= MAX_PENDING_READS:
            done(Unavailable(causes.OVERLOADED, definite=True))
        else:
            self._state.reads.add(_TimedRead(self._state.reads, done, self.timeout_s))

    def _start_token_renewal(self, token: bytes, caller: Caller) -> asyncio.Future[Any]:
        return self.port.loop.create_task(self._renew_at_member(token))


class _TimedRead:
    """Completes a read barrier when the source replies, or at its timeout."""

    def __init__(self, reads: SourceReads, done: Barrier, timeout_s: float) -> None:
        self._reads = reads
        self._done = done
        timed_out = Unavailable(causes.TIMED_OUT, definite=False)
        self._timer = asyncio.get_running_loop().call_later(timeout_s, self, timed_out)

    def __call__(self, problem: Unavailable | None) -> None:
        self._timer.cancel()
        self._reads.cancel(self)
        self._done(problem)

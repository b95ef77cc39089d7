"""The protocol by which the HTTP layer uses a member, and the small values that pass between them.

The layer talks to this protocol only, so that it runs over a real member, over an embedded
store or over a fake in a test. It must not know how consensus, storage or peers work.

Invariants: every callback given to a service is called exactly once, now or later, on the
event loop's thread, unless a judge has answered instead; nothing here is awaited, so that a
request costs no future.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Protocol

from kvraft.core.replica.outcomes import Authorizer

if TYPE_CHECKING:
    from kvraft.core.replica.outcomes import ChangeDone, MemberChange, MemberInfo, Unavailable
    from kvraft.core.store.errors import StoreError
    from kvraft.core.store.event import Event
    from kvraft.core.store.request import Request
    from kvraft.core.store.store import Store
    from kvraft.server.api.params import Params
    from kvraft.server.api.request_metrics import HttpMetrics


WriteDone = Callable[["Event | StoreError | Unavailable"], None]
BarrierDone = Callable[["Unavailable | None"], None]


class ClientJudge(Authorizer, Protocol):
    """A judge of all requests of clients."""

    def judge_read_again(self, path: bytes, params: Params, go_on: Callable[[], None]) -> None:
        """As `judge`, for a read that has waited for the newest state, users and roles included."""


class Diagnostics(Protocol):
    """What a member tells its operators about itself."""

    def explain_delay(self, began_s: float, ended_s: float, local: bool) -> str:
        """The reason why a request took so long, between two moments of `time.monotonic`.

        `local` tells that it needed nothing but this member's own store.
        """

    def metrics(self, http: HttpMetrics, done: Callable[[bytes], None]) -> None:
        """The text of `/metrics`, those of the client port included."""

    def variables(self) -> dict[str, object]:
        """The values of `/debug/vars`, by name."""

    def set_log_level(self, level: str) -> bool:
        """Log from this level on; False if there is no such level."""


class Backup(Protocol):
    """A frozen copy of everything, to be taken at leisure; `close` has to be called in the end."""

    etcd_index: int
    raft_index: int
    raft_term: int
    file_name: str

    def parts(self) -> Iterator[Callable[[], bytes]]:
        """Each step takes a short slice on the loop; what it gives makes the bytes of the next
        part, which may take longer and may be done in any thread, one after the other."""

    def close(self) -> None:
        """Let go of the copy."""


class Service(Protocol):
    """A member of a cluster, as far as its clients are concerned."""

    @property
    def cluster_id_hex(self) -> bytes:
        """The number of the cluster, as answers name it."""

    @property
    def diagnostics(self) -> Diagnostics:
        """What the member tells about itself."""

    @property
    def store(self) -> Store:
        """The local store; another one after a received snapshot, so not to be kept."""

    @property
    def applied_index(self) -> int:
        """The last log entry that the store shows."""

    @property
    def applied_term(self) -> int:
        """The term of that entry."""

    @property
    def cluster_version(self) -> str | None:
        """The version that the cluster has agreed on; None until its first leader has set it."""

    def now_ns(self) -> int:
        """The log's time, carried forward by the local clock: the ttl of answers needs it."""

    def propose(self, request: Request, done: WriteDone, judge: Authorizer | None = None) -> None:
        """Have the cluster agree on a change and apply it.

        `judge` has allowed it in this turn of the loop; None if no permission was needed. If it
        refuses later, `done` is not called.
        """

    def read_barrier(self, done: BarrierDone) -> None:
        """Call back when the local store is fresh enough for a linearizable read."""

    def members(self) -> list[MemberInfo]:
        """The members of the cluster, in any order."""

    def change_membership(
        self, change: MemberChange, done: ChangeDone, judge: Authorizer | None = None
    ) -> None:
        """Have a change of the membership agreed on, and applied here; `judge` as in `propose`."""

    def leader(self) -> MemberInfo | None:
        """The current leader as far as it is known."""

    def health(self, done: Callable[[bool], None]) -> None:
        """Find out whether the cluster makes progress, and this member takes writes."""

    @property
    def write_refusal(self) -> str:
        """Why this member refuses all writes at present; empty if it does not."""

    def self_stats(self) -> dict[str, object]:
        """The document of `/v2/stats/self`."""

    def leader_stats(self) -> dict[str, object] | None:
        """The document of `/v2/stats/leader`; None if this member does not lead."""

    def observer_stats(self) -> dict[str, object]:
        """The document of `/v2/stats/observers`: who follows this member, directly or not."""

    def begin_backup(self, *, passwords: bool = True) -> Backup:
        """Freeze what this member has applied, with or without the hashes of passwords."""

    def accepting(self) -> bool:
        """False until this member may judge its clients and serve them.

        It then shows everything that was committed before its start, as far as a leader could tell.
        """

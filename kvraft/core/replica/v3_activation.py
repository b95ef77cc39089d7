"""Decides when the leader creates the v3 key space.

The entry that creates it takes effect only if every member's record says that it has
`--enable-v3`. A new cluster must not depend on a member that never starts, so its leader writes
that record for absent members first. Such a write fails if the member has published its own
meanwhile.

A cluster is new until a member publishes its record without the flag. A snapshot hides such writes,
so each member also publishes whether it considers the cluster new. One that has run without the
flag finds that in its own log, and never claims it again.
"""

from typing import TYPE_CHECKING, Final

from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.quorum import majority
from kvraft.core.replica import membership
from kvraft.core.store.request import Request

if TYPE_CHECKING:
    from kvraft.core.store.store import Store

GRACE_ELECTIONS: Final = 2
"""Election timeouts in which members that start a little later can still object."""


class V3Activation:
    def __init__(self, core: RaftCore, store: Store, election_ns: int, *, enable_v3: bool) -> None:
        self.is_new_cluster = enable_v3
        """No member has ever run without the flag; False if a snapshot leaves that open."""
        self._enable_v3 = enable_v3
        self._core = core
        self._grace_ns = GRACE_ELECTIONS * election_ns
        self._recovered_last = core.log.last
        if core.applied:
            self.snapshot_restored(store)

    def snapshot_restored(self, store: Store) -> None:
        self.is_new_cluster = self._enable_v3 and membership.shows_new_cluster(store.records())

    def is_replaying(self) -> bool:
        """True while the log from before this start may still show that the cluster is not new."""
        return self._core.applied < min(self._recovered_last, self._core.log.last)

    def record_applied(self, write: Request) -> None:
        if membership.publishes_without_v3(write):
            self.is_new_cluster = False

    def requests(self, lacking: list[int], led_ns: int) -> list[Request]:
        """Return what a leader appends, given the members whose records lack the flag."""
        if lacking and not self._may_presume(lacking, led_ns):
            return []
        return [*(membership.presumed_v3_record(member) for member in lacking), Request.v3(b"")]

    def _may_presume(self, lacking: list[int], led_ns: int) -> bool:
        voters = self._core.membership.voters
        return (
            self.is_new_cluster
            and led_ns >= self._grace_ns
            and sum(voter not in lacking for voter in voters) >= majority(len(voters))
            and not any(self._core.is_active(member) for member in lacking)
        )

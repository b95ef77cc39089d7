"""The simulator's parts around the rounds of a member: kills between steps, and checks.

The rounds are those of production (`replica/rounds.py`). They see the replica through `Steps`,
and tell `RoundsListener` what becomes of their writes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

    from jepsen_like.sim.member import Member
    from kvraft.core.raft.entry import Entry, SnapshotMeta
    from kvraft.core.raft.ready import Persist
    from kvraft.core.replica.replica import Frame, SnapshotJob, Work
    from kvraft.core.replica.rounds import Hindrance
    from kvraft.errors import DiskFull


class Steps:
    """The replica of a member's process, which may be killed before and after each step."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._replica = member.replica
        self._round = False  # one has begun since the last check

    @property
    def disk_full(self) -> bool:
        return self._replica.disk_full

    @disk_full.setter
    def disk_full(self, full: bool) -> None:
        self._replica.disk_full = full

    def begin_turn(self) -> None:
        self._replica.begin_turn()

    def take_work(self) -> Work | None:
        """Between two rounds everything must be in order; then the next one begins, if any."""
        if self._round:
            self._member.check()
        work = self._replica.take_work()
        self._round = work is not None
        if work is not None:
            self._member.may_be_killed_here()  # as if before the round: nothing of it has left
            self._member.may_be_killed_here()  # with its work in hand
        return work

    def apply(self, committed: list[Entry]) -> None:
        self._member.apply(committed)
        self._member.may_be_killed_here()

    def persisted(self, persist: Persist) -> Sequence[Frame]:
        self._member.may_be_killed_here()
        frames = self._replica.persisted(persist)
        self._member.may_be_killed_here()
        return frames

    def hand_over(self) -> None:
        self._replica.hand_over()

    def snapshot_due(self) -> bool:
        return self._replica.snapshot_due()

    def begin_snapshot(self) -> SnapshotJob:
        self._member.world.faults["snapshot taken"] += 1
        return self._replica.begin_snapshot()

    def snapshot_done(self, meta: SnapshotMeta) -> None:
        self._member.may_be_killed_here()
        self._replica.snapshot_done(meta)

    def snapshot_failed(self) -> None:
        self._replica.snapshot_failed()


class RoundsListener:
    """Keeps the ledger of what the disk has confirmed, and counts what it has refused."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._faults = member.world.faults

    def saving(self, persist: Persist) -> None:
        self._member.cluster.ledger.saving(self._member, persist)

    def saved(self, persist: Persist, took_s: float) -> None:
        self._member.cluster.ledger.saved(self._member, persist)

    def disk_full(self, error: DiskFull | None) -> None:
        if error is not None:
            self._faults["write refused by a full disk"] += 1

    def snapshot_saved(self, meta: SnapshotMeta, took_s: float, encoding_s: float) -> None:
        """A snapshot is durable."""

    def snapshot_put_off(self, error: Hindrance, *, again: bool) -> None:
        self._faults["snapshot refused by a full disk"] += 1

    def purged(self, paths: list[str]) -> None:
        self._faults["old files removed"] += bool(paths)

    def purge_put_off(self, error: DiskFull) -> None:
        self._faults["removal refused by a full disk"] += 1

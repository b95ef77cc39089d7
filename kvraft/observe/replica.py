"""The state of an observer: a replica that does not vote and that no member knows.

It takes the frames of a source with the code of any replica. It has no disk, and no member relies
on it, so entries count as durable at once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from kvraft.errors import StorageError
from kvraft.observe.limits import KEPT_ENTRIES, MAX_DISTANCE
from kvraft.raft.core import RaftCore
from kvraft.raft.entry import HardState, SnapshotMeta
from kvraft.raft.message import Append, Heartbeat, MalformedMessage
from kvraft.raft.settings import RaftSettings
from kvraft.replica.limits import KEPT_LOG_BYTES
from kvraft.replica.replica import Replica
from kvraft.store.store import Store

if TYPE_CHECKING:
    import random

    from kvraft.clock import Clock
    from kvraft.observe.feeds import Feeds
    from kvraft.raft.entry import Entry
    from kvraft.raft.message import InstallSnapshot
    from kvraft.replica.replica import ReplicaSettings


class UselessSource(ValueError):
    """A source knows nothing that is new here, and has no way to it."""


class ClusterReplaced(StorageError):
    """This observer shows keys that the present cluster has never had.

    It ends, and its service starts it anew. Programs that watch here then learn that they have to
    read everything again.
    """


class IgnoringMachine:
    """In place of a program's own state machine, of which an observer shows nothing."""

    def apply(self, command: bytes, index: int) -> None:
        """See `Machine`."""

    def snapshot(self) -> Iterable[bytes]:
        return ()

    def restore(self, parts: Iterable[bytes]) -> None:
        """See `Machine`."""


class ObservedState:
    """See the module's description."""

    def __init__(
        self, settings: ReplicaSettings, member_id: int, rng: random.Random, clock: Clock
    ) -> None:
        """`member_id`: one that no member has."""
        core = RaftCore(
            RaftSettings(member_id, settings.election_ticks),
            rng,
            hard_state=HardState(0, 0, 0),
            snapshot=None,
            entries=[],
            applied=0,
        )
        nameless = settings._replace(name="")  # so it publishes nothing
        self.replica = Replica(nameless, core, Store(), clock, 1, IgnoringMachine())
        self._waiting: dict[Callable[[], None], tuple[int, int]] = {}
        self.feeds: Feeds | None = None  # of observers that follow this one

    def receive(self, frame: Any) -> None:
        """Take a frame of a source. Raises UselessSource or MalformedMessage."""
        if type(frame) is Append and frame.prev_index > self.replica.applied_index:
            raise MalformedMessage(
                f"what follows index {frame.prev_index} of the log came after index "
                f"{self.replica.applied_index}"
            )
        self.replica.receive(frame)
        self._work()
        if type(frame) is Heartbeat and self.feeds is not None:
            # In a circle each heartbeat comes back, from farther away each time.
            if frame.read_round >= MAX_DISTANCE:
                raise UselessSource("it has no way to the members, or one that is too long")
            self.feeds.distance = frame.read_round + 1
            self.feeds.tick()

    def expect(self, message: InstallSnapshot) -> None:
        """A snapshot is on its way. Raises ClusterReplaced."""
        meta, replica = message.meta, self.replica
        if meta.index < replica.applied_index and meta.term > replica.applied_term:
            raise ClusterReplaced(
                f"the cluster was set back to index {meta.index} of its log, and this observer is "
                f"at {replica.applied_index}: start it again"
            )

    def install(self, message: InstallSnapshot, store: Store) -> None:
        """Go on from a snapshot."""
        self.replica.receive_snapshot(message, store)
        self._work()

    def once_applied(self, index: int, call: Callable[[], None], *, key_index: int = 0) -> None:
        """Call as soon as this shows the entry of the log at `index`, and the keys as they were at
        `key_index`."""
        if self._shows(index, key_index):
            call()
        else:
            self._waiting[call] = index, key_index

    def _shows(self, index: int, key_index: int) -> bool:
        return index <= self.replica.applied_index and key_index <= self.replica.store.index

    def forget(self, call: Callable[[], None]) -> None:
        """Drop a call of `once_applied`."""
        self._waiting.pop(call, None)

    def apply(self, committed: list[Entry]) -> None:
        """Apply entries of a source."""
        self.replica.apply(committed)

    def _work(self) -> None:
        replica = self.replica
        while (work := replica.take_work()) is not None:
            if work.persist is not None:
                replica.persisted(work.persist)
            if work.committed:
                self.apply(work.committed)
        if self.feeds is not None:
            self.feeds.advance()
        self._drop_old_entries()
        for call in [call for call, wanted in self._waiting.items() if self._shows(*wanted)]:
            del self._waiting[call]
            call()

    def _drop_old_entries(self) -> None:
        """Keep no more of the log than observers need that follow this one."""
        replica = self.replica
        if (
            replica.applied_index > replica.snapshot_index + 2 * KEPT_ENTRIES
            or replica.bytes_since_snapshot() > KEPT_LOG_BYTES
        ):
            core = replica.core
            last = SnapshotMeta(replica.applied_index, replica.applied_term, core.membership)
            replica.snapshot_done(last)

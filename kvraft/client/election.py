"""Leader election: one candidate leads at a time, and every client can see which.

It uses the same queue as a lock (see `kvraft.client.lock`, also for what a TTL does not guarantee):
the candidate whose key was created first leads until that key is deleted or expires. The value of a
key is the candidate's id (32 hexadecimal digits), a space, and the value that it campaigns with.
Every client can read it: `/_elections/NAME/<index>`.
"""

import uuid
from collections.abc import AsyncIterator, Iterable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, Self

from kvraft.client.errors import KeyNotFound
from kvraft.client.grant_hint import naming_grant
from kvraft.client.held_lock import LockBase
from kvraft.client.lock_queue import QueueEntry, index_of, queue_nodes
from kvraft.client.model import KeyNode
from kvraft.client.operations import KeyOperations
from kvraft.client.refresher import Clock, boot_time
from kvraft.client.tree import Tree, parent_of
from kvraft.client.watcher import resync_on_reconnect

ELECTIONS: Final = "/_elections"
ID_LENGTH: Final = 32


@dataclass(frozen=True, slots=True)
class Leader:
    """The leader of an election.

    Attributes:
        value: The value that it campaigns with.
        key: Its key in the store.
        fencing_index: The fencing token, which increases from one leader to the next.
    """

    value: str
    key: str
    fencing_index: int


class Election(LockBase):
    """An election to campaign in or to observe; created by `client.election(name, value, ttl=30)`.

        async with client.election("scheduler", "host-7") as leadership:
            ...  # leading; interrupted, with LockLost, if the leadership is lost

        async for leader in client.election("scheduler").observe():
            print(leader.value if leader else "no leader")

    The leadership is held like a lock. Tasks and threads that campaign with one object take turns.
    """

    _noun = "leadership"

    def __init__(
        self,
        operations: KeyOperations,
        name: str,
        value: str = "",
        *,
        ttl: int = 30,
        directory: str = ELECTIONS,
        clock: Clock = boot_time,
    ) -> None:
        entry = QueueEntry(
            operations, directory, name, lambda: f"{uuid.uuid4().hex} {value}", ttl, clock
        )
        super().__init__(operations, entry, entry.directory)
        self._observes_only = value is None

    async def campaign(self, *, timeout_s: float | None = None) -> Self:
        """Wait until this candidate leads. Raises the same errors as `Lock.acquire`."""
        if self._observes_only:
            raise TypeError("a candidate's value must be a str, not NoneType")
        await self._acquire(timeout_s)
        return self

    async def resign(self) -> None:
        """Give up the leadership. A `campaign` that is still waiting raises LockLost."""
        if not self._held:
            self._abort_waiters()
        await self._release()

    async def leader(self) -> Leader | None:
        """Return the current leader, from a linearizable read; None if there is none."""
        try:
            with naming_grant(self._operations, self.directory):
                result = await self._operations.get(self.directory, quorum=True)
        except KeyNotFound:
            return None
        return _leader_of(result.node.nodes)

    async def observe(self) -> AsyncIterator[Leader | None]:
        """Yield the current leader, and then each new one; None while there is no leader.

        Leaders that came and went during an outage may be skipped, but never the latest.
        This is a generator, so a cancelled wait ends it, as after a timeout. Call it again then.
        """
        async with aclosing(LeaderChanges(self)) as leaders:
            async for leader in leaders:
                yield leader

    async def __aenter__(self) -> Self:
        await self.campaign()
        self._guard_current_task()
        return self


class LeaderChanges:
    """The iterator behind `Election.observe`. Unlike a generator, it survives a cancelled wait."""

    def __init__(self, election: Election) -> None:
        self._operations = election._operations
        self._queue = Tree(election.directory)
        self._changes = resync_on_reconnect(
            election._operations.watch(election.directory, recursive=True, initial=True)
        )
        self._has_yielded = False
        self._last_leader: Leader | None = None

    @property
    def problem(self) -> str:
        """See `Watch.problem`."""
        return getattr(self._changes, "problem", "")

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Leader | None:
        while True:
            with naming_grant(self._operations, self._queue.root):
                self._queue.take(await anext(self._changes))
            nodes = self._queue.files.values()
            leader = _leader_of(n for n in nodes if parent_of(n.key) == self._queue.root)
            if not self._has_yielded or leader != self._last_leader:
                self._has_yielded, self._last_leader = True, leader
                return leader

    async def aclose(self) -> None:
        """End the watch."""
        await self._changes.aclose()


def _leader_of(nodes: Iterable[KeyNode]) -> Leader | None:
    entries = queue_nodes(nodes)
    return _as_leader(entries[0]) if entries else None


def _as_leader(node: KeyNode) -> Leader:
    """Convert a candidate's key to a `Leader`. A value that was written by hand has no id."""
    text = node.value or ""
    has_id = len(text) > ID_LENGTH and text[ID_LENGTH] == " "
    index = index_of(node.key)
    assert index is not None
    return Leader(text[ID_LENGTH + 1 :] if has_id else text, node.key, index)

"""The work that the core gives its driver after a step, and the role of a member.

Plain values: the core fills them, the driver executes them. `messages` may be sent at once,
`persist.after` only once the rest of that Persist is durable. `committed` is durable here and
committed in the cluster, in order, each entry once.

Thesis: 10.2.1 (writing to the leader's disk in parallel).
"""

from enum import IntEnum
from typing import NamedTuple

from kvraft.core.raft.entry import Entry, HardState, SnapshotMeta
from kvraft.core.raft.message import Message


class Role(IntEnum):
    """A member's role in its term."""

    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


class Persist(NamedTuple):
    """One write to stable storage: the snapshot first, then hard state and entries together.

    An entry whose index exists already replaces it and everything after it.
    """

    hard_state: HardState | None
    entries: list[Entry]
    snapshot: SnapshotMeta | None
    after: list[Message]
    sync: bool


class ReadState(NamedTuple):
    """Once `index` is applied, the local state can serve the reads of `ctx`."""

    ctx: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used


class Ready(NamedTuple):
    """The driver's next work."""

    messages: list[Message]
    persist: Persist | None
    committed: list[Entry]
    reads: list[ReadState]
    reads_failed: list[int]
    leader_changed: bool

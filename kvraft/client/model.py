"""The types that a client returns: nodes, results of operations, and watch events.

Servers, embedded members and test clusters all produce the same types. Field names are those of the
v2 API, in snake case. (etcd-2.3.8.md, section 5.)
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kvraft.client.codec import MemberRecord as MemberRecord

# The value of a work queue's job begins with this text. A queue is ordered by `created_index`, so a
# tool that copies such keys must create them in that order.
JOB_PREFIX: Final = '{"kvraft_job":'


@dataclass(frozen=True, slots=True)
class KeyNode:
    """A file or a directory as it was at one index.

    Attributes:
        key: The full path.
        value: The value; None for a directory and for a removed key.
        dir: Whether it is a directory.
        created_index: The index of the change that created it.
        modified_index: The index of its latest change.
        ttl: The seconds left at the time of the response; None if it is permanent.
        expiration: The time at which it expires (RFC 3339, UTC); None if it is permanent.
        nodes: The requested children of a directory.
    """

    key: str
    value: str | None = None
    dir: bool = False
    created_index: int = 0
    modified_index: int = 0
    ttl: int | None = None
    expiration: str | None = None
    nodes: tuple[KeyNode, ...] = ()

    def walk(self) -> Iterator[KeyNode]:
        """Yield this node and all its descendants, each directory before its contents."""
        waiting = [self]
        while waiting:
            node = waiting.pop()
            yield node
            waiting.extend(reversed(node.nodes))


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one operation.

    Attributes:
        action: The operation: "get", "set", "create", "update", "delete", "compareAndSwap" or
            "compareAndDelete".
        node: The key or directory after the operation.
        prev_node: The key or directory that a write replaced or deleted; otherwise None.
        etcd_index: The store's index at the time of the response. After a read, a watch with
            `after_index=result.etcd_index` misses no change.
        raft_index: The member's position in the Raft log; 0 if it is unknown.
        raft_term: The member's Raft term; 0 if it is unknown.
        created: Whether the write created the key, instead of replacing it.
    """

    action: str
    node: KeyNode
    prev_node: KeyNode | None = None
    etcd_index: int = 0
    raft_index: int = 0
    raft_term: int = 0
    created: bool = False

    @property
    def value(self) -> str | None:
        """The node's value."""
        return self.node.value

    @property
    def key(self) -> str:
        """The node's key."""
        return self.node.key


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """One change that a watch reports.

    Attributes:
        action: The `Result.action` of the write, or "expire".
        node: The key or directory after the change.
        prev_node: The key or directory before the change; None if it is new.
        index: The unique index of the change, which orders all changes of the store.
    """

    action: str
    node: KeyNode
    prev_node: KeyNode | None
    index: int

    @property
    def key(self) -> str:
        """The key that was changed."""
        return self.node.key

    @property
    def value(self) -> str | None:
        """The new value; None if the key was removed or is a directory."""
        return self.node.value


@dataclass(frozen=True, slots=True)
class Resync:
    """The current state, which a watch yields initially or instead of events that it has missed.

    Attributes:
        node: The watched key from a linearizable read, with its subtree if the watch is recursive;
            None if the key does not exist.
        index: The index of that read. The next event's index is higher.
        reason: "initial", or why events were missed.
    """

    node: KeyNode | None
    index: int
    reason: str

"""The two kinds of node in the key space.

A File is immutable: every write replaces it, so an event, a listing in progress and the tree can
share one object. A Directory is changed in place, but only after open views have saved what they
need (see view.py).

A node knows its name, which it shares with the key of the dict that holds it, so a saved directory
is just a list of nodes. It knows neither its path nor its parent; the code that walks to it does. A
million keys must fit into a few hundred megabytes, and deleting a directory must not visit its
contents.
"""

from typing import ClassVar, final

from kvraft.core.store.limits import DIRECTORY_BYTES, FILE_BYTES


@final
class File:
    """A value with its indices; never changed once it exists, but see repack.py."""

    __slots__ = ("created", "expiration_ns", "modified", "name", "value")

    # Lets a walk descend without checking the kind of node. Always empty.
    children: ClassVar[dict[bytes, Node]] = {}

    def __init__(
        self, name: bytes, value: bytes, modified: int, created: int, expiration_ns: int
    ) -> None:
        self.name = name
        self.value = value
        self.modified = modified
        self.created = created
        self.expiration_ns = expiration_ns  # 0: permanent


@final
class Directory:
    """Names and the nodes under them, in the order in which they were added."""

    __slots__ = ("below_bytes", "children", "created", "epoch", "expiration_ns", "modified", "name")

    def __init__(
        self, name: bytes, modified: int, created: int, expiration_ns: int, epoch: int
    ) -> None:
        self.name = name
        self.children: dict[bytes, Node] = {}
        self.modified = modified
        self.created = created
        self.expiration_ns = expiration_ns
        # Views are numbered by their epoch (see `OpenViews`). Views up to `epoch` already have a
        # copy of this directory or do not show it, so a change need not save it for them.
        self.epoch = epoch
        # `below_bytes` sums `size_of` over the children, so that a delete need not visit them.
        self.below_bytes = 0


@final
class DirectoryInfo:
    """A directory in an event: a copy of its attributes, without its children."""

    __slots__ = ("created", "expiration_ns", "modified")

    def __init__(self, modified: int, created: int, expiration_ns: int) -> None:
        self.modified = modified
        self.created = created
        self.expiration_ns = expiration_ns


type Node = File | Directory
type EventNode = File | DirectoryInfo


def size_of(node: Node) -> int:
    """Return about the memory of a node and all below it; the same on every member."""
    if isinstance(node, File):
        return FILE_BYTES + len(node.name) + len(node.value)
    return DIRECTORY_BYTES + len(node.name) + node.below_bytes

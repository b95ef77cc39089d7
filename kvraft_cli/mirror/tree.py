"""A part of a server's key space as plain values, and how two of them differ.

A tree is a dict from key to `Entry`, each directory before its content. The root is not an
entry, since every server has it. Times are seconds on the caller's clock; servers report how many
seconds a key has left, rounded up, so `expires_at` is never early and at most a second late.

Pure: no clock, no I/O.
"""

import math
from collections.abc import Iterator, Mapping
from enum import StrEnum
from typing import NamedTuple

from kvraft.client.model import JOB_PREFIX, KeyNode
from kvraft.client.tree import parent_of

# A server returns this character for each byte that is not valid UTF-8.
REPLACEMENT_CHAR = "\N{REPLACEMENT CHARACTER}"


class Entry(NamedTuple):
    """A file (`value` is text) or a directory (`value` is None).

    `expires_at` is None for a permanent key; `modified` is the node's modifiedIndex, 0 if unknown.
    `position` is the createdIndex of a work queue's job, which orders it, and 0 for any other node.
    """

    value: str | None
    expires_at: float | None = None
    modified: int = 0
    position: int = 0

    @property
    def is_dir(self) -> bool:
        return self.value is None

    def ttl_s(self, now: float) -> int | None:
        """Return the seconds left, rounded up and at least 1; None for a permanent key."""
        if self.expires_at is None:
            return None
        return max(1, math.ceil(self.expires_at - now))


type Tree = dict[str, Entry]


class DifferenceKind(StrEnum):
    MISSING = "missing"  # only the source has it
    EXTRA = "extra"  # only the target has it
    CHANGED = "changed"  # another value
    # TYPE means that the key is a file on one side and a directory on the other.
    TYPE = "type"
    # TTL means that the values are equal, but the expiry times differ or only one side has a TTL.
    TTL = "ttl"
    # ORDER means that a job has another place in its queue; see `misplaced_jobs`.
    ORDER = "order"


class Difference(NamedTuple):
    key: str
    kind: DifferenceKind
    source: Entry | None
    target: Entry | None


def clean_key(key: str) -> str:
    """Normalize a key as servers do: one leading slash, none at the end, none doubled."""
    return "/" + "/".join(part for part in key.split("/") if part not in ("", "."))


def sort_key(key: str) -> str:
    """A sort key that puts the content of a directory immediately after it."""
    return key.replace("/", "\0")


def parents_of(key: str) -> Iterator[str]:
    """Yield the directories above the key from the nearest up, without the root."""
    end = key.rfind("/")
    while end > 0:
        yield key[:end]
        end = key.rfind("/", 0, end)


def is_hidden(key: str, root: str) -> bool:
    """Check whether listings of the root omit the key: a component below it begins with `_`."""
    below = key if root == "/" else key[len(root) :]
    return "/_" in below


def entry_of(node: KeyNode, now: float) -> Entry:
    """Convert a node to an entry. An overdue node expires at `now`."""
    expires_at = None
    if node.ttl is not None:
        expires_at = now + max(0, node.ttl)
    elif node.expiration is not None:
        expires_at = now
    value = None if node.dir else node.value or ""
    return Entry(value, expires_at, node.modified_index, position_of(value, node.created_index))


def position_of(value: str | None, created_index: int | str) -> int:
    """Return `Entry.position` for a node."""
    return int(created_index) if value and value.startswith(JOB_PREFIX) else 0


def job_queues(tree: Mapping[str, Entry]) -> list[list[str]]:
    """Return the keys of the jobs in each directory, oldest first."""
    queues: dict[str, list[str]] = {}
    for _, key in sorted((entry.position, key) for key, entry in tree.items() if entry.position):
        queues.setdefault(parent_of(key), []).append(key)
    return list(queues.values())


def misplaced_jobs(
    source: Mapping[str, Entry], target: Mapping[str, Entry]
) -> Iterator[Difference]:
    """Yield the jobs to create again at the target, in this order, to get the source's order.

    A job can move only to the end of its queue, so all jobs after a misplaced one must follow it.
    """
    for keys in job_queues(source):
        last_position: float = 0
        for key in keys:
            found = target.get(key)
            if found is None or not found.position:
                # The job has no copy yet, which `compare` reports.
                continue
            if found.position > last_position:
                last_position = found.position
            else:
                last_position = math.inf
                yield Difference(key, DifferenceKind.ORDER, source[key], found)


def flatten(node: KeyNode | None, now: float) -> Tree:
    """Convert a recursive response that arrived at `now` to a tree."""
    if node is None:
        return {}
    return {each.key: entry_of(each, now) for each in node.walk() if each.key not in ("", "/")}


def compare(
    source: Mapping[str, Entry], target: Mapping[str, Entry], tolerance_s: float
) -> Iterator[Difference]:
    """Yield the differences: first of the source's keys, in its order, then the extra keys.

    Both trees are on the same clock. TTLs are equal if they end within the tolerance.
    """
    for key, wanted in source.items():
        found = target.get(key)
        if found is wanted:
            # The trees may share one object for equal entries, which needs no comparison.
            continue
        if (kind := _difference_kind(wanted, found, tolerance_s)) is not None:
            yield Difference(key, kind, wanted, found)
    for key, found in target.items():
        if key not in source:
            yield Difference(key, DifferenceKind.EXTRA, None, found)


def _difference_kind(
    wanted: Entry, found: Entry | None, tolerance_s: float
) -> DifferenceKind | None:
    if found is None:
        return DifferenceKind.MISSING
    if wanted.value != found.value:
        return DifferenceKind.CHANGED if wanted.is_dir == found.is_dir else DifferenceKind.TYPE
    ours, theirs = wanted.expires_at, found.expires_at
    if ours is None or theirs is None:
        return None if ours is theirs else DifferenceKind.TTL
    return None if abs(ours - theirs) <= tolerance_s else DifferenceKind.TTL


def replaced_keys(tree: Tree) -> list[str]:
    """List the keys with U+FFFD in their name or value.

    The API substitutes it for bytes that are not UTF-8, so a copy of such an entry is not exact.
    """
    return [
        key
        for key, entry in tree.items()
        if REPLACEMENT_CHAR in key or REPLACEMENT_CHAR in (entry.value or "")
    ]

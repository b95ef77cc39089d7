"""A local copy of a subtree, kept current by the events of a watch.

    tree = Tree("/services")
    async with client.watch("/services", recursive=True, initial=True) as changes:
        async for change in changes:
            for key in tree.take(change):
                print(key, tree.files.get(key))     # None: it is gone

It holds files only: a directory exists while it has content. No I/O. Invariant: after `take`, the
files are those that the store had at `index`, as far as the watch has reported.
"""

from collections.abc import Mapping
from types import MappingProxyType

from kvraft.client.model import KeyNode, Resync, WatchEvent
from kvraft.client.requests import stored_key
from kvraft.client.resumption import REMOVING


class Tree:
    """The files at and below one key."""

    def __init__(self, root: str = "/") -> None:
        self.root = stored_key(root)
        self.index = 0
        self._files: dict[str, KeyNode] = {}
        # The keys in each directory, so that its removal does not scan the whole copy. It is built
        # for the first removal, because many copies never see one.
        self._children: dict[str, set[str]] | None = None
        self.files: Mapping[str, KeyNode] = MappingProxyType(self._files)
        """A live, read-only view of the files, by key."""

    def take(self, change: WatchEvent | Resync) -> list[str]:
        """Apply a change; return the sorted keys of the files that it created, wrote or removed."""
        if isinstance(change, Resync):
            # The index may decrease here, for example if the server restarted with an empty store.
            self.index = change.index
            return self._replace(change.node)
        self.index = max(self.index, change.index)
        node = change.node
        gone = self._removed_by(change)
        for key in gone:
            del self._files[key]
            self._unlink(key)
        if node.value is None or not is_within(node.key, self.root):
            return gone
        self._files[node.key] = node
        self._link(node.key)
        return [node.key]

    def _removed_by(self, event: WatchEvent) -> list[str]:
        """Return the keys of the files that an event removes; updating a directory removes none."""
        key = event.key
        if key in self._files:
            return [key] if event.node.value is None else []
        if event.action not in REMOVING:
            return []
        if self._children is None:
            self._children = {}
            for each in self._files:
                self._link(each)
        below = [key]
        for each in below:
            below.extend(self._children.get(each, ()))
        return sorted(each for each in below if each in self._files)

    def _link(self, key: str) -> None:
        while self._children is not None and key != "/":
            siblings = self._children.setdefault(parent := parent_of(key), set())
            if key in siblings:
                return
            siblings.add(key)
            key = parent

    def _unlink(self, key: str) -> None:
        """Forget a file, and the directories that it leaves empty."""
        children = self._children
        while children and key not in children and key not in self._files and key != "/":
            siblings = children[parent := parent_of(key)]
            siblings.remove(key)
            if not siblings:
                del children[parent]
            key = parent

    def _replace(self, root: KeyNode | None) -> list[str]:
        found = {node.key: node for node in root.walk() if not node.dir} if root else {}
        before = self._files.copy()
        self._children = None
        self._files.clear()
        self._files.update(found)
        return sorted(
            key
            for key in before.keys() | found.keys()
            if key not in before
            or key not in found
            or before[key].modified_index != found[key].modified_index
            # A store that has lost data uses its indices again.
            or before[key].value != found[key].value
        )


def parent_of(key: str) -> str:
    """Return the directory that contains the key; "/" for a top-level key."""
    return key[: key.rindex("/")] or "/"


def is_within(key: str, root: str) -> bool:
    """Whether the key is the root or is below it."""
    return root == "/" or key == root or key.startswith(root + "/")

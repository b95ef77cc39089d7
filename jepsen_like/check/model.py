"""A model of the key space: what the requests of the log must have done.

It is written from the API's description and shares no code with the store, so that both do not make
the same mistake: a flat table of paths where the store has a tree of nodes. It keeps every version
of every key, so a response can be compared with the state at its index. It has no statistics.
"""

from bisect import bisect_right
from dataclasses import dataclass
from typing import NamedTuple

ROOT = b"/"
SECOND_NS = 1_000_000_000
YEAR_2000_NS = 946_684_800 * SECOND_NS


def _parent(path: bytes) -> bytes:
    return path.rpartition(b"/")[0] or ROOT


def _visible(path: bytes) -> bool:
    return not path.rpartition(b"/")[2].startswith(b"_")


class Node(NamedTuple):
    """One version of one key; `value` None is a directory."""

    value: bytes | None
    created: int
    modified: int
    expiration_ns: int


@dataclass(frozen=True, slots=True)
class Change:
    """One successful change, and the event that watchers must receive."""

    index: int
    action: str
    path: bytes
    node: Node | None
    previous: Node | None
    removed: frozenset[bytes]  # every path that went away with it
    # Bookkeeping and refreshes are silent: they use an index, but create no event.
    silent: bool


@dataclass(frozen=True, slots=True)
class Rejection:
    """A request that changed nothing, and why."""

    kind: str
    cause: bytes
    index: int


class Model:
    """The state after a prefix of the log, with all earlier versions."""

    def __init__(self) -> None:
        self.index = 0
        self.now_ns = 0
        self.nodes: dict[bytes, Node] = {ROOT: Node(None, 0, 0, 0)}
        self.records: dict[bytes, bytes] = {}
        self.changes: list[Change] = []
        self.versions: dict[bytes, tuple[list[int], list[Node | None]]] = {}
        self._names: dict[bytes, set[bytes]] = {}  # directory -> all children it ever had
        self._present: dict[bytes, set[bytes]] = {}  # directory -> its current children
        self._expiring: set[bytes] = set()

    # --- reading -----------------------------------------------------------------------

    def at(self, path: bytes, index: int) -> Node | None:
        """The node at `path` right after change `index`."""
        if path == ROOT:
            return self.nodes[ROOT]
        entry = self.versions.get(path)
        if entry is None:
            return None
        place = bisect_right(entry[0], index)
        return entry[1][place - 1] if place else None

    def listing(self, path: bytes, index: int) -> list[bytes]:
        """The visible children of a directory right after change `index`, sorted."""
        names = self._names.get(path, ())
        return sorted(key for key in names if _visible(key) and self.at(key, index) is not None)

    def tree(self, path: bytes, index: int) -> dict[bytes, Node]:
        """Everything visible below a directory right after change `index`."""
        found: dict[bytes, Node] = {}
        waiting = [path]
        while waiting:
            for key in self.listing(waiting.pop(), index):
                node = self.at(key, index)
                assert node is not None
                found[key] = node
                if node.value is None:
                    waiting.append(key)
        return found

    # --- writing -----------------------------------------------------------------------

    def _store(self, path: bytes, node: Node | None) -> None:
        if node is None:
            self.nodes.pop(path, None)
            self._present[_parent(path)].discard(path)
            self._expiring.discard(path)
        else:
            if path not in self.nodes:
                self._present.setdefault(_parent(path), set()).add(path)
            self.nodes[path] = node
            (self._expiring.add if node.expiration_ns else self._expiring.discard)(path)
        if path != ROOT:
            entry = self.versions.get(path)
            if entry is None:
                entry = self.versions[path] = ([], [])
                self._names.setdefault(_parent(path), set()).add(path)
            indexes, nodes = entry
            indexes.append(self.index)
            nodes.append(node)

    def _changed(
        self, action: str, path: bytes, node: Node | None, previous: Node | None, *,
        removed: frozenset[bytes] = frozenset(), silent: bool = False,
    ) -> Change:  # fmt: skip
        change = Change(self.index, action, path, node, previous, removed, silent)
        self.changes.append(change)
        return change

    def _reject(self, kind: str, cause: bytes) -> Rejection:
        return Rejection(kind, cause, self.index)

    def _obstacle(self, path: bytes) -> Rejection | None:
        """The first ancestor of `path` that is missing or is not a directory."""
        walked = b""
        for part in path.split(b"/")[1:-1]:
            walked += b"/" + part
            node = self.nodes.get(walked)
            if node is None:
                return self._reject("KEY_NOT_FOUND", walked)
            if node.value is not None:
                return self._reject("NOT_A_DIRECTORY", walked)
        return None

    def _put(self, path: bytes, node: Node) -> None:
        walked = b""
        for part in path.split(b"/")[1:-1]:
            walked += b"/" + part
            if walked not in self.nodes:
                self._store(walked, Node(None, self.index, self.index, 0))
        self._store(path, node)

    def _remove(self, path: bytes) -> frozenset[bytes]:
        gone = [path]
        for key in gone:  # grows during the traversal
            gone += self._present.get(key, ())
        for key in gone:
            self._store(key, None)
        return frozenset(gone)

    def expiration(self, ttl_seconds: int | None, new: bool = False) -> int:
        """The log time at which a key written now expires; 0 for never.

        Times have 64 bits. A new key whose time has wrapped around to before 2000 never expires.
        """
        if ttl_seconds is None:
            return 0
        late_ns = self.now_ns + ttl_seconds * SECOND_NS
        time_ns = (late_ns + (1 << 63)) % (1 << 64) - (1 << 63)
        return 0 if new and time_ns != late_ns and time_ns < YEAR_2000_NS else time_ns

    def _unmakeable(self, path: bytes) -> Rejection | None:
        """The reason why no key can exist at `path`; missing directories are created."""
        if path == ROOT:
            return self._reject("ROOT_READ_ONLY", ROOT)
        obstacle = self._obstacle(path)
        return None if obstacle is None or obstacle.kind == "KEY_NOT_FOUND" else obstacle

    def set(
        self, path: bytes, value: bytes | None, ttl: int | None, refresh: bool
    ) -> Change | Rejection:
        """Replace or create; `value` None makes a directory."""
        obstacle = self._unmakeable(path)
        if obstacle is not None:
            return obstacle
        old = self.nodes.get(path)
        if old is None and refresh:
            return self._obstacle(path) or self._reject("KEY_NOT_FOUND", path)
        if old is not None and old.value is None:
            return self._reject("NOT_A_FILE", path)
        if refresh and old is not None and value is not None:
            value = old.value
        self.index += 1
        node = Node(value, self.index, self.index, self.expiration(ttl, new=True))
        self._put(path, node)
        return self._changed("set", path, node, old, silent=refresh)

    def create(self, path: bytes, value: bytes | None, ttl: int | None) -> Change | Rejection:
        obstacle = self._unmakeable(path)
        if obstacle is not None:
            return obstacle
        if path in self.nodes:
            return self._reject("KEY_EXISTS", path)
        self.index += 1
        node = Node(value, self.index, self.index, self.expiration(ttl, new=True))
        self._put(path, node)
        return self._changed("create", path, node, None)

    def in_order(self, path: bytes, value: bytes | None, ttl: int | None) -> Change | Rejection:
        """Make a key named after the next index below `path`."""
        prefix = b"" if path == ROOT else path
        return self.create(prefix + b"/%020d" % (self.index + 1), value, ttl)

    def _existing(self, path: bytes) -> Node | Rejection:
        if path == ROOT:
            return self._reject("ROOT_READ_ONLY", ROOT)
        obstacle = self._obstacle(path)
        if obstacle is not None:
            return obstacle
        return self.nodes.get(path) or self._reject("KEY_NOT_FOUND", path)

    def update(
        self, path: bytes, value: bytes, ttl: int | None, refresh: bool
    ) -> Change | Rejection:
        old = self._existing(path)
        if isinstance(old, Rejection):
            return old
        if old.value is None and value and not refresh:
            return self._reject("NOT_A_FILE", path)
        self.index += 1
        if old.value is None:
            kept = old._replace(expiration_ns=self.expiration(ttl))
            self._store(path, kept)
            return self._changed(
                "update", path, kept._replace(modified=self.index), old, silent=refresh
            )
        text = old.value if refresh else value
        node = Node(text, old.created, self.index, self.expiration(ttl))
        self._store(path, node)
        return self._changed("update", path, node, old, silent=refresh)

    def _compare(self, path: bytes, value: bytes, index: int) -> Node | Rejection:
        old = self._existing(path)
        if isinstance(old, Rejection):
            return old
        if old.value is None:
            return self._reject("NOT_A_FILE", path)
        differences = []
        if value and value != old.value:
            differences.append(b"[%b != %b]" % (value, old.value))
        if index and index != old.modified:
            differences.append(b"[%d != %d]" % (index, old.modified))
        return self._reject("COMPARE_FAILED", b" ".join(differences)) if differences else old

    def compare_and_swap(
        self,
        path: bytes,
        value: bytes,
        ttl: int | None,
        prev_value: bytes,
        prev_index: int,
        refresh: bool = False,
    ) -> Change | Rejection:
        old = self._compare(path, prev_value, prev_index)
        if isinstance(old, Rejection):
            return old
        self.index += 1
        text = old.value if refresh else value
        node = Node(text, old.created, self.index, self.expiration(ttl))
        self._store(path, node)
        return self._changed("compareAndSwap", path, node, old, silent=refresh)

    def compare_and_delete(
        self, path: bytes, prev_value: bytes, prev_index: int
    ) -> Change | Rejection:
        if path == ROOT:
            return self._reject("NOT_A_FILE", b"")
        old = self._compare(path, prev_value, prev_index)
        if isinstance(old, Rejection):
            return old
        self.index += 1
        gone = self._remove(path)
        return self._changed("compareAndDelete", path, None, old, removed=gone)

    def delete(self, path: bytes, directory: bool, recursive: bool) -> Change | Rejection:
        old = self._existing(path)
        if isinstance(old, Rejection):
            return old
        if old.value is None:
            if not (directory or recursive):
                return self._reject("NOT_A_FILE", path)
            if not recursive and self._present.get(path):
                return self._reject("DIRECTORY_NOT_EMPTY", path)
        self.index += 1
        gone = self._remove(path)
        return self._changed("delete", path, None, old, removed=gone)

    def sync(self, time_ns: int) -> list[Change]:
        """Advance log time and remove expired keys, earliest first."""
        self.now_ns = max(self.now_ns, time_ns)
        due = sorted(
            (node.expiration_ns, path)
            for path, node in ((path, self.nodes[path]) for path in self._expiring)
            if node.expiration_ns <= self.now_ns
        )
        done = []
        for _, path in due:
            # The key may already have expired with a parent directory.
            if path in self.nodes:
                change = self.expire(path)
                assert isinstance(change, Change)
                done.append(change)
        return done

    def expire(self, path: bytes) -> Change | Rejection:
        """Remove a key that has a TTL; the caller checks that it has expired."""
        old = self._existing(path)
        if isinstance(old, Rejection):
            return old
        if not old.expiration_ns:
            return self._reject("NO_TTL", path)
        self.index += 1
        gone = self._remove(path)
        return self._changed("expire", path, None, old, removed=gone)

    def put_record(self, name: bytes, value: bytes, create: bool) -> Change | Rejection:
        """Apply the server's bookkeeping, which uses an index without an event."""
        if create and name in self.records:
            return self._reject("KEY_EXISTS", name)
        self.index += 1
        self.records[name] = value
        return self._changed("record", name, None, None, silent=True)

    def delete_record(self, name: bytes, below: bool = False) -> Change | Rejection:
        """Remove a record, or all below a name."""
        names = [
            one for one in self.records if one == name or below and one.startswith(name + b"/")
        ]
        if not names:
            return self._reject("KEY_NOT_FOUND", name)
        self.index += 1
        for one in names:
            del self.records[one]
        return self._changed("record", name, None, None, silent=True)

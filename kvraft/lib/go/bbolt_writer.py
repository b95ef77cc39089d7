"""Writes a bbolt file front to back, so that it can be streamed. `bbolt` describes the format.

Each tree is written bottom-up: a branch follows its children, and the root of the file comes last.
The meta pages come first, and need that root. So the buckets are read twice, once to count pages.
There is no free list, as in etcd's files, and no inline bucket.

Invariant: memory and the work between two pauses are limited to one node per level of a tree.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from kvraft.lib.go import bbolt
from kvraft.lib.go.bbolt import BRANCH_ELEMENT, LEAF_ELEMENT, META_PAGES, PAGE_BYTES, PAGE_HEADER

# A branch with this many children fits into one page if its keys have at most 24 bytes.
_BRANCH_CHILDREN: Final = 100
# When bbolt rebalances a tree, it asserts that a branch has at least this many children.
_MIN_BRANCH_CHILDREN: Final = 2
# A new leaf begins only when at most 1/8 of the current leaf is unused. Until then, an item that
# does not fit extends the leaf with overflow pages.
_MAX_UNUSED_DIVISOR: Final = 8
# The file is yielded in pieces of at most this size, so that the caller can do other work in
# between. Copying a 10 MB value at once would take 10 ms.
_PIECE_BYTES: Final = 256 << 10

type Items = Iterable[tuple[bytes, bytes] | None]
"""The keys and values of a bucket, sorted by key; None marks a pause in the work."""


class _Child(NamedTuple):
    first_key: bytes
    page: int


class _Node(NamedTuple):
    """A leaf or a branch: one page, and its overflow pages."""

    page: int
    page_count: int
    items: list[tuple[bytes, bytes]]  # only in a leaf
    flags: int  # the flags of each item
    children: list[_Child]  # only in a branch


class Writer:
    """One file: run `measure`, then take the `pieces`."""

    def __init__(self, buckets: Mapping[bytes, Callable[[], Items]]) -> None:
        """Each function must return the same items both times that it is called."""
        self._buckets = buckets
        self._root_page = 0
        self._page_count = 0

    @property
    def size_bytes(self) -> int:
        """The size of the file; 0 until it has been measured."""
        return self._page_count * PAGE_BYTES

    def measure(self) -> Generator[None]:
        """Compute the layout of the file, with a pause after each node."""
        layout = _Layout()
        for _ in layout.nodes(self._buckets):
            yield
        self._root_page, self._page_count = layout.root_page, layout.page_count

    def pieces(self) -> Iterator[bytes]:
        """Yield the content of the measured file. An empty piece is a pause."""
        yield from map(self._meta_page, range(META_PAGES))
        layout = _Layout()
        for node in layout.nodes(self._buckets):
            if node is None:
                yield b""
            elif node.page_count * PAGE_BYTES <= _PIECE_BYTES:
                yield b"".join(_encode(node))
            else:
                for part in _encode(node):
                    for start in range(0, len(part), _PIECE_BYTES):
                        yield part[start : start + _PIECE_BYTES]
        assert layout.page_count == self._page_count, "the buckets have changed since `measure`"

    def _meta_page(self, page: int) -> bytes:
        meta = bbolt.Meta(
            bbolt.MAGIC,
            bbolt.VERSION,
            PAGE_BYTES,
            self._root_page,
            bbolt.NO_FREE_LIST,
            self._page_count,
            # bbolt writes the meta page of transaction n to page n mod 2.
            transaction=page,
        )
        packed = bbolt.META.pack(*meta)
        checksum = bbolt.META_CHECKSUM.pack(bbolt.meta_checksum(packed))
        header = PAGE_HEADER.pack(page, bbolt.META_PAGE, 0, 0)
        return (header + packed + checksum).ljust(PAGE_BYTES, b"\0")


class _Layout:
    """Groups items into nodes, and assigns their pages."""

    def __init__(self) -> None:
        self.page_count = META_PAGES
        # This is the root page of the most recently completed tree.
        self.root_page = 0

    def nodes(self, buckets: Mapping[bytes, Callable[[], Items]]) -> Iterator[_Node | None]:
        """Yield the nodes of a file in the order of their pages, and the pauses of the buckets."""
        roots = []
        for name, items in buckets.items():
            yield from self._tree(items(), 0)
            roots.append((name, bbolt.BUCKET_HEADER.pack(self.root_page)))
        yield from self._tree(sorted(roots), bbolt.BUCKET_FLAG)

    def _tree(self, items: Items, flags: int) -> Iterator[_Node | None]:
        # For each height in the tree, `levels` holds the nodes that have no parent yet.
        levels: list[list[_Child]] = [[]]
        for leaf in self._leaves(items, flags):
            yield leaf
            if leaf is not None:
                levels[0].append(_Child(leaf.items[0][0] if leaf.items else b"", leaf.page))
                for height, level in enumerate(levels):
                    if len(level) >= _BRANCH_CHILDREN + _MIN_BRANCH_CHILDREN:
                        yield self._branch(levels, height, _BRANCH_CHILDREN)
        for height, level in enumerate(levels):
            if len(level) >= _MIN_BRANCH_CHILDREN:
                yield self._branch(levels, height, len(level))
        self.root_page = levels[-1][0].page

    def _leaves(self, items: Items, flags: int) -> Iterator[_Node | None]:
        """Yield at least one leaf: an empty bucket has an empty one."""
        held: list[tuple[bytes, bytes]] = []
        size = PAGE_HEADER.size
        for item in items:
            if item is None:
                yield None
                continue
            key, value = item
            added, unused = LEAF_ELEMENT.size + len(key) + len(value), -size % PAGE_BYTES
            if added > unused and unused * _MAX_UNUSED_DIVISOR <= size + unused:
                yield self._allocate(size, held, flags, [])
                held, size = [], PAGE_HEADER.size
            held.append(item)
            size += added
            # Let the caller do other work after a large item, which was probably slow to produce.
            if added > _PIECE_BYTES:
                yield None
        yield self._allocate(size, held, flags, [])

    def _branch(self, levels: list[list[_Child]], height: int, count: int) -> _Node:
        """Give the first `count` nodes of a level their parent, which joins the next level."""
        children = levels[height][:count]
        del levels[height][:count]
        size = sum(BRANCH_ELEMENT.size + len(child.first_key) for child in children)
        node = self._allocate(PAGE_HEADER.size + size, [], 0, children)
        if height + 1 == len(levels):
            levels.append([])
        levels[height + 1].append(_Child(children[0].first_key, node.page))
        return node

    def _allocate(
        self, size: int, items: list[tuple[bytes, bytes]], flags: int, children: list[_Child]
    ) -> _Node:
        node = _Node(self.page_count, -(-size // PAGE_BYTES), items, flags, children)
        self.page_count += node.page_count
        return node


def _encode(node: _Node) -> list[bytes]:
    """Return the parts of a node's pages, without copying its keys and values."""
    kind = bbolt.BRANCH_PAGE if node.children else bbolt.LEAF_PAGE
    count = len(node.children or node.items)
    parts = [PAGE_HEADER.pack(node.page, kind, count, node.page_count - 1)]
    data: list[bytes] = []
    # `offset` is the distance from the next element to its key. Branch elements have the same size
    # as leaf elements.
    offset = count * LEAF_ELEMENT.size
    for key, page in node.children:
        parts.append(BRANCH_ELEMENT.pack(offset, len(key), page))
        data.append(key)
        offset += len(key) - BRANCH_ELEMENT.size
    for key, value in node.items:
        parts.append(LEAF_ELEMENT.pack(node.flags, offset, len(key), len(value)))
        data += key, value
        offset += len(key) + len(value) - LEAF_ELEMENT.size
    parts += data
    parts.append(bytes(node.page_count * PAGE_BYTES - sum(map(len, parts))))
    return parts

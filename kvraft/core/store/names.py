"""The names below a directory, for the web page, which shows them without reading all values.

A frozen picture that is read in slices, like a `View`.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator
from typing import NamedTuple

from kvraft.core.store.event import lifetime_json
from kvraft.core.store.jsontext import escape
from kvraft.core.store.limits import VIEW_CHUNK_BYTES
from kvraft.core.store.node import Directory, File, Node
from kvraft.core.store.view import FrozenTree, OpenViews

__all__ = ["NameListing", "NameQuery"]

_UNDERSCORE = ord("_")


class NameQuery(NamedTuple):
    """The names that a client wants; by default all of the directory itself."""

    text: bytes = b""
    """The path has to contain it; capital letters count as small ones."""
    in_values: bool = False
    """It may stand in the value instead."""
    recursive: bool = False
    hidden: bool = False
    """Also names that begin with an underscore."""
    max_names: int = 0
    """No more than so many are told, and nothing is looked at beyond them; 0: they are counted."""


class NameListing(FrozenTree):
    """The names as a JSON document in pieces: `[name, is a directory, keys or bytes in it]`.

    Behind them stand the facts about the directory itself.
    """

    def __init__(
        self, views: OpenViews, directory: Directory, path: bytes, query: NameQuery, now_ns: int
    ) -> None:
        super().__init__(views, path)
        self._directory = directory
        self._query = query
        # Linear for any text; `in` may compare each letter of a value with each letter of the text.
        self._search = re.compile(re.escape(query.text.lower())).search
        expiration_ns = directory.expiration_ns
        self._end = b',"modifiedIndex":%d,"createdIndex":%d%b}\n' % (
            directory.modified,
            directory.created,
            lifetime_json(expiration_ns, now_ns) if expiration_ns else b"",
        )

    def json_chunks(self, max_nodes: int) -> Iterator[bytes]:
        """The document in slices of at most so many nodes; closes the picture at its end.

        A slice may be empty: a long value takes several of them.
        """
        query = self._query
        start = b"/" if self.path == b"/" else self.path + b"/"
        levels: list[tuple[bytes, Iterator[Node]]] = [(b"", self.entries(self._directory))]
        pieces = [b'{"names":[']
        found = nodes = size = 0
        complete = True
        try:
            while levels:
                prefix, entries = levels[-1]
                node = next(entries, None)
                if node is None:
                    levels.pop()
                    continue
                nodes += 1
                if node.name[0] != _UNDERSCORE or query.hidden:
                    name = prefix + node.name
                    if query.recursive and type(node) is Directory:
                        levels.append((name + b"/", self.entries(node)))
                    size += len(start) + len(name)
                    if type(node) is File and query.in_values:
                        size += len(node.value)
                    if (yield from self._matches(start + name, node)):
                        if query.max_names:
                            if found == query.max_names:
                                complete = False
                                break
                            pieces.append(b"," + _row(name, node) if found else _row(name, node))
                        found += 1
                if nodes >= max_nodes or size >= VIEW_CHUNK_BYTES:
                    yield b"".join(pieces)
                    pieces = []
                    nodes = size = 0
            pieces.append(
                b'],"count":%d,"complete":%b' % (found, b"true" if complete else b"false")
            )
            yield b"".join(pieces) + self._end
        finally:
            self.close()

    def _matches(self, path: bytes, node: Node) -> Generator[bytes, None, bool]:
        """Whether a node is wanted. Pauses within a value that takes more than a slice."""
        if self._search(path.lower()):
            return True
        if not self._query.in_values or type(node) is not File:
            return False
        value = node.value
        overlap = max(0, len(self._query.text) - 1)  # the text may lie across the end of a slice
        for begin in range(0, max(1, len(value) - overlap), VIEW_CHUNK_BYTES):
            if begin:
                yield b""
            if self._search(value[begin : begin + VIEW_CHUNK_BYTES + overlap].lower()):
                return True
        return False


def _row(name: bytes, node: Node) -> bytes:
    if type(node) is File:
        return b'["%b",false,%d]' % (escape(name), len(node.value))
    return b'["%b",true,%d]' % (escape(name), len(node.children))

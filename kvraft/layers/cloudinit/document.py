"""A cloud-config or Ignition file as a tree of named values with line numbers.

Every scalar keeps its text: `off` and `0644` are strings unless the schema expects a boolean or a
number. In keys, `-` and `_` are equivalent. Repeated keys are handled as in coreos-cloudinit: lists
are concatenated, sections are merged, and otherwise the last value wins. That includes the keys
that `<<` merges, which come first. Pure. See `schema` for the keys.
"""

from collections import defaultdict
from itertools import chain, takewhile
from typing import Any, Final, NamedTuple

from kvraft.lib.go.goyaml import reader
from kvraft.lib.go.goyaml.reader import Node, Scalar
from kvraft.lib.go.goyaml.scalars import Value

# The number of keys and values is limited, because YAML aliases can expand a small document
# enormously. A typical document has about a hundred.
MAX_VALUES: Final = 100_000

MAP: Final = "map"
LIST: Final = "slice"
TEXT: Final = "string"
INT: Final = "int"
FLOAT: Final = "float64"
BOOL: Final = "bool"
NULL: Final = "invalid"

_KINDS: Final = {str: TEXT, int: INT, float: FLOAT, bool: BOOL, type(None): NULL}


class Item(NamedTuple):
    """One value, with its name for messages."""

    name: str
    line: int
    kind: str
    text: str = ""
    value: Value = None
    items: tuple[Item, ...] = ()
    # In the root item, this is the line where a second YAML document starts. That document is
    # ignored.
    second_document_line: int = 0

    def child(self, name: str) -> Item | None:
        """Return the value of a key; None if it is missing or null."""
        for item in self.items:
            if item.name == name:
                return None if item.kind == NULL else item
        return None

    def at(self, *names: str) -> Item:
        """Return the value at a path of keys; EMPTY if it is missing or null."""
        item = self
        for name in names:
            item = item.child(name) or EMPTY
        return item

    def text_of(self, name: str) -> str:
        """Return the text of a key's scalar value, or "" if it has none."""
        item = self.child(name)
        return item.text if item is not None and item.is_scalar() else ""

    def is_true(self, name: str) -> bool:
        item = self.child(name)
        return item is not None and item.value is True

    def mappings(self, name: str) -> tuple[Item, ...]:
        item = self.child(name)
        if item is None or item.kind != LIST:
            return ()
        return tuple(one for one in item.items if one.kind == MAP)

    def is_scalar(self) -> bool:
        """Return whether the value is a string, a number or a boolean."""
        return self.kind in (TEXT, INT, FLOAT, BOOL)


EMPTY: Final = Item("", 0, MAP)


def parse(text: str) -> Item:
    """Read a document; an empty one is an empty mapping. Raises DocumentError."""
    root, second_document_line, _ = reader.read(text, MAX_VALUES)
    found = _to_item(root, "", root.line)
    return (EMPTY if found.kind == NULL else found)._replace(
        second_document_line=second_document_line
    )


def _to_item(node: Node, name: str, line: int) -> Item:
    """Convert a YAML node to an Item; `line` is the line of its key."""
    if isinstance(node, Scalar):
        return Item(name, line, _KINDS[type(node.value)], node.text, node.value)
    if isinstance(node, reader.Sequence):
        items = (
            _to_item(one, f"{name}[{index}]", one.line) for index, one in enumerate(node.items)
        )
        return Item(name, line, LIST, items=tuple(items))
    lines = {}
    values = defaultdict(list)
    for key, value in node.items:
        word = key.text.replace("-", "_")
        lines[word] = key.line
        values[word].append(value)
    items = (_to_item(_merge_repeated(values[word]), word, lines[word]) for word in values)
    return Item(name, line, MAP, items=tuple(items))


def _merge_repeated(nodes: list[Node]) -> Node:
    """Merge the values of a repeated key."""
    last = nodes[-1]
    if len(nodes) == 1 or isinstance(last, Scalar):
        return last
    alike: list[Any] = [*takewhile(lambda node: type(node) is type(last), reversed(nodes))]
    parts = chain.from_iterable(node.items for node in reversed(alike))
    return type(last)(last.line, tuple(parts))

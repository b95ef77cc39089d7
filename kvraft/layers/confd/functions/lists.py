"""Functions that sort or reverse lists, and `map`, which makes a map."""

from __future__ import annotations

from typing import Final

from kvraft.layers.confd.functions.keys import PAIRS, Pair
from kvraft.lib.go.template.signatures import Function, FunctionError, function
from kvraft.lib.go.template.strings import to_bytes
from kvraft.lib.go.template.values import STRINGS, Slice


@function("(interface {}) interface {}")
def _reverse(value: object) -> object:
    """Reverses the list itself. The result of `gets` stays as it is, as in confd."""
    if isinstance(value, Slice) and value.type_name in (STRINGS, PAIRS):
        value.reverse()
    return value


@function("([]string) []string")
def _by_length(items: Slice) -> Slice:
    items.sort(key=_length)
    return items


@function("([]memkv.KVPair) []memkv.KVPair")
def _by_length_of_key(pairs: Slice) -> Slice:
    pairs.sort(key=_length)
    return Slice(PAIRS, pairs)


def _length(item: object) -> int:
    return len(to_bytes(item.key if isinstance(item, Pair) else str(item)))


@function("(...interface {}) (map[string]interface {}, error)")
def _map(*items: object) -> dict[str, object]:
    if len(items) % 2:
        raise FunctionError("invalid map call")
    made: dict[str, object] = {}
    for key, value in zip(items[::2], items[1::2], strict=True):
        if not isinstance(key, str):
            raise FunctionError("map keys must be strings")
        made[key] = value
    return made


FUNCTIONS: Final[dict[str, Function]] = {
    "map": _map,
    "reverse": _reverse,
    "sortByLength": _by_length,
    "sortKVByLength": _by_length_of_key,
}

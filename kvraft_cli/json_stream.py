"""A streaming parser for responses of the keys API: bytes in, nodes out.

A million keys are 200 MB of JSON, and more than that as Python objects. This parser holds only the
incomplete node, so a listing may have any length.

The fast path reads what servers write: Go and kvraft emit a node's fields in a fixed order, without
spaces. A proxy may have re-encoded the JSON, so any other layout is read field by field. If the key
or TTL of a directory seems to follow its children, the children are buffered until it arrives. If
it follows them unexpectedly, the response is `NotStreamable`.

Pure: no clock, no I/O.
"""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, TypeAlias

_TEXT: Final = r'"([^"\\]*+(?:\\.[^"\\]*+)*+)"'
_NODE: Final = re.compile(
    rf',?\{{(?:"key":{_TEXT},?)?(?:"value":{_TEXT},?)?("dir":true,?)?(?:"expiration":{_TEXT},?)?'
    r'(?:"ttl":(-?\d++),?)?(?:("nodes":\[)|'
    r'(?:"modifiedIndex":(\d++),?)?(?:"createdIndex":(\d++))?\})'
)
_END: Final = re.compile(r'\](?:,"modifiedIndex":(\d++))?(?:,"createdIndex":(\d++))?\}')

# The slow path: the same tokens in any other layout.
_BRACE: Final = re.compile(r"\s*,?\s*\{")
_BRACKET: Final = re.compile(r"\s*\]")
_CLOSED: Final = re.compile(r"\s*\}")
_NODES: Final = re.compile(r'\s*,?\s*"nodes"\s*:\s*\[')
_ROOT: Final = re.compile(r'\s*,?\s*"node"\s*:(?=\s*\{)')
_SCALAR: Final = re.compile(
    rf'\s*,?\s*"([^"\\]*+)"\s*:\s*(?:{_TEXT}|([^\s",{{}}\[\]]++)(?=\s*[,}}]))'
)
_COMPOUND: Final = re.compile(r'\s*,?\s*"[^"\\]*+"\s*:\s*(?=[{\[])')
_INTEGER: Final = re.compile(r"-?\d+")
_DECODER: Final = json.JSONDecoder()
_TEXTS: Final = frozenset(("key", "value", "expiration"))
_FIRST: Final = frozenset(("key", "expiration", "ttl"))  # a directory's fields before `nodes`
_NUMBERS: Final = frozenset(("ttl", "modifiedIndex", "createdIndex"))

OPENS: Final = '"nodes":['
CLOSES: Final = "]"
Part: TypeAlias = tuple[str | Any, ...]
"""The next part of a response; strings are still JSON-escaped, see `unescape`.

    (key, value, dir, expiration, ttl, nodes, modifiedIndex, createdIndex)

A missing field is None. `nodes` is OPENS for a directory whose children follow, and CLOSES after
them, in a part that has only the directory's indices.
"""
_Fields: TypeAlias = dict[str, str | None]


class NotStreamable(Exception):
    """The text is not a response of the keys API, or cannot be parsed incrementally."""


class _Opened(NamedTuple):
    """The fields that precede the children of a directory in an unusual layout.

    If some are missing, the directory is incomplete, and belongs at `buffer_index`.
    """

    fields: _Fields
    buffer_index: int | None


class Reader:
    """Parses one response incrementally."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._text = ""
        self._levels: list[_Opened | None] = []  # directories whose content is being read
        self._late = 0  # open directories whose key or TTL is still to come
        self._waiting: list[Part] = []  # held back since the first incomplete directory
        self._begun = self._ended = False

    def feed(self, data: bytes) -> Iterator[Part]:
        """Yield the parts that this chunk completes. Raises NotStreamable."""
        text = self._text + self._decoder.decode(data)
        place = 0 if self._begun else self._begin(text)
        levels, waiting = self._levels, self._waiting
        while self._begun and not self._ended:
            part: Part | None
            if (found := _NODE.match(text, place)) and (
                not found[6] or (found[3] and (found[1] or not levels))
            ):
                part, place = found.groups(), found.end()
                if part[5]:
                    levels.append(None)
            elif levels and (found := _END.match(text, place)):
                indices = {"modifiedIndex": found[1], "createdIndex": found[2]}
                part, place = self._close(indices), found.end()
            else:
                part, place = self._any(text, place)
                if part is None:
                    break
            self._ended = not levels
            if not (waiting or self._late):
                yield part
                continue
            waiting.append(part)
            if not self._late:
                yield from waiting
                waiting.clear()
        self._text = text[place:]

    def end(self) -> None:
        """Raises NotStreamable if the response is not complete."""
        _, place = _fields(self._text, 0, _ROOT)
        closed = _CLOSED.match(self._text, place)
        if not (self._ended and closed and not self._text[closed.end() :].strip()):
            raise NotStreamable

    def _begin(self, text: str) -> int:
        """Return the offset of the root node; 0 if it has not arrived yet."""
        if not (brace := _BRACE.match(text)):
            return 0
        _, place = _fields(text, brace.end(), _ROOT)
        root = _ROOT.match(text, place)
        self._begun = root is not None
        return root.end() if root else 0

    def _any(self, text: str, place: int) -> tuple[Part | None, int]:
        """Parse the next part in any layout; return it (None if incomplete) and its end offset."""
        levels = self._levels
        if levels and (bracket := _BRACKET.match(text, place)):
            fields, end = _fields(text, bracket.end(), _NODES)
            if not (closed := _CLOSED.match(text, end)):
                return None, place
            return self._close(fields), closed.end()
        if not (brace := _BRACE.match(text, place)):
            return None, place
        fields, end = _fields(text, brace.end(), _NODES)
        if closed := _CLOSED.match(text, end):
            return _part(fields, None), closed.end()
        if not (opened := _NODES.match(text, end)):
            return None, place
        if "key" not in fields or ("expiration" in fields) != ("ttl" in fields):
            levels.append(_Opened(fields, len(self._waiting)))
            self._late += 1
        else:
            levels.append(_Opened(fields, None))
        return _part(fields, OPENS), opened.end()

    def _close(self, fields: _Fields) -> Part:
        """Close the innermost directory, and fill in its buffered part if that was incomplete."""
        opened = self._levels.pop()
        if (opened is None or opened.buffer_index is None) and not _FIRST.isdisjoint(fields):
            raise NotStreamable  # the directory's part was already yielded without these fields
        if opened is not None:
            fields = opened.fields | {
                name: text for name, text in fields.items() if text is not None
            }
            if opened.buffer_index is not None:
                self._late -= 1
                self._waiting[opened.buffer_index] = _part(fields, OPENS)
        indices = fields.get("modifiedIndex"), fields.get("createdIndex")
        return None, None, None, None, None, CLOSES, *indices


def _fields(text: str, place: int, stop: re.Pattern[str]) -> tuple[_Fields, int]:
    """Parse the complete fields from offset `place` up to `stop`; return them and their end."""
    fields: _Fields = {}
    while not stop.match(text, place):
        if found := _SCALAR.match(text, place):
            name, words, bare = found.groups()
            place = found.end()
            if bare in ("null", "false"):
                continue
            if (name in _TEXTS and bare) or (name in _NUMBERS and not _is_number(bare)):
                raise NotStreamable
            fields[name] = words if bare is None else bare
        elif found := _COMPOUND.match(text, place):
            try:
                place = _DECODER.raw_decode(text, found.end())[1]  # skip it
            except (ValueError, RecursionError):
                break  # not complete
        else:
            break
    return fields, place


def _is_number(text: str | None) -> bool:
    return text is not None and _INTEGER.fullmatch(text) is not None


def _part(fields: _Fields, nodes: str | None) -> Part:
    key, value, directory = fields.get("key"), fields.get("value"), nodes or fields.get("dir")
    times = fields.get("expiration"), fields.get("ttl")
    return (
        key,
        value,
        directory,
        *times,
        nodes,
        fields.get("modifiedIndex"),
        fields.get("createdIndex"),
    )


def unescape(text: str) -> str:
    """Decode the escapes in the content of a JSON string."""
    if "\\" not in text:
        return text
    read: str = json.loads(f'"{text}"')
    return read

"""A streaming parser for responses of the keys API: bytes in, nodes out.

A million keys are 200 MB of JSON, and more than that as Python objects. This parser holds only the
incomplete node, so a listing may have any length. Its time is linear, also in the size of one node.

The fast path reads what servers write: Go and kvraft emit a node's fields in a fixed order, without
spaces. A proxy may have re-encoded the JSON, so any other layout is read field by field. If the key
or TTL of a directory seems to follow its children, the children are buffered until it arrives. If
it follows them unexpectedly, the response is `NotStreamable`.

Pure: no clock, no I/O.
"""

import codecs
import json
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from kvraft.lib.http.message import MAX_RESPONSE_BYTES, ConnectionLost

# An incomplete node up to this length is parsed again after every chunk, which costs little.
_SMALL_NODE_CHARS: Final = 1024

# No string contains a quote after `Reader._decode`. Skipping escapes here is eight times slower.
_STRING: Final = r'"([^"]*+)"'
_NODE: Final = re.compile(
    rf',?\{{(?:"key":{_STRING},?)?(?:"value":{_STRING},?)?("dir":true,?)?'
    rf'(?:"expiration":{_STRING},?)?'
    r'(?:"ttl":(-?\d++),?)?(?:("nodes":\[)|'
    r'(?:"modifiedIndex":(\d++),?)?(?:"createdIndex":(\d++))?\})'
)
_DIRECTORY_END: Final = re.compile(r'\](?:,"modifiedIndex":(\d++))?(?:,"createdIndex":(\d++))?\}')

# The slow path: the same tokens in any other layout.
_OPEN_BRACE: Final = re.compile(r"\s*,?\s*\{")
_CLOSE_BRACKET: Final = re.compile(r"\s*\]")
_CLOSE_BRACE: Final = re.compile(r"\s*\}")
_NODES: Final = re.compile(r'\s*,?\s*"nodes"\s*:\s*\[')
_ROOT: Final = re.compile(r'\s*,?\s*"node"\s*:(?=\s*\{)')
_SCALAR: Final = re.compile(
    rf'\s*,?\s*"([^"\\]*+)"\s*:\s*(?:{_STRING}|([^\s",{{}}\[\]]++)(?=\s*[,}}]))'
)
_COMPOUND: Final = re.compile(r'\s*,?\s*"[^"\\]*+"\s*:\s*(?=[{\[])')
_INTEGER: Final = re.compile(r"-?\d+")
_DECODER: Final = json.JSONDecoder()
_STRING_FIELDS: Final = frozenset(("key", "value", "expiration"))
# Servers write these fields of a directory before `nodes`.
# If one comes later, it is usable only if the directory's part is still buffered.
_LEADING_FIELDS: Final = frozenset(("key", "expiration", "ttl"))
_NUMBER_FIELDS: Final = frozenset(("ttl", "modifiedIndex", "createdIndex"))

NODES_START: Final = '"nodes":['
NODES_END: Final = "]"
type Part = tuple[str | Any, ...]
"""The next part of a response; strings are still JSON-escaped, see `unescape`.

    (key, value, dir, expiration, ttl, nodes, modifiedIndex, createdIndex)

A missing field is None. `nodes` is NODES_START for a directory whose children follow, and NODES_END
after them, in a part that has only the directory's indices.
"""
type _Fields = dict[str, str | None]


class NotStreamable(Exception):
    """The text is not a response of the keys API, or cannot be parsed incrementally."""


class _OpenDirectory(NamedTuple):
    """The fields that precede the children of a directory in an unusual layout.

    If some are missing, the directory is incomplete, and belongs at `buffer_index`.
    """

    fields: _Fields
    buffer_index: int | None


class Reader:
    """Parses one response incrementally."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        # A backslash that ended the last chunk is kept here, until its escape is complete.
        self._backslash = ""
        self._unparsed: list[str] = []
        self._unparsed_chars = 0
        # Parsing resumes when there is this much text.
        self._wanted_chars = 0
        # These are the directories whose children are being read, outermost first.
        # A directory that the fast path has parsed is represented by None.
        self._open_directories: list[_OpenDirectory | None] = []
        # `_incomplete` counts the open directories whose children began before `key`, or between
        # `expiration` and `ttl`. Such a directory counts as incomplete until it is closed.
        self._incomplete = 0
        # While a directory is incomplete, `_buffered` holds its part and all later parts.
        self._buffered: list[Part] = []
        self._root_started = self._root_ended = False

    def feed(self, data: bytes) -> Iterator[Part]:
        """Yield the next complete parts; an empty chunk yields all that remain.

        Raises NotStreamable, or ConnectionLost if one node exceeds the limit of a whole response.
        """
        text = self._decode(data)
        self._unparsed.append(text)
        self._unparsed_chars += len(text)
        if self._unparsed_chars > MAX_RESPONSE_BYTES:
            raise ConnectionLost("the response is too large")
        if data and self._unparsed_chars < self._wanted_chars:
            return
        text = "".join(self._unparsed)
        self._unparsed.clear()
        offset = 0 if self._root_started else self._find_root(text)
        levels, waiting = self._open_directories, self._buffered
        while self._root_started and not self._root_ended:
            part: Part | None
            if (found := _NODE.match(text, offset)) and (
                not found[6] or (found[3] and (found[1] or not levels))
            ):
                part, offset = found.groups(), found.end()
                if part[5]:
                    levels.append(None)
            elif levels and (found := _DIRECTORY_END.match(text, offset)):
                indices = {"modifiedIndex": found[1], "createdIndex": found[2]}
                part, offset = self._close_directory(indices), found.end()
            else:
                part, offset = self._parse_any_layout(text, offset)
                if part is None:
                    break
            self._root_ended = not levels
            if not (waiting or self._incomplete):
                yield part
                continue
            waiting.append(part)
            if not self._incomplete:
                yield from waiting
                waiting.clear()
        self._unparsed.append(text[offset:])
        self._unparsed_chars = left = len(text) - offset
        # Each attempt starts at the beginning of the node, so wait until its text has doubled.
        self._wanted_chars = 2 * left if left > _SMALL_NODE_CHARS else 0

    def end(self) -> None:
        """Raises NotStreamable if the response is not complete. Feed an empty chunk first."""
        text = "".join(self._unparsed) + self._backslash
        _, offset = _parse_fields(text, 0, _ROOT)
        closed = _CLOSE_BRACE.match(text, offset)
        if not (self._root_ended and closed and not text[closed.end() :].strip()):
            raise NotStreamable

    def _decode(self, data: bytes) -> str:
        """Decode a chunk, and write its escaped backslashes and quotes as code points."""
        text = self._backslash + self._decoder.decode(data)
        if "\\" in text:
            text = text.replace(r"\\", r"\u005c").replace(r"\"", r"\u0022")
        self._backslash = "\\" if text.endswith("\\") else ""
        return text.removesuffix("\\")

    def _find_root(self, text: str) -> int:
        """Return the offset of the root node; 0 if it has not arrived yet."""
        if not (brace := _OPEN_BRACE.match(text)):
            return 0
        _, offset = _parse_fields(text, brace.end(), _ROOT)
        root = _ROOT.match(text, offset)
        self._root_started = root is not None
        return root.end() if root else 0

    def _parse_any_layout(self, text: str, offset: int) -> tuple[Part | None, int]:
        """Parse the next part in any layout; return it (None if incomplete) and its end offset."""
        levels = self._open_directories
        if levels and (bracket := _CLOSE_BRACKET.match(text, offset)):
            fields, end = _parse_fields(text, bracket.end(), _NODES)
            if not (closed := _CLOSE_BRACE.match(text, end)):
                return None, offset
            return self._close_directory(fields), closed.end()
        if not (brace := _OPEN_BRACE.match(text, offset)):
            return None, offset
        fields, end = _parse_fields(text, brace.end(), _NODES)
        if closed := _CLOSE_BRACE.match(text, end):
            return _make_part(fields, None), closed.end()
        if not (opened := _NODES.match(text, end)):
            return None, offset
        if "key" not in fields or ("expiration" in fields) != ("ttl" in fields):
            levels.append(_OpenDirectory(fields, len(self._buffered)))
            self._incomplete += 1
        else:
            levels.append(_OpenDirectory(fields, None))
        return _make_part(fields, NODES_START), opened.end()

    def _close_directory(self, fields: _Fields) -> Part:
        """Close the innermost directory, and fill in its buffered part if that was incomplete."""
        opened = self._open_directories.pop()
        if (opened is None or opened.buffer_index is None) and not _LEADING_FIELDS.isdisjoint(
            fields
        ):
            # The directory was treated as complete, so its part may already have been yielded.
            raise NotStreamable
        if opened is not None:
            fields = opened.fields | {
                name: text for name, text in fields.items() if text is not None
            }
            if opened.buffer_index is not None:
                self._incomplete -= 1
                self._buffered[opened.buffer_index] = _make_part(fields, NODES_START)
        indices = fields.get("modifiedIndex"), fields.get("createdIndex")
        return None, None, None, None, None, NODES_END, *indices


def _parse_fields(text: str, offset: int, stop: re.Pattern[str]) -> tuple[_Fields, int]:
    """Parse the complete fields from `offset` up to `stop`; return them and their end."""
    fields: _Fields = {}
    while not stop.match(text, offset):
        if found := _SCALAR.match(text, offset):
            name, words, bare = found.groups()
            offset = found.end()
            if bare in ("null", "false"):
                continue
            if (name in _STRING_FIELDS and bare) or (
                name in _NUMBER_FIELDS and not _is_number(bare)
            ):
                raise NotStreamable
            fields[name] = words if bare is None else bare
        elif found := _COMPOUND.match(text, offset):
            try:
                offset = _DECODER.raw_decode(text, found.end())[1]  # skip it
            except ValueError, RecursionError:
                break  # not complete
        else:
            break
    return fields, offset


def _is_number(text: str | None) -> bool:
    return text is not None and _INTEGER.fullmatch(text) is not None


def _make_part(fields: _Fields, nodes: str | None) -> Part:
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

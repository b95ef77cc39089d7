"""The file that `export` writes and `import-json` reads: one JSON document per line.

    {"kvraft_export": 1, "key": "/", "hidden": [], "etcd_index": 42, "time": 1795286400.123,
     "server": "2.3.8", "program": "kvraftctl ..."}
    {"key": "/a", "value": "x", "modified_index": 7, "created_index": 7}
    {"key": "/d", "dir": true, "ttl": 30, "expiration": "2026-11-21T18:00:30Z", ...}
    {"end": true, "count": 2, "sha256": "..."}

The first line is the header and the last is the end line. Between them is one line per key, each
directory before its contents. `time` is the Unix time at which the response arrived. `ttl` is the
number of seconds left at that time, and `expiration` is the server's timestamp; a permanent key has
neither. Each key is at or below `key`, or one of `hidden`. The digest covers all bytes before the
end line. Unknown fields are ignored; unknown format versions are rejected.

A truncated file has no end line, and is rejected as a whole, as is a modified file.
Pure: lines in, values out.
"""

import hashlib
import json
import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final, NamedTuple

from kvraft.client.model import KeyNode
from kvraft.client.tree import is_within
from kvraft.errors import CallerError
from kvraft_cli.mirror.tree import clean_key, sort_key

FORMAT: Final = 1
EDITED_HINT: Final = "or pass --edited if that was intended"
# Characters that some programs treat as line ends, or that UTF-8 cannot encode.
_ESCAPED: Final = re.compile("[\x85\u2028\u2029\ud800-\udfff]")

_JSON: Final = json.JSONDecoder()
_COMPACT: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))
_SPACE: Final = re.compile(r"[\s\ufeff]*")
_SPACE_IN_ARRAY: Final = re.compile(r"[\s\ufeff\[,\]]*")
_VALID_KEY: Final = re.compile(r"(?:/(?!\.\.?(?:/|\Z))[^/]+)+").fullmatch


class BadExport(CallerError):
    """The file is not a valid export; the message names the line and the fix."""

    def __init__(self, line: int, reason: str, fix: str) -> None:
        super().__init__(f"line {line}: {reason}; {fix}")
        self.line = line


class ExportHeader(NamedTuple):
    """The first line of an export. `key` and `hidden` are the exported roots."""

    key: str
    hidden: tuple[str, ...]
    etcd_index: int
    time_s: float
    server: str
    program: str


class KeyRecord(NamedTuple):
    """One key of an export; `value` is None for a directory, `ttl_s` None for a permanent key."""

    key: str
    value: str | None
    ttl_s: int | None = None
    expiration: str | None = None
    modified_index: int = 0
    created_index: int = 0


def sort_records(records: Iterable[KeyRecord]) -> list[KeyRecord]:
    """Sort the records by key, a directory before its content, so that exports diff well."""
    return sorted(records, key=lambda record: sort_key(record.key))


def records_of(node: KeyNode) -> list[KeyRecord]:
    records = []
    for each in node.walk():
        if each.key in ("", "/"):
            continue
        # an overdue key that is still there has an expiration and no ttl
        ttl_s = each.ttl if each.ttl is not None or each.expiration is None else 0
        value = None if each.dir else each.value or ""
        indices = each.modified_index, each.created_index
        records.append(KeyRecord(each.key, value, ttl_s, each.expiration, *indices))
    return records


def encode(header: ExportHeader, records: Iterable[KeyRecord]) -> Iterator[bytes]:
    """Yield the lines of an export file."""
    digest = hashlib.sha256()
    count = -1
    for document in chain((_header_document(header),), map(_record_document, records)):
        line = _encode_line(document)
        digest.update(line)
        count += 1
        yield line
    yield _encode_line({"end": True, "count": count, "sha256": digest.hexdigest()})


def _header_document(header: ExportHeader) -> dict[str, Any]:
    return {
        "kvraft_export": FORMAT,
        "key": header.key,
        "hidden": list(header.hidden),
        "etcd_index": header.etcd_index,
        "time": round(header.time_s, 3),
        "server": header.server,
        "program": header.program,
    }


def _record_document(record: KeyRecord) -> dict[str, Any]:
    content: dict[str, Any] = {"dir": True} if record.value is None else {"value": record.value}
    document = {"key": record.key, **content}
    if record.ttl_s is not None:
        document |= {"ttl": record.ttl_s, "expiration": record.expiration}
    document |= {"modified_index": record.modified_index, "created_index": record.created_index}
    return document


def _encode_line(document: dict[str, Any]) -> bytes:
    text = _COMPACT.encode(document)
    return _ESCAPED.sub(lambda found: f"\\u{ord(found[0]):04x}", text).encode() + b"\n"


def read(
    lines: Iterable[bytes], *, edited: bool = False
) -> tuple[ExportHeader, Iterator[KeyRecord]]:
    """Parse an export; return its header and an iterator of its records. Raises BadExport.

    The file is known to be complete only when the iterator ends: do nothing irreversible before
    that. Changes of form by editors and transfers are accepted: line ends, a byte order mark, the
    layout of JSON (as by `jq .` or `jq -s .`). With `edited`, changes of content are accepted too.
    """
    documents = _read_documents(lines)
    first = next(documents, None)
    if first is None:
        raise BadExport(1, "the file is empty", "export again")
    number, line, document = first
    header = _parse_header(document, number)
    return header, _read_records(documents, header, _Digest(line, header), edited)


class _Digest:
    """The digest of the lines as they are, and as `encode` would write them."""

    def __init__(self, line: bytes, header: ExportHeader) -> None:
        self._as_read = hashlib.sha256(line)
        self._as_written = hashlib.sha256(_encode_line(_header_document(header)))

    def add(self, line: bytes, record: KeyRecord) -> None:
        self._as_read.update(line)
        self._as_written.update(_encode_line(_record_document(record)))

    def matches(self, digest: object) -> bool:
        return digest in (self._as_read.hexdigest(), self._as_written.hexdigest())


def _read_records(
    documents: Iterator[tuple[int, bytes, dict[str, Any]]],
    header: ExportHeader,
    digest: _Digest,
    edited: bool,
) -> Iterator[KeyRecord]:
    number = 1
    keys: set[str] = set()
    roots = [clean_key(root) for root in (header.key, *header.hidden)]
    whole = "/" in roots
    for number, line, document in documents:
        if "end" in document:
            follows = next(documents, None)
            if follows is not None:
                reason = "unexpected data after the end line"
                raise BadExport(follows[0], reason, "the file must contain exactly one export")
            if not edited:
                _check_end(document, number, len(keys), digest)
            return
        record = _parse_record(document, number)
        if not whole and not any(is_within(record.key, root) for root in roots):
            reason = f"the key {record.key} is not in this export of {', '.join(roots)}"
            raise BadExport(number, reason, "remove the line, and do not trust the file")
        if record.key in keys:
            raise BadExport(number, f"the key {record.key} occurs twice", "remove one of the lines")
        keys.add(record.key)
        digest.add(line, record)
        yield record
    raise BadExport(
        number + 1,
        f"the file is truncated: the end line is missing after {len(keys)} keys",
        "export again, or copy the file again",
    )


def _read_documents(lines: Iterable[bytes]) -> Iterator[tuple[int, bytes, dict[str, Any]]]:
    """Yield each JSON document, with the number of its first line and its own bytes.

    A document may span lines or share one, and all may be the items of one array.
    """
    text, number, between, retry_size = "", 1, _SPACE, 0  # `text` begins in line `number`
    is_first = True
    for raw in chain(lines, (None,)):
        text += _decode_line(raw or b"", text, number)
        if raw is not None and len(text) < retry_size:
            continue
        end = 0
        while (start := _skip(between, text, end)) < len(text):
            if is_first and text[start] == "[":
                between = _SPACE_IN_ARRAY
                continue
            is_first = False
            line = number + text.count("\n", end, start)
            try:
                document, stop = _JSON.raw_decode(text, start)
            except (ValueError, RecursionError) as error:
                # RecursionError means that the document is nested too deeply.
                place = getattr(error, "pos", start)
                if raw is not None and place == len(text):
                    break  # it continues in the next line
                line += text.count("\n", start, place)
                reason = f"invalid JSON ({getattr(error, 'msg', error)})"
                raise _parse_error(line, reason, "\n" not in text[place:]) from None
            if not isinstance(document, dict):
                raise BadExport(line, "not a JSON object", "use a file written by `export`")
            yield line, text[start:stop].encode("utf-8", "surrogatepass") + b"\n", document
            number, end = line + text.count("\n", start, stop), stop
        number += text.count("\n", end, start)
        text = text[start:]
        # Parse an incomplete document again only when its text has doubled.
        # An attempt after each line would take quadratic time.
        retry_size = 2 * len(text)


def _skip(pattern: re.Pattern[str], text: str, place: int) -> int:
    found = pattern.match(text, place)
    return found.end() if found else place


def _decode_line(raw: bytes, before: str, number: int) -> str:
    """Decode a line. For errors: it follows `before`, which begins in line `number`."""
    try:
        return raw.decode("utf-8", "surrogatepass")
    except UnicodeDecodeError as error:
        is_cut = error.reason == "unexpected end of data"
        reason = f"the byte {raw[error.start]:#04x} is not valid in UTF-8"
        raise _parse_error(number + before.count("\n"), reason, is_cut) from None


def _parse_error(number: int, reason: str, is_cut: bool) -> BadExport:
    if is_cut:
        return BadExport(
            number, "the file is truncated within this line", "export or copy it again"
        )
    return BadExport(
        number, reason, "use a file written by `export`, saved as UTF-8, not UTF-16 or Latin-1"
    )


def _parse_header(document: dict[str, Any], number: int) -> ExportHeader:
    version = document.get("kvraft_export")
    if version is None:
        raise BadExport(number, "the export header is missing", "use a file written by `export`")
    if version != FORMAT:
        raise BadExport(
            number, f"format {version!r} is unknown", "use the version that exported the file"
        )
    hidden = document.get("hidden", [])
    time_s = document.get("time")
    if not isinstance(hidden, list) or not isinstance(time_s, int | float):
        raise BadExport(number, "the header lacks `hidden` or `time`", "export again")
    return ExportHeader(
        str(document.get("key", "/")),
        tuple(str(key) for key in hidden),
        _integer_field(document, "etcd_index", number) or 0,
        float(time_s),
        str(document.get("server", "")),
        str(document.get("program", "")),
    )


def _parse_record(document: dict[str, Any], number: int) -> KeyRecord:
    key = document.get("key")
    if not isinstance(key, str) or not _VALID_KEY(key):
        raise BadExport(
            number,
            f"{key!r} is not a valid key",
            "a key must begin with a slash, and must not have an empty or `..` component",
        )
    value = document.get("value")
    if document.get("dir") is True:
        value = None
    elif not isinstance(value, str):
        raise BadExport(number, f"{key} has neither a string `value` nor `dir`", "export again")
    return KeyRecord(
        key,
        value,
        _integer_field(document, "ttl", number),
        document.get("expiration"),
        _integer_field(document, "modified_index", number) or 0,
        _integer_field(document, "created_index", number) or 0,
    )


def _integer_field(document: dict[str, Any], name: str, number: int) -> int | None:
    value = document.get(name)
    # `isinstance` would also accept True and False.
    if value is None or type(value) is int:
        return value
    raise BadExport(number, f"`{name}` is {value!r}, not an integer", "export again")


def _check_end(document: dict[str, Any], number: int, count: int, digest: _Digest) -> None:
    if document.get("count") != count:
        raise BadExport(
            number,
            f"{count} keys were read, but the end line counts {document.get('count')}",
            f"lines were lost or added; export again, {EDITED_HINT}",
        )
    if not digest.matches(document.get("sha256")):
        reason = "the digest does not match: the file was changed"
        raise BadExport(number, reason, f"export or copy it again, {EDITED_HINT}")

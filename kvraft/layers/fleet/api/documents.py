"""The API's JSON documents for units, machines and states, and its page tokens. Pure.

Like the original, it omits empty fields and sorts fields by name. Invalid documents are rejected
with the messages of Go's decoder, which users search for.
"""

import base64
import re
import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kvraft.errors import CallerError
from kvraft.layers.fleet.model import Fleet, Machine, Unit, UnitState
from kvraft.layers.fleet.unit_file import Option
from kvraft.lib.go import gojson

# A page token holds the page size and the page number in 16 bits each.
MAX_TOKEN_NUMBER: Final = 0xFFFF

type Document = dict[str, Any]
_TOKEN: Final = struct.Struct("<HH")  # limit, page
_BASE64_PREFIX: Final = re.compile(r"[\w-]*", re.ASCII)


class InvalidDocument(CallerError):
    """A request body is malformed."""


class UnitBody(NamedTuple):
    """The body of a PUT of a unit; omitted fields are "" or ()."""

    name: str
    desired: str
    options: tuple[Option, ...]


class MetadataChange(NamedTuple):
    """One operation on the metadata of a machine, unchecked."""

    operation: str
    path: str
    value: str


def listing(name: str, entries: Iterable[Document], next_token: str = "") -> Document:
    return _without_empty({name: list(entries), "nextPageToken": next_token})


def unit_document(fleet: Fleet, unit: Unit) -> Document:
    fields = {
        "currentState": fleet.current_state(unit),
        "desiredState": unit.desired,
        "machineID": unit.target,
        "name": unit.name,
        "options": [_without_empty(option._asdict()) for option in unit.file.options],
    }
    return _without_empty(fields)


def machine_document(machine: Machine) -> Document:
    metadata = dict(sorted(machine.metadata.items()))
    return _without_empty({"id": machine.id, "metadata": metadata, "primaryIP": machine.public_ip})


def state_document(state: UnitState) -> Document:
    fields = {
        "hash": state.hash,
        "machineID": state.machine,
        "name": state.unit,
        "systemdActiveState": state.active,
        "systemdLoadState": state.load,
        "systemdSubState": state.sub,
    }
    return _without_empty(fields)


def _without_empty(fields: Mapping[str, object]) -> Document:
    return {name: value for name, value in sorted(fields.items()) if value}


def decode_unit(body: bytes) -> UnitBody:
    """Parse the body of a PUT. Raises InvalidDocument."""
    unit = _Fields(_decode_json(body), "Unit")
    options = [_Fields(each, "UnitOption") for each in unit.list("options")]
    return UnitBody(
        unit.text("name"),
        unit.text("desiredState"),
        tuple(Option(*map(option.text, Option._fields)) for option in options),
    )


def decode_metadata_changes(body: bytes) -> list[MetadataChange]:
    """Parse changes to the metadata of machines. Raises InvalidDocument."""
    operations = _decode_json(body)
    if not isinstance(operations, list):
        raise _type_error(operations, "value of type []machineMetadataOp")
    found = []
    for each in operations:
        fields = _Fields(each, "machineMetadataOp")
        value = _Fields(fields.get("value"), "machineMetadataOp.value")
        found.append(MetadataChange(fields.text("op"), fields.text("path"), value.text("value")))
    return found


class _Fields:
    """An object's fields as Go reads them: case-insensitive, with `null` meaning absent."""

    def __init__(self, value: object, what: str) -> None:
        if not isinstance(value, dict | None):
            raise _type_error(value, f"value of type {what}")
        self._fields = {name.lower(): each for name, each in (value or {}).items()}
        self._go_type = what

    def get(self, name: str) -> object:
        return self._fields.get(name.lower())

    def text(self, name: str) -> str:
        value = self.get(name)
        if not isinstance(value, str | None):
            raise _type_error(value, f"struct field {self._go_type}.{name} of type string")
        # A lone surrogate, which only an escape can make, cannot be stored; Go replaces it, too.
        return (value or "").encode("utf-16", "surrogatepass").decode("utf-16", "replace")

    def list(self, name: str) -> list[object]:
        value = self.get(name)
        if not isinstance(value, list | None):
            raise _type_error(value, f"struct field {self._go_type}.{name} of type []{name}")
        return value or []


def _type_error(value: object, target: str) -> InvalidDocument:
    return InvalidDocument(f"json: cannot unmarshal {gojson.kind(value)} into Go {target}")


def _decode_json(body: bytes) -> object:
    text = body.decode("utf-8", "replace")
    try:
        return gojson.load(text)
    except gojson.JsonError as error:
        raise InvalidDocument(str(error) if text.strip() else "EOF") from None


# --- pages of long lists ----------------------------------------------------------------


class PageError(CallerError):
    """A page token is invalid; the message is fleetd's."""


def decode_page_token(tokens: Sequence[str], limit: int) -> int:
    """Return the requested page number. Raises PageError."""
    if len(tokens) > 1:
        raise PageError("too many values for page token")
    if not tokens or not tokens[0]:
        return 1
    try:
        found = base64.b64decode(tokens[0], b"-_", validate=True)
    except ValueError:
        raise PageError(
            f"illegal base64 data at input byte {_invalid_byte_offset(tokens[0])}"
        ) from None
    if len(found) < _TOKEN.size:
        raise PageError("unexpected EOF")
    given, page = _TOKEN.unpack_from(found)
    if given != limit:
        raise PageError(f"token limit must be {limit}")
    if page == 0:
        raise PageError("token page must be greater than zero")
    return int(page)


def encode_page_token(page: int, limit: int) -> str:
    return base64.urlsafe_b64encode(_TOKEN.pack(limit, page)).decode()


def paginate[T](entries: Sequence[T], page: int, limit: int) -> tuple[Sequence[T], str]:
    """Return one page and the token of the next, which is "" after the last page.

    As in the original, a full last page is followed by an empty one.
    """
    start, end = (page - 1) * limit, page * limit
    more = start < len(entries) and end <= len(entries) and page < MAX_TOKEN_NUMBER
    return entries[start:end], encode_page_token(page + 1, limit) if more else ""


def _invalid_byte_offset(token: str) -> int:
    """Return the offset that Go reports: a bad character, or the start of the last group."""
    found = _BASE64_PREFIX.match(token)
    assert found is not None
    return found.end() if token[found.end() :].strip("=") else len(token) // 4 * 4

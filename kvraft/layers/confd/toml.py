"""Reads TOML files, with errors that name the file, the line and the cause.

As in confd, names are case-insensitive. A value's type is checked when it is read. Values that are
never read are ignored, and `unused` lists them. Pure, except for `load`.
"""

import re
import tomllib
from collections.abc import Collection, Mapping
from typing import Final
lazy from difflib import get_close_matches

from kvraft.errors import CallerError

# The limit is generous: real settings and resource files have a few thousand bytes.
MAX_FILE_BYTES: Final = 1 << 20


_GO_TYPE_NAMES: Final[dict[type, str]] = {
    str: "string",
    bool: "bool",
    int: "int64",
    float: "float64",
    list: "slice",
    dict: "map",
}
_ASSIGNMENT: Final = re.compile(r"\s*([\w-]+)\s*=\s*([^\s\"'{#\\][^\"'#\\]*?)\s*(?:#.*)?")
_BOOLEANS: Final = {
    **dict.fromkeys(("yes", "on", "true"), "true"),
    **dict.fromkeys(("no", "off", "false"), "false"),
}


class TomlError(CallerError):
    """The file is invalid; the message has the line and the cause."""


class Table:
    """One table of a document. A missing value is empty, or false."""

    def __init__(self, values: Mapping[str, object], text: str = "") -> None:
        """Wrap parsed values; `text` is the document's source, for line numbers in errors."""
        # If two names differ only in case, the lower-case one wins.
        ordered = sorted(values.items(), key=lambda item: item[0] == item[0].lower())
        self._values = {name.lower(): value for name, value in ordered}
        self._text = text
        self._used: set[str] = set()
        self._tables: dict[str, Table] = {}

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def table(self, name: str) -> Table:
        value = self._get(name, {})
        if not isinstance(value, dict):
            hint = f"write [{name}], once" if isinstance(value, list) else ""
            raise self._mismatch(name, value, "a Go struct", hint)
        return self._tables.setdefault(name, Table(value, self._text))

    def string(self, name: str) -> str:
        value = self._get(name, "")
        if not isinstance(value, str):
            hint = "write it in quotes" if isinstance(value, int | float) else ""
            raise self._mismatch(name, value, "a Go string", hint)
        if "\0" in value:
            raise self.error(name, "must not contain a NUL byte")
        return value

    def integer(self, name: str, default: int) -> int:
        value = self._get(name, default)
        if not isinstance(value, int) or isinstance(value, bool):
            is_number = isinstance(value, str) and value.isdecimal()
            hint = "write it without quotes" if is_number else "write a number"
            raise self._mismatch(name, value, "a Go integer", hint)
        return value

    def duration(self, name: str) -> str:
        """Read a duration as text for `durations.py`; it may be written as a number of seconds."""
        value = self._get(name, "")
        return str(value) if type(value) in (int, float) else self.string(name)

    def boolean(self, name: str) -> bool:
        value = self._get(name, False)
        if not isinstance(value, bool):
            raise self._mismatch(name, value, "a Go bool", "write true or false, without quotes")
        return value

    def strings(self, name: str) -> tuple[str, ...]:
        value = self._get(name, [])
        if not isinstance(value, list):
            raise self._mismatch(name, value, "a Go slice", f'write {name} = ["..."]')
        for item in value:
            if not isinstance(item, str):
                raise self._mismatch(name, item, "a Go string", "write each item in quotes")
        return tuple(value)

    def unused(self) -> list[str]:
        """List the names in this table that have not been read."""
        return sorted(self._values.keys() - self._used)

    def ignored(self, suggestions: Mapping[str, str], known: Collection[str] = ()) -> list[str]:
        """Build a warning for each unused name, with the name that was probably meant.

        `suggestions` maps common mistakes to valid names; `known` are further valid names.
        """
        texts = []
        for name in self.unused():
            near = suggestions.get(name) or "".join(
                get_close_matches(name, {*self._used, *known}, 1)
            )
            advice = f"; did you mean {near}?" if near else ""
            texts.append(str(self.error(name, f"unknown setting ignored{advice}")))
        return texts

    def _get(self, name: str, default: object) -> object:
        self._used.add(name)
        return self._values.get(name, default)

    def error(self, name: str, reason: str) -> TomlError:
        """Build an error that names the line of this setting."""
        found = re.search(rf"^[ \t]*[\"'\[]*{re.escape(name)}\b", self._text, re.MULTILINE | re.I)
        if found is None:
            return TomlError(f"{name}: {reason}")
        line = self._text.count("\n", 0, found.start()) + 1
        return TomlError(f"line {line}: {name}: {reason}")

    def _mismatch(self, name: str, value: object, wanted: str, hint: str = "") -> TomlError:
        kind = _GO_TYPE_NAMES.get(type(value), "datetime")
        reason = f"toml: cannot load TOML value of type {kind} into {wanted}"
        return self.error(name, f"{reason} ({hint})" if hint else reason)


def parse(data: bytes) -> Table:
    """Parse a document into its root table. Raises TomlError, with the line if it is known."""
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise TomlError(f"line {line}: invalid UTF-8; save the file as UTF-8") from None
    text = text.replace("\r\n", "\n")
    try:
        return Table(tomllib.loads(text), text)
    except tomllib.TOMLDecodeError as error:
        reason, _, position = str(error).rpartition(" (at ")
        found = re.match(r"line (\d+)", position)
        # For an error at the end of the document Python gives no line: it is the last.
        line = int(found[1]) if found else text.rstrip("\n").count("\n") + 1
        hint = _quoting_hint(text.split("\n")[line - 1])
        raise TomlError(f"line {line}: {reason or error}{hint}") from None
    except RecursionError:
        raise TomlError("its values are nested too deeply") from None


def _quoting_hint(line: str) -> str:
    """Suggest quotes for a line with an unquoted string, such as `mode = 0644`."""
    found = _ASSIGNMENT.fullmatch(line)
    if found is None:
        return ""
    name, value = found.groups()
    if value.startswith("[") != value.endswith("]"):
        # The brackets are unbalanced, so the value may be part of a list that spans several lines.
        return ""
    try:
        tomllib.loads(f"value = {value}")
    except tomllib.TOMLDecodeError:
        return f"; write {name} = {_BOOLEANS.get(value.lower()) or _add_quotes(value)}"
    return ""


def _add_quotes(value: str) -> str:
    """Quote a string, or each item of a list, for TOML."""
    if value[0] == "[":
        items = (item.strip() for item in value.strip("[]").split(","))
        return f"[{', '.join(_add_quotes(item) for item in items if item)}]"
    return f'"{value}"'


def load(path: str) -> Table:
    """Read a document. Raises TomlError, or OSError if the file cannot be read."""
    with open(path, "rb") as file:
        data = file.read(MAX_FILE_BYTES + 1)
    if len(data) > MAX_FILE_BYTES:
        raise TomlError(f"longer than {MAX_FILE_BYTES} bytes")
    return parse(data)

"""Reads the unit files that the command line of `kvraft-fleetctl` names.

An argument is a path or a name, with or without its type; an instance may come from the file of its
template beside it. Files are read as people save them: a byte order mark, the line ends of Windows
and blanks at the end of a line do not change the unit.
"""

from __future__ import annotations

import re
from typing import Final

from kvraft.errors import CallerError
from kvraft.layers.fleet import names
from kvraft.layers.fleet.unitfile import UnitFile, UnitFileError, parse

MAX_BYTES: Final = 1 << 20  # no store takes more than 1 MiB in one value
_SHOWN: Final = 80  # characters of a bad line

_LINE_END: Final = re.compile(r"[ \t\r]+$", re.MULTILINE)


class BadSource(CallerError):
    """A file that is there, but is no unit; `place` says where in it, if that is known."""

    def __init__(self, reason: str, place: str = "") -> None:
        super().__init__(reason)
        self.place = place


def path_of(argument: str) -> str:
    directory, slash, _ = argument.rpartition("/")
    return directory + slash + names.complete(argument)


def template_path(path: str) -> str:
    """The path of an instance's template, "" for other units."""
    directory, slash, name = path.rpartition("/")
    parts = names.split(name)
    return directory + slash + parts.template if parts.instance else ""


def read_unit_file(path: str) -> UnitFile | None:
    """The unit in a file, None if there is no file. Raises BadSource."""
    data = read_bytes(path)
    return None if data is None else parse_content(data, path)


def read_bytes(path: str) -> bytes | None:
    """The content of a file, None if there is no file. Raises BadSource."""
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_BYTES + 1)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise BadSource(f"{path}: {(error.strerror or str(error)).lower()}") from None
    if len(data) > MAX_BYTES:
        raise BadSource(f"{path}: larger than {MAX_BYTES} bytes, which no store takes")
    return data


def parse_content(data: bytes, path: str) -> UnitFile:
    """The unit that the content of a file means. Raises BadSource."""
    text = decode(data, path)
    try:
        return parse(text)
    except UnitFileError as error:
        bad = [*text.split("\n"), ""][error.line - 1]
        raise BadSource(str(error), f"{path}:{error.line}: {bad[:_SHOWN]}") from None


def decode(data: bytes, path: str) -> str:
    """The content of a file as text, without what editors have added. Raises BadSource."""
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise BadSource(
            f"not UTF-8: save it as UTF-8 (byte {error.start})", f"{path}:{line}"
        ) from None
    if "\0" in text:
        raise BadSource("it has zero bytes: save it as UTF-8", path)
    return _LINE_END.sub("", text)

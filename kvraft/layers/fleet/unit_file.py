"""Parses, writes and hashes unit files, so that all fleet implementations agree on the hash.

Comments and blank lines are dropped, and repeated sections merged; the SHA-1 of the canonical text
identifies the unit. Pure; must not know what any option means. Invariant: for every file that
passes `check`, parsing its `text` gives an equal `UnitFile`.
"""

import hashlib
import re
from dataclasses import dataclass
from functools import cached_property
from itertools import chain, groupby
from typing import Final, NamedTuple

from kvraft.errors import CallerError
from kvraft.lib.quoting import quote

MAX_LINE_BYTES: Final = 2048  # systemd's limit, which other fleet implementations enforce
GO_WHITESPACE: Final = (
    "\t\n\v\f\r \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a"
    "\u2028\u2029\u202f\u205f\u3000"
)
"""Go's whitespace; Python has four more characters, which would change a hash."""
_SECTION_OR_COMMENT: Final = re.compile(r"[\[#;]")


class UnitFileError(CallerError):
    """A unit file is malformed; the message is fleetctl's."""

    def __init__(self, reason: str, line: int) -> None:
        super().__init__(reason)
        self.line = line


class Option(NamedTuple):
    """One setting: `[section]`, `name=value`."""

    section: str
    name: str
    value: str


@dataclass(frozen=True)
class UnitFile:
    """The options of a unit, sections together and in the order in which they appeared."""

    options: tuple[Option, ...]

    @staticmethod
    def of(options: tuple[Option, ...]) -> UnitFile:
        """Build a unit file from options in any order, grouping them by section."""
        sections: dict[str, list[Option]] = {}
        for option in options:
            sections.setdefault(option.section, []).append(option)
        return UnitFile(tuple(chain.from_iterable(sections.values())))

    def values(self, section: str, name: str) -> list[str]:
        """Return all values of an option, in order."""
        return [option.value for option in self.options if option[:2] == (section, name)]

    @cached_property
    def text(self) -> str:
        """The file as `fleetctl cat` prints it."""
        return "\n".join(
            f"[{section}]\n" + "".join(f"{option.name}={option.value}\n" for option in options)
            for section, options in groupby(self.options, key=lambda option: option.section)
        )

    @cached_property
    def hash(self) -> str:
        return hashlib.sha1(self.text.encode("utf-8", "replace"), usedforsecurity=False).hexdigest()

    @property
    def description(self) -> str:
        """Its description, "" if it has none."""
        found = self.values("Unit", "Description")
        return found[0] if found else ""


def parse(text: str) -> UnitFile:
    """Read a unit file. Raises UnitFileError."""
    return UnitFile.of(tuple(_Parser(text).options()))


def check(file: UnitFile) -> None:
    """Raise UnitFileError for options that would not survive writing and parsing."""
    for number, option in enumerate(file.options, 1):
        if parse(UnitFile((option,)).text).options != (option,):
            what = f"{option.name}={option.value}"
            raise UnitFileError(f"option cannot be written to a unit file: {quote(what)}", number)


class _Parser:
    """A single-pass parser."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0

    def options(self) -> list[Option]:
        found = []
        section: str | None = None
        while (start := self._skip_blanks(section)) < len(self._text):
            if self._text[start] == "[":
                section = self._read_section()
            elif section is None or self._text[start] in "#;":
                self._skip_comment()
            else:
                found.append(Option(section, self._read_name(), self._read_value()))
        return found

    def _error(self, reason: str) -> UnitFileError:
        return UnitFileError(reason, self._text.count("\n", 0, self._position) + 1)

    def _skip_blanks(self, section: str | None) -> int:
        """Advance to the next token; text before the first section is ignored."""
        if section is None:
            found = _SECTION_OR_COMMENT.search(self._text, self._position)
            self._position = found.start() if found else len(self._text)
        while self._position < len(self._text) and self._text[self._position] in GO_WHITESPACE:
            self._position += 1
        return self._position

    def _read_line(self) -> str:
        """Return the rest of the line, and advance to the next one."""
        end = self._text.find("\n", self._position)
        line = self._text[self._position : end if end >= 0 else len(self._text)]
        self._position += len(line) + 1
        return line

    def _skip_comment(self) -> None:
        """Skip a comment, which continues in the next line after a backslash."""
        while self._read_line().removesuffix(" ").endswith("\\") and self._position < len(
            self._text
        ):
            pass

    def _read_section(self) -> str:
        end = self._text.find("]", self._position)
        if end < 0:
            raise self._error("unable to find end of section")
        name = self._text[self._position + 1 : end]
        self._position = end + 1
        start = self._position
        garbage = self._read_line().strip(GO_WHITESPACE).encode()
        if garbage:
            self._position = start
            raise self._error(f"found garbage after section name : [{' '.join(map(str, garbage))}]")
        return name

    def _read_name(self) -> str:
        self._check_length()
        start = self._position
        end = self._text.find("=", start)
        line_end = min(
            (at for at in (self._text.find(mark, start) for mark in "\n\r") if at >= 0),
            default=len(self._text),
        )
        if not 0 <= end < line_end:
            raise self._error("unexpected newline encountered while parsing option name")
        self._position = end + 1
        return self._text[start:end].strip(GO_WHITESPACE)

    def _read_value(self) -> str:
        """Read a value and its continuation lines; a blank line ends it, leaving a newline."""
        lines: list[str] = []
        while True:
            self._check_length()
            line = self._read_line()
            if lines and not line.strip(GO_WHITESPACE):
                lines.append("")
                break
            lines.append(line)
            if not line.endswith("\\") or self._position > len(self._text):
                break
        value = "\n".join(lines)
        return value.strip(GO_WHITESPACE) + ("\n" if value.endswith("\n") else "")

    def _check_length(self) -> None:
        """Reject a line that is too long from the start of its name or value."""
        end = self._text.find("\n", self._position, self._position + MAX_LINE_BYTES)
        if end < 0:
            end = self._position + MAX_LINE_BYTES
        if len(self._text[self._position : end].encode("utf-8", "replace")) >= MAX_LINE_BYTES:
            raise self._error(f"line too long (max {MAX_LINE_BYTES} bytes)")

"""The variables that a unit's commands are started with. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_COMMENT: Final = re.compile(r"\s*[#;](?:\\.|[^\\\n])*", re.DOTALL)
_KEY: Final = re.compile(r"\s*([^=\n]*)(=?)")
_QUOTED: Final = re.compile(
    r"""[ \t\r]*(?:'(?P<single>[^']*)'?|"(?P<double>(?:\\.|[^"\\])*)"?)""", re.DOTALL
)
# Blanks at the end of a line do not count, unless a backslash stands before them.
_PLAIN: Final = re.compile(r"[ \t\r]*((?:[ \t\r]*(?:\\.|[^\\\s]))*)[^\n]*", re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(?:\n|(.))", re.DOTALL)
_ESCAPED_IN_QUOTES: Final = re.compile(r"\\(?:\n|([\"\\`$]))")


def assignments(words: Iterable[str]) -> dict[str, str]:
    """The words `NAME=value` that are assignments."""
    pairs = (word.partition("=") for word in words)
    return {name: value for name, equals, value in pairs if equals and _NAME.fullmatch(name)}


def read_environment_file(text: str) -> dict[str, str]:
    """A file of such assignments, as `/etc/environment` is.

    Lines that begin with `#` or `;` are comments. A value may begin with quoted parts, which may
    have several lines; after them quotes are nothing special. A backslash continues a line.
    """
    return {name: value for name, value in _pairs(text) if _NAME.fullmatch(name)}


def unset_variables(environ: Mapping[str, str], unset: Iterable[str]) -> dict[str, str]:
    """The other variables: `unset` has `NAME`, or `NAME=value` for that value only."""
    gone = frozenset(unset)
    return {
        name: value
        for name, value in environ.items()
        if name not in gone and f"{name}={value}" not in gone
    }


def _pairs(text: str) -> Iterator[tuple[str, str]]:
    text = text.removeprefix("\ufeff")
    at = 0
    while at < len(text):
        if comment := _COMMENT.match(text, at):
            at = comment.end()
            continue
        key = _KEY.match(text, at)
        assert key is not None, "it matches the empty text, too"
        at = max(key.end(), at + 1)
        if key[2]:
            value, at = _read_value(text, key.end())
            yield key[1].strip(), value


def _read_value(text: str, at: int) -> tuple[str, int]:
    """The value that begins there, and where its line ends."""
    value = ""
    while quoted := _QUOTED.match(text, at):
        double = quoted["double"]
        value += quoted["single"] if double is None else _ESCAPED_IN_QUOTES.sub(_kept, double)
        at = quoted.end()
    plain = _PLAIN.match(text, at)
    assert plain is not None, "it matches the empty text, too"
    return value + _ESCAPED.sub(_kept, plain[1]), plain.end()


def _kept(found: re.Match[str]) -> str:
    return found[1] or ""

"""Command lines and environment files as systemd reads them: words, quotes, escapes, variables.

No shell is involved. `parse` reads a line of a unit file once; `arguments` builds the argument
vector at each start, because variables may have changed. Pure.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from kvraft.errors import CallerError
from kvraft.layers.fleet.process.plan import Command

_PREFIXES: Final = re.compile(r"[-@:+!]*")
_LINE_CONTINUATION: Final = re.compile(r"\\\r?\n(?:[ \t]*[#;][^\n]*(?:\n|$))*")
_WORD_PIECE: Final = re.compile(
    r"""(?P<blank>\s+)|"(?P<double>(?:[^"\\]|\\.)*)"|'(?P<single>(?:[^'\\]|\\.)*)'"""
    r"""|(?P<plain>(?:[^\s"'\\]|\\.|\\$)+)""",
    re.DOTALL,
)
_ESCAPE: Final = re.compile(
    r"\\(?:x(?P<hex>(?!00)[0-9a-fA-F]{2})|(?P<octal>(?!000)[0-3][0-7]{2})"
    r"|u(?P<short>[0-9a-fA-F]{4})|U(?P<long>00(?:0[0-9a-fA-F]|10)[0-9a-fA-F]{4})"
    r"|(?P<named>[abfnrtvs\\\"']))"
)
_NAMED_ESCAPES: Final = dict(zip("abfnrtvs", "\a\b\f\n\r\t\v ", strict=True))
_SPECIFIER: Final = re.compile(r"%(.)", re.DOTALL)
_VARIABLE: Final = re.compile(r"\$(?:\$|\{([^}:]*)\})")
_SEPARATOR: Final = ";"

_VARIABLE_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_COMMENT: Final = re.compile(r"\s*[#;](?:\\.|[^\\\n])*", re.DOTALL)
_KEY: Final = re.compile(r"\s*([^=\n]*)(=?)")
_QUOTED_VALUE: Final = re.compile(
    r"""[ \t]*(?:'(?P<single>[^']*)'?|"(?P<double>(?:\\.|[^"\\])*)"?)""", re.DOTALL
)
# Trailing spaces are dropped, unless a backslash escapes them.
_UNQUOTED_VALUE: Final = re.compile(r"[ \t]*((?:[ \t]*(?:\\.|[^\\ \t\n]))*)[^\n]*", re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(?:\n|(.))", re.DOTALL)
_ESCAPED_IN_QUOTES: Final = re.compile(r"\\(?:\n|([\"\\`$]))")


class CommandLineError(CallerError):
    """systemd would reject the line, or run something other than intended."""


def expand(text: str, specifiers: Mapping[str, str]) -> str:
    """Expand `%n` and the other specifiers; an unknown one is left unchanged."""
    return _SPECIFIER.sub(lambda found: specifiers.get(found[1], found[0]), text)


def parse(line: str, specifiers: Mapping[str, str]) -> list[Command]:
    """Parse a line into its commands, which are separated by a standalone `;`."""
    commands: list[Command] = []
    words: list[str] = []
    for word, is_separator in _tokenize(line):
        if is_separator:
            commands += _parse_command(words, specifiers)
            words = []
        else:
            words.append(word)
    return commands + _parse_command(words, specifiers)


def arguments(command: Command, environ: Mapping[str, str]) -> list[str]:
    """Return a command's argument vector, the program first, with variables substituted.

    `${NAME}` is replaced within a word; a word that is a variable alone, `$NAME`, becomes as many
    words as its value has, and none if it is unset.
    """
    if command.literal:
        return list(command.words)
    found = [command.words[0]]
    for word in command.words[1:]:
        if word.startswith("$") and word[1:2] not in ("$", "{"):
            found += [part for part, _ in _tokenize(environ.get(word[1:], ""), closes_quote=True)]
        else:
            found.append(_VARIABLE.sub(lambda at: _variable_value(at, environ), word))
    return found


def split(text: str) -> list[str]:
    """Split a text into words, removing their quotes."""
    return [word for word, _ in _tokenize(text)]


def _variable_value(found: re.Match[str], environ: Mapping[str, str]) -> str:
    return "$" if found[1] is None else environ.get(found[1], "")


def _tokenize(text: str, *, closes_quote: bool = False) -> Iterator[tuple[str, bool]]:
    """Yield each word, and whether it is a command separator.

    With `closes_quote`, the end of the text closes an open quote, as in the value `Bob's shop`.
    """
    text = _LINE_CONTINUATION.sub(" ", text)
    line = text.rstrip()
    word: str | None = None
    raw = at = 0
    while at < len(line):
        piece = _WORD_PIECE.match(line, at)
        if piece is None and closes_quote:
            yield (word or "") + _unescape(text[at + 1 :]), False
            return
        if piece is None:
            raise CommandLineError(f"missing closing quote after {line[at : at + 20]}")
        if piece.lastgroup == "blank":
            if word is not None:
                yield _finish_word(word, line[raw:at])
            word, raw = None, piece.end()
        else:
            word = (word or "") + _unescape(piece[piece.lastgroup or 0])
        at = piece.end()
    if word is not None:
        yield _finish_word(word, line[raw:])


def _finish_word(word: str, raw: str) -> tuple[str, bool]:
    return (_SEPARATOR, False) if raw == r"\;" else (word, raw == _SEPARATOR)


def _unescape(text: str) -> str:
    """Decode C-style escapes, keeping unknown ones: regular expressions need them."""
    return _ESCAPE.sub(_decode_escape, text) if "\\" in text else text


def _decode_escape(found: re.Match[str]) -> str:
    if named := found["named"]:
        return _NAMED_ESCAPES.get(named, named)
    if code := found["hex"] or found["octal"]:
        number = int(code, 16 if found["hex"] else 8)
        return bytes((number,)).decode("utf-8", "surrogateescape")
    return chr(int(found["short"] or found["long"], 16))


def _parse_command(words: list[str], specifiers: Mapping[str, str]) -> list[Command]:
    if not words:
        return []
    found = _PREFIXES.match(words[0])
    prefixes = found[0] if found else ""
    program, *others = (
        expand(word, specifiers) for word in (words[0][len(prefixes) :], *words[1:])
    )
    if not program or ("/" in program and not program.startswith("/")):
        raise CommandLineError(
            f"{program or words[0]} is neither an absolute path nor a plain executable name"
        )
    # Ignore the prefix `!!`, which has an effect only on kernels before 4.3.
    marks = prefixes.replace("!!", "", 1)
    if len(set(marks)) < len(marks) or ("+" in prefixes and "!" in prefixes):
        raise CommandLineError(f"conflicting prefixes {prefixes} before {program}")
    if "@" in marks and not others:
        raise CommandLineError(f"@{program} must be followed by the value for argv[0]")
    return [
        Command(
            (program, *others),
            may_fail="-" in marks,
            literal=":" in marks,
            renamed="@" in marks,
            as_runner="!" in marks or "+" in marks,
            unbound="+" in marks,
        )
    ]


def assignments(words: Iterable[str]) -> dict[str, str]:
    """Parse the words of the form `NAME=value`, ignoring the others."""
    pairs = (word.partition("=") for word in words)
    return {
        name: value for name, equals, value in pairs if equals and _VARIABLE_NAME.fullmatch(name)
    }


def read_environment_file(text: str) -> dict[str, str]:
    """Parse a file of `NAME=value` lines, such as `/etc/environment`.

    Lines that begin with `#` or `;` are comments. A value may begin with quoted parts, which may
    have several lines; after them quotes are nothing special. A backslash continues a line.
    """
    found = _parse_assignments(re.sub(r"\r\n?", "\n", text))  # a lone CR also ends a line
    return {name: value for name, value in found if _VARIABLE_NAME.fullmatch(name)}


def unset_variables(environ: Mapping[str, str], unset: Iterable[str]) -> dict[str, str]:
    """Return `environ` without the variables in `unset`: `NAME`, or `NAME=value` for one value."""
    gone = frozenset(unset)
    return {
        name: value
        for name, value in environ.items()
        if name not in gone and f"{name}={value}" not in gone
    }


def _parse_assignments(text: str) -> Iterator[tuple[str, str]]:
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
    """Return the value that starts at offset `at`, and the offset of its line's end."""
    value = ""
    while quoted := _QUOTED_VALUE.match(text, at):
        double = quoted["double"]
        value += (
            quoted["single"]
            if double is None
            else _ESCAPED_IN_QUOTES.sub(_escaped_character, double)
        )
        at = quoted.end()
    plain = _UNQUOTED_VALUE.match(text, at)
    assert plain is not None, "it matches the empty text, too"
    return value + _ESCAPED.sub(_escaped_character, plain[1]), plain.end()


def _escaped_character(found: re.Match[str]) -> str:
    return found[1] or ""

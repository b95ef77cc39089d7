"""Flags in Go's spelling.

Pure: words in, values out. One dash or two are the same; `--name value` or `--name=value`; a
boolean takes a value only with `=`; parsing stops at the first plain word. After a command the
words are rearranged first, by a rule of their own (`rearrange`).
"""

# Annotations are not postponed: `NamedTuple` would compile them at each start.
import re
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvraft.lib.go.durations import MAX_DURATION_S, parse_seconds, parse_whole, read_duration

Value = bool | int | float | str | list[str]
Kind = Callable[[str], Value]
"""Reads a value. Raises ValueError."""

_TRUE: Final = frozenset(("1", "t", "T", "true", "TRUE", "True"))
_FALSE: Final = frozenset(("0", "f", "F", "false", "FALSE", "False"))
_INT: Final = r"[+-]?(?:0[xX][0-9a-fA-F]+|0[0-7]*|[1-9][0-9]*)"
_INT64: Final = 1 << 63


class Flag(NamedTuple):
    """`names` begin with the long one; `default` is as written."""

    names: tuple[str, ...]
    kind: Kind
    summary: str
    default: str = ""


class Flags:
    """The values of all flags of one command; each kind has its method."""

    def __init__(self, values: dict[str, Value]) -> None:
        self._values = values

    def boolean(self, name: str) -> bool:
        value = self._values[name]
        assert isinstance(value, bool), name
        return value

    def number(self, name: str) -> int:
        """An integer, within 64 bits."""
        value = self._values[name]
        assert isinstance(value, int), name
        return value

    def text(self, name: str) -> str:
        value = self._values[name]
        assert isinstance(value, str), name
        return value

    def items(self, name: str) -> list[str]:
        """Every value of a flag that may be repeated, in order."""
        value = self._values[name]
        assert isinstance(value, list), name
        return value

    def seconds(self, name: str) -> float:
        value = self._values[name]
        assert isinstance(value, float), name
        return value


class Parsed(NamedTuple):
    flags: Flags
    arguments: list[str]
    error: str | None  # an unknown or malformed flag, or one without its value
    two_forms: str | None  # two names of one flag were used

    @property
    def wants_help(self) -> bool:
        return self.flags.boolean("help")


def parse_int(text: str) -> int:
    """Decimal, 0x or octal with a leading 0. Raises ValueError."""
    if not re.fullmatch(_INT, text):
        raise ValueError(f"no integer: {text}")
    digits = text.lstrip("+-")
    base = 16 if digits[1:2] in ("x", "X") else 8 if digits[0] == "0" and len(digits) > 1 else 10
    value = int(digits, base)
    if text[0] == "-":
        value = -value
    if not -_INT64 <= value < _INT64:
        raise ValueError(f"no integer: {text}")
    return value


def parse_duration(text: str) -> float:
    """The seconds of `1m5s`, `-300ms` or `0`. Raises ValueError."""
    try:
        total = read_duration(text[1:] if text[:1] in ("+", "-") else text)
    except ValueError:
        total = float("inf")  # `math` takes longer to load than all this
    if total > MAX_DURATION_S:
        raise ValueError(f"no duration: {text}")
    return -total if text[0] == "-" else total


def parse_ttl(text: str) -> int:
    """An integer as etcdctl reads it, or a duration in whole seconds. Raises ValueError."""
    return parse_whole(text) if re.fullmatch(r"[0-9.][^xX]*[smhd]", text) else parse_int(text)


def parse_bool(text: str) -> bool:
    """Raises ValueError unless the text is one of Go's spellings."""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise ValueError(f"no boolean: {text}")


BOOL: Final = parse_bool
INT: Final = parse_int
DURATION: Final = parse_duration  # for etcdctl's flags, which reject a number without a unit
SECONDS: Final = parse_seconds
TTL: Final = parse_ttl
STRING: Final = str
LIST: Final = list  # collects the values


def is_flag(word: str) -> bool:
    """A single dash is an argument."""
    return len(word) > 1 and word[0] == "-"


def parse(flags: Sequence[Flag], words: Sequence[str], *, anywhere: bool = False) -> Parsed:
    """Read flags off the front of `words`, up to the first argument or behind a `--`.

    With `anywhere` they may also stand between and behind the arguments.
    """
    known = {name: flag for flag in flags for name in flag.names}
    values: dict[str, Value] = {
        flag.names[0]: flag.kind(flag.default or ("false" if flag.kind is BOOL else ""))
        for flag in flags
    }
    seen: set[str] = set()
    error = None
    arguments: list[str] = []
    position = 0
    while position < len(words) and (anywhere or is_flag(words[position])):
        word = words[position]
        position += 1
        if not is_flag(word):
            arguments.append(word)
            continue
        if word == "--":
            break
        name, has_value, value = word[2 if word[1] == "-" else 1 :].partition("=")
        flag = known.get(name)
        if not name or name[0] == "-":
            error = f"bad flag syntax: {word}"
            break
        if flag is None:
            error = f"flag provided but not defined: -{name}"
            break
        if not has_value:
            if flag.kind is BOOL:
                value = "true"
            elif position < len(words):
                value = words[position]
                position += 1
            else:
                error = f"flag needs an argument: -{name}"
                break
        try:
            earlier = values[flag.names[0]]
            if isinstance(earlier, list):
                earlier.append(value)
            else:
                values[flag.names[0]] = flag.kind(value)
        except ValueError:
            error = f"invalid value for flag -{name}"
            break
        seen.add(name)
    arguments += words[position:]
    return Parsed(Flags(values), arguments, error, _two_forms(flags, seen))


def _two_forms(flags: Sequence[Flag], seen: set[str]) -> str | None:
    for flag in flags:
        used = [name for name in flag.names if name in seen]
        if len(used) > 1:
            return f"Cannot use two forms of the same flag: {used[1]} {used[0]}"
    return None


def rearrange(words: Sequence[str]) -> list[str]:
    """The order in which the words after a command are parsed.

    From the first flag up to a `--` (or the end), then what stood before it, then the `--` and the
    rest. Without a flag before the `--` nothing moves.
    """
    words = list(words)
    end = words.index("--") if "--" in words else len(words)
    first = next((place for place in range(end) if is_flag(words[place])), None)
    if first is None:
        return words
    return words[first:end] + words[:first] + words[end:]

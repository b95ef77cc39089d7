"""The commands and flags of kvraftctl and fleetctl, with the syntax of `go/flag.py`. Pure.

After a command of etcdctl, the words are first reordered by `rearrange`.
"""

# Annotations are not postponed: `NamedTuple` would compile them at each start.
import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from kvraft.lib.go.durations import MAX_DURATION_S, parse_seconds, parse_whole, read_duration
from kvraft.lib.go.flag import Flags as Flags
from kvraft.lib.go.flag import FlagScanner, FlagSyntaxError, read_boolean

type Kind = Callable[[str], object]
"""Parses the text of a flag's value. Raises ValueError."""

_INT: Final = r"[+-]?(?:0[xX][0-9a-fA-F]+|0[0-7]*|[1-9][0-9]*)"
_NAMED_FLAG: Final = r"--?[A-Za-z]"
_INT64: Final = 1 << 63


class Flag(NamedTuple):
    """A flag of a command. The first of `names` is the long name; `default` is unparsed text."""

    names: tuple[str, ...]
    kind: Kind
    summary: str
    default: str = ""
    # The `unlisted` names are accepted too, but the help does not show them.
    unlisted: tuple[str, ...] = ()
    hidden: bool = False  # omitted from the help


class Command(NamedTuple):
    """A row of a command table. `run` names its function as `module:function`.

    The function is called with the context, the flags and the arguments, and returns the exit code.
    """

    name: str
    run: str
    summary: str
    arguments: str = ""
    flags: tuple[Flag, ...] = ()
    description: str = ""
    examples: tuple[str, ...] = ()
    ours: bool = False  # absent from the original program
    # A `verbatim` command takes another program's command line, whose flags must not be parsed.
    verbatim: bool = False

    def load(self, package: str) -> Callable[..., Any]:
        """Import the function only now, so that a command does not pay for the others."""
        module, _, name = self.run.partition(":")
        loaded = __import__(f"{package}.{module}", fromlist=(name,))  # saves loading `importlib`
        function: Callable[..., Any] = getattr(loaded, name)
        return function


class Parsed(NamedTuple):
    flags: Flags
    arguments: list[str]
    # `error` describes an unknown or malformed flag, or a missing or invalid value.
    error: str | None
    # `two_forms` is the error message if a flag was given under two of its listed `names`.
    two_forms: str | None

    @property
    def wants_help(self) -> bool:
        return self.flags.boolean("help")


def parse_int(text: str) -> int:
    """Parse an integer: decimal, hex with 0x, or octal with a leading 0. Raises ValueError."""
    if not re.fullmatch(_INT, text):
        raise ValueError(f"not an integer: {text}")
    digits = text.lstrip("+-")
    base = 16 if digits[1:2] in ("x", "X") else 8 if digits[0] == "0" and len(digits) > 1 else 10
    value = int(digits, base)
    if text[0] == "-":
        value = -value
    if not -_INT64 <= value < _INT64:
        raise ValueError(f"not an integer: {text}")
    return value


def parse_duration(text: str) -> float:
    """Parse a duration such as `1m5s`, `-300ms` or `0` into seconds. Raises ValueError."""
    try:
        total = read_duration(text[1:] if text[:1] in ("+", "-") else text)
    except ValueError:
        # Infinity is rejected below. `math.inf` is avoided, because importing `math` takes time.
        total = float("inf")
    if total > MAX_DURATION_S:
        raise ValueError(f"not a duration: {text}")
    return -total if text[0] == "-" else total


def parse_ttl(text: str) -> int:
    """Parse a TTL in seconds: an integer as in etcdctl, or a duration. Raises ValueError."""
    return parse_whole(text) if re.fullmatch(r"[0-9.][^xX]*[smhd]", text) else parse_int(text)


BOOL: Final = read_boolean
INT: Final = parse_int
# DURATION is for etcdctl's flags, which require a unit after any number except 0.
DURATION: Final = parse_duration
SECONDS: Final = parse_seconds
TTL: Final = parse_ttl
STRING: Final = str
LIST: Final = tuple  # collects the values of a repeated flag

HELP: Final = Flag(("help", "h"), BOOL, "show help")


def parse(flags: Sequence[Flag], words: Sequence[str], *, anywhere: bool = False) -> Parsed:
    """Parse the flags at the start of `words`, up to the first argument or a `--`.

    With `anywhere`, flags may also appear between and after the arguments.
    """
    known = {name: flag for flag in flags for name in (*flag.names, *flag.unlisted)}
    values: dict[str, object] = {
        flag.names[0]: flag.kind(flag.default or ("false" if flag.kind is BOOL else ""))
        for flag in flags
    }
    seen: set[str] = set()
    error = None
    is_boolean = {name: flag.kind is BOOL for name, flag in known.items()}
    scanner = FlagScanner(words, is_boolean, anywhere=anywhere)
    try:
        for name, text in scanner:
            flag = known[name]
            earlier = values[flag.names[0]]
            values[flag.names[0]] = (
                (*earlier, text) if isinstance(earlier, tuple) else flag.kind(text)
            )
            seen.add(name)
    except FlagSyntaxError as invalid:
        error = str(invalid)
    except ValueError:
        error = f"invalid value for flag -{name}"
    return Parsed(Flags(values, seen), scanner.arguments, error, _two_forms(flags, seen))


def _two_forms(flags: Sequence[Flag], seen: set[str]) -> str | None:
    for flag in flags:
        used = [name for name in flag.names if name in seen]
        if len(used) > 1:
            return f"Cannot use two forms of the same flag: {used[1]} {used[0]}"
    return None


def rearrange(words: Sequence[str]) -> list[str]:
    """Reorder the words after a command, as etcdctl does before it parses them.

    First the words from the first flag up to a `--` (or the end), then those before that flag, then
    the `--` and the rest. Without a flag before the `--`, nothing moves. As in etcdctl 3, a word
    that cannot name a flag, such as `-5` or `-----BEGIN`, is an argument.
    """
    words = list(words)
    end = words.index("--") if "--" in words else len(words)
    first = next((place for place in range(end) if re.match(_NAMED_FLAG, words[place])), None)
    if first is None:
        return words
    return words[first:end] + words[:first] + words[end:]

"""The command line syntax of Go's `flag` package. Pure.

`-name x`, `--name x`, `-name=x` and `--name=x` are equivalent. A boolean takes a value only after
`=`. Parsing stops at the first word that is not a flag, or after `--`. The error messages are Go's,
since scripts match them. Daemons build on this in `program/flags.py`, kvraftctl and fleetctl in
`cli/flags.py`.
"""

from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Final

_TRUE: Final = frozenset(("1", "t", "T", "TRUE", "true", "True"))
_FALSE: Final = frozenset(("0", "f", "F", "FALSE", "false", "False"))


class FlagSyntaxError(Exception):
    """The command line cannot be parsed; the message is the line to print."""


class UndefinedFlag(FlagSyntaxError):
    def __init__(self, name: str) -> None:
        super().__init__(f"flag provided but not defined: -{name}")
        self.name = name


class FlagValueError(ValueError):
    """A value is invalid for its flag; the message is only the reason."""


def is_flag(word: str) -> bool:
    """Whether a word is a flag; a single dash is an argument."""
    return len(word) > 1 and word[0] == "-"


def read_boolean(text: str) -> bool:
    """Accept Go's twelve spellings of true and false."""
    if text not in _TRUE and text not in _FALSE:
        raise FlagValueError("parse error")
    return text in _TRUE


class FlagScanner:
    """Yields the name and the text of each flag on a command line. Raises FlagSyntaxError.

    `is_boolean` has all defined names. With `anywhere`, flags may also follow arguments.
    """

    def __init__(
        self, words: Sequence[str], is_boolean: Mapping[str, bool], *, anywhere: bool = False
    ) -> None:
        self._unread = list(reversed(words))
        self._skipped: list[str] = []
        self._is_boolean = is_boolean
        self._anywhere = anywhere

    @property
    def arguments(self) -> list[str]:
        """The words that have not been consumed as flags."""
        return self._skipped + self._unread[::-1]

    def __iter__(self) -> Iterator[tuple[str, str]]:
        while self._unread and (self._anywhere or is_flag(self._unread[-1])):
            word = self._unread.pop()
            if word == "--":
                return
            if is_flag(word):
                yield self._scan(word)
            else:
                self._skipped.append(word)

    def _scan(self, word: str) -> tuple[str, str]:
        name, equals, text = word[2 if word[1] == "-" else 1 :].partition("=")
        if not name or name[0] == "-":
            raise FlagSyntaxError(f"bad flag syntax: {word}")
        if name not in self._is_boolean:
            raise UndefinedFlag(name)
        if equals:
            return name, text
        if self._is_boolean[name]:
            return name, "true"
        if not self._unread:
            raise FlagSyntaxError(f"flag needs an argument: -{name}")
        return name, self._unread.pop()


class Flags:
    """The values of flags by name, with one accessor for each type."""

    def __init__(self, values: dict[str, object], given: Container[str] = ()) -> None:
        self._values = values
        # `given` holds the names of the flags that were set explicitly, not by their defaults.
        self.given = given

    def boolean(self, name: str) -> bool:
        value = self._values[name]
        assert isinstance(value, bool), name
        return value

    def number(self, name: str) -> int:
        value = self._values[name]
        assert isinstance(value, int), name
        return value

    def seconds(self, name: str) -> float:
        value = self._values[name]
        assert isinstance(value, float), name
        return value

    def text(self, name: str) -> str:
        value = self._values[name]
        assert isinstance(value, str), name
        return value

    def items(self, name: str) -> tuple[str, ...]:
        """The values of a list, or of a repeated flag, in order."""
        value = self._values[name]
        assert isinstance(value, tuple), name
        return value

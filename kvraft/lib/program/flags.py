"""The flags and environment variables of daemons, with the syntax of `go/flag.py`.

The last of a repeated flag wins. A variable applies if its flag is not on the command line.

A daemon declares its flags as the fields of its settings, a `NamedTuple` with defaults; see
`flags_of`. The server has a table instead (`bootstrap/server_flags.py`), which also makes its help.
"""

import logging
import re
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn
lazy import ipaddress

from kvraft.lib.go.durations import parse_whole
from kvraft.lib.go.flag import Flags, FlagScanner, UndefinedFlag
from kvraft.lib.go.flag import FlagSyntaxError as FlagSyntaxError
from kvraft.lib.go.flag import FlagValueError as FlagValueError
from kvraft.lib.go.flag import read_boolean as read_boolean
from kvraft.lib.net.urls import (
    UrlError,
    check_url_syntax,
    join_host_port,
    normalize_urls,
    split_host_port,
)
from kvraft.lib.program.logs import LogLine
from kvraft.lib.quoting import quote, without_credentials

_UNSIGNED: Final = (
    r"(?P<hex>0[xX](?:_?[0-9a-fA-F])+)|(?P<bin>0[bB](?:_?[01])+)"
    r"|(?P<oct>0[oO]?(?:_?[0-7])+)|(?P<dec>0|[1-9](?:_?[0-9])*)"
)
_BASES: Final = {"hex": 16, "bin": 2, "oct": 8, "dec": 10}


class Exit(NamedTuple):
    """The result of a command line that starts nothing: an exit code, and a text to print."""

    code: int
    text: str
    on_stdout: bool = False

    def exit(self) -> NoReturn:
        """Print the text, without the passwords of URLs in it, and end the process."""
        (sys.stdout if self.on_stdout else sys.stderr).write(without_credentials(self.text))
        sys.exit(self.code)


class HelpRequested(Exception):
    """`-h` or `--help` was found."""


class Flag(NamedTuple):
    """One flag: the parser of its text, and its default value.

    An `action`, such as `-version`, is not a setting, and so has no environment variable. The
    variable of a `quiet` flag is not logged. `alias_of` names the flag that receives the value.
    """

    name: str
    read: Callable[[str], object]
    default: object
    boolean: bool = False
    ignored: bool = False
    action: bool = False
    help: str = ""
    quiet: bool = False
    alias_of: str = ""


class FlagSet(Flags):
    """The flags of one program, and their current values."""

    def __init__(self, flags: Iterable[Flag], *, allow_empty: bool = False) -> None:
        """`allow_empty`: `--flag=` selects the default, if it is not valid and not a boolean."""
        self._allow_empty = allow_empty
        self._flags = {flag.name: flag for flag in flags}
        super().__init__({flag.name: flag.default for flag in self._flags.values()})
        self.given: set[str] = set()
        self.variables: dict[str, str] = {}
        """The environment variable of each flag that has its value from one."""
        self.invalid: dict[str, str] = {}
        """The errors of the variables that `read_environment` has tolerated, by flag."""
        self.lines: list[LogLine] = []

    def names(self) -> list[str]:
        return sorted(self._flags)

    def is_boolean(self, name: str) -> bool:
        return self._flags[name].boolean

    def help(self, name: str) -> str:
        """Return the description of a flag."""
        return self._flags[name].help

    def parse(self, argv: Sequence[str]) -> list[str]:
        """Parse the flags of a command line, and return the words after them."""
        scanner = FlagScanner(argv, {name: flag.boolean for name, flag in self._flags.items()})
        try:
            for name, text in scanner:
                self.set(name, text)
        except UndefinedFlag as error:
            if error.name in ("h", "help"):
                raise HelpRequested from None
            raise
        except FlagValueError as error:
            value = f"value {quote(text)} for"
            which = f"boolean {value}" if self._flags[name].boolean else f"{value} flag"
            raise FlagSyntaxError(f"invalid {which} -{name}: {error}") from None
        return scanner.arguments

    def set(self, name: str, text: str) -> None:
        """Give a flag its value; raises `FlagValueError`."""
        name = self._resolve(name)
        flag = self._flags[name]
        if flag.ignored:
            notice = f'flag "-{name}" is no longer supported - ignoring.'
            self.lines.append(LogLine(logging.WARNING, "flags", notice))
        else:
            try:
                self._values[name] = flag.read(text)
            except FlagValueError:
                if text or flag.boolean or not self._allow_empty:
                    raise
                self.unset(name)
                return
        self.given.add(name)

    def unset(self, name: str) -> None:
        self._values[name] = self._flags[name].default
        self.given.discard(name)

    def fields(self, names: Iterable[str], **others: object) -> dict[str, Any]:
        """Return keyword arguments for a settings class: the flags in `names`, plus `others`."""
        values = {name.replace("-", "_"): value for name, value in self._values.items()}
        return {name: values[name] for name in names if name in values} | others

    def read_environment(
        self, environ: Mapping[str, str], prefix: str, tolerated: Collection[str] = ()
    ) -> None:
        """Fill flags from variables named `<prefix>_<FLAG>`; empty ones count as unset.

        Raises `FlagValueError` for the first invalid value, after all have been read. For the
        flags in `tolerated`, the error is recorded in `invalid` instead.
        """
        settings = [name for name, flag in sorted(self._flags.items()) if not flag.action]
        by_variable = {self.variable(prefix, name): self._resolve(name) for name in settings}
        tolerated = {self.variable(prefix, name) for name in tolerated}
        shadowed = {variable for variable, name in by_variable.items() if name in self.given}
        first_error: FlagValueError | None = None
        for variable, name in by_variable.items():
            text = environ.get(variable, "")
            if not text or variable in shadowed:
                continue
            self.variables[name] = variable
            if not self._flags[name].quiet:
                self._add_log_line(f"recognized and used environment variable {variable}={text}")
            try:
                self.set(name, text)
            except FlagValueError as error:
                reason = f"invalid value {quote(text)} for {variable}: {error}"
                if variable in tolerated:
                    self.invalid[name] = reason
                else:
                    first_error = first_error or FlagValueError(reason)
        for variable in environ:
            if variable in shadowed:
                self._add_log_line(
                    f"recognized environment variable {variable}, "
                    "but unused: shadowed by corresponding flag "
                )
            elif variable not in by_variable and variable.startswith(prefix + "_"):
                # Without its value: it may be the password of another program.
                self._add_log_line(f"unrecognized environment variable {variable}", logging.WARNING)
        if first_error:
            raise first_error

    def _resolve(self, name: str) -> str:
        return self._flags[name].alias_of or name

    def _add_log_line(self, text: str, level: int = logging.INFO) -> None:
        self.lines.append(LogLine(level, "flags", text))

    @staticmethod
    def variable(prefix: str, name: str) -> str:
        return f"{prefix}_{name.upper().replace('-', '_')}"


# --- parsers of flag values ------------------------------------------------------------


def read_text(text: str) -> str:
    """Accept any text unchanged."""
    return text


def read_unsigned(text: str) -> int:
    """Parse an unsigned 64-bit number in the syntax of Go's integer literals."""
    found = re.fullmatch(_UNSIGNED, text)
    if found is None:
        raise FlagValueError("parse error")
    kind = found.lastgroup
    assert kind is not None
    digits = text.replace("_", "")
    if kind == "oct":
        digits = digits.lstrip("0oO") or "0"
    number = int(digits, _BASES[kind])
    if number >> 64:
        raise FlagValueError("value out of range")
    return number


def read_time(unit: str) -> Callable[[str], int]:
    """Return a parser for a whole number of `unit`s, which also accepts a duration like `30s`."""

    def read(text: str) -> int:
        try:
            return read_unsigned(text)
        except FlagValueError:
            if not re.match(r"[0-9.]+[^0-9.]", text):
                raise  # keeps Go's message, which scripts match
        try:
            return parse_whole(text, unit)
        except ValueError as error:
            raise FlagValueError(str(error)) from None

    return read


def read_urls(text: str, allow_path: bool = False) -> tuple[str, ...]:
    """Parse comma-separated URLs, and sort them."""
    try:
        return normalize_urls(text.split(","), allow_path)
    except UrlError as error:
        raise FlagValueError(str(error)) from None


def read_choice(*choices: str) -> Callable[[str], str]:
    """Return a parser that accepts only one of `choices`."""

    def read(text: str) -> str:
        if text not in choices:
            raise FlagValueError("invalid value")
        return text

    return read


def read_words(text: str) -> tuple[str, ...]:
    """Parse comma-separated words, keeping their order and dropping duplicates."""
    words = (word.strip() for word in text.split(","))
    return tuple(dict.fromkeys(word for word in words if word))


def read_repeated() -> Callable[[str], tuple[str, ...]]:
    """Return a parser for a repeatable flag; it returns all values given so far."""
    given: list[str] = []

    def read(text: str) -> tuple[str, ...]:
        given.append(text)
        return tuple(given)

    return read


def read_origins(text: str) -> tuple[str, ...]:
    """Parse comma-separated CORS origins; `*` allows all origins."""
    origins = read_words(text)
    for origin in origins:
        try:
            check_url_syntax(origin)
        except UrlError as error:
            raise FlagValueError(f"Invalid CORS origin: {error}") from None
    return origins


def read_ip_port(text: str) -> str:
    """Parse `IP:port`, the form of etcd 0.4's address flags."""
    try:
        host, port = split_host_port(text.strip())
    except UrlError as error:
        raise FlagValueError(str(error)) from None
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        raise FlagValueError("bad IP in address specification") from None
    if not re.fullmatch(r"[+-]?[0-9]+", port):
        raise FlagValueError("bad port in address specification")
    return join_host_port(str(address), port)


def reject_removed(name: str) -> Callable[[str], str]:
    """Return a parser that rejects every value, for a flag that has been removed."""

    def read(_text: str) -> str:
        raise FlagValueError(f'flag "-{name}" is no longer supported.')

    return read


def flags_of(
    defaults: Mapping[str, object],
    actions: Collection[str] = (),
    **readers: Callable[[str], object],
) -> list[Flag]:
    """Make one flag for each field of a settings class: -dry-run for `dry_run: bool = False`.

    A field without a default gets no flag. The type of the default selects the parser, unless
    `readers` has one for that field. A flag whose default is an empty tuple may be repeated.
    For `actions`, see `Flag.action`.
    """
    found = []
    for field, default in defaults.items():
        read = readers.get(field) or _READERS.get(type(default)) or read_repeated()
        boolean = isinstance(default, bool)
        name = field.replace("_", "-")
        found.append(Flag(name, read, default, boolean, action=field in actions))
    return found


_READERS: Final[Mapping[type, Callable[[str], object]]] = {
    str: read_text,
    int: read_unsigned,
    bool: read_boolean,
}

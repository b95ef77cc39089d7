"""Parses the values of directives as systemd does. Pure.

Times (`1min 30s`), sizes (`4G`), limits (`1024:4096`), capabilities (`~CAP_SYS_ADMIN`) and so on.
An error names the directive and what was expected. `directives` lists the directives, and `service`
defines their meaning.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final

from kvraft.errors import CallerError
from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process import command_line, directives, exit_status
from kvraft.layers.fleet.process.conditions import parse_size
from kvraft.layers.fleet.process.plan import Command, ExitStatusSet
from kvraft.layers.fleet.unit_file import UnitFile

_BOOLEANS: Final = {
    **dict.fromkeys(("1", "yes", "y", "true", "t", "on"), True),
    **dict.fromkeys(("0", "no", "n", "false", "f", "off"), False),
}
_INFINITE: Final = -1
_UNITS_S: Final = {
    "us usec µs μs": 1e-6,
    "ms msec": 1e-3,
    "s sec second seconds": 1.0,
    "m min minute minutes": 60.0,
    "h hr hour hours": 3600.0,
    "d day days": 86400.0,
    "w week weeks": 604800.0,
    "M month months": 2629800.0,
    "y year years": 31557600.0,
}
_SECONDS: Final = {"": 1.0} | {
    word: seconds for words, seconds in _UNITS_S.items() for word in words.split()
}
_SPAN_PART: Final = re.compile(r"\s*([0-9]+(?:\.[0-9]*)?|\.[0-9]+)\s*([a-zMµμ]*)\s*")
_CAPABILITIES: Final = (
    "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE "
    "NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO "
    "SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME "
    "SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG "
    "WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE"
).split()
"""The names of the capabilities without `CAP_`, indexed by number."""
ALL_CAPABILITIES: Final = frozenset(range(len(_CAPABILITIES)))


class Values:
    """The options of one unit."""

    def __init__(self, file: UnitFile, specifiers: Mapping[str, str]) -> None:
        self._specifiers = specifiers
        self._values_by_name: dict[str, list[str]] = {}
        for option in file.options:
            if directives.is_known(option):
                self._values_by_name.setdefault(option.name, []).append(option.value)

    def all(self, name: str) -> list[str]:
        """Return a directive's values in any section (some have moved); an empty one resets."""
        found = self.raw(name)
        while "" in found:
            found = found[found.index("") + 1 :]
        return found

    def raw(self, name: str) -> list[str]:
        """Return all values verbatim, for directives with their own rule for empty ones."""
        return self._values_by_name.get(name, [])

    def last_raw(self, name: str) -> str:
        """Return a directive's last value, unexpanded; "" for none."""
        return (self.all(name) or [""])[-1]

    def text(self, name: str) -> str:
        """Return a directive's last value, with specifiers expanded."""
        return self.expand_specifiers(self.last_raw(name))

    def expand_specifiers(self, text: str) -> str:
        return command_line.expand(text, self._specifiers)

    def parse[T](self, name: str, read: Callable[[str], T], value: str) -> T:
        """Parse a value with `read`. Raises BackendError."""
        try:
            return read(value)
        except (ValueError, CallerError) as error:
            raise BackendError(f"{name}={value}: {error}") from None

    def parse_last[T](self, name: str, read: Callable[[str], T], default: T) -> T:
        value = self.last_raw(name)
        return self.parse(name, read, value) if value else default

    def boolean(self, name: str, default: bool = False) -> bool:
        return self.parse_last(name, parse_boolean, default)

    def seconds(self, name: str, default: float | None) -> float | None:
        """Return a directive's time span in seconds; None for no limit."""
        return self.parse_last(name, parse_timespan, default)

    def mode(self, name: str, default: int) -> int:
        """Return a directive's octal file mode."""
        return self.parse_last(name, _parse_mode, default)

    def choice(self, name: str, known: tuple[str, ...], default: str) -> str:
        value = self.last_raw(name) or default
        if value not in known:
            raise BackendError(f"{name}={value} needs systemd: use one of {', '.join(known)}")
        return value

    def words(self, name: str) -> tuple[str, ...]:
        """Return the distinct words of a directive's values, with specifiers expanded."""
        lists = [self.parse(name, command_line.split, value) for value in self.all(name)]
        return tuple(
            dict.fromkeys(self.expand_specifiers(word) for words in lists for word in words)
        )

    def exits(self, name: str) -> ExitStatusSet:
        """Return the exit codes and signals that a directive lists by name or number."""
        codes, signals = [], []
        for word in self.words(name):
            if word.isdecimal() and int(word) <= exit_status.MAX_CODE:
                codes.append(int(word))
            elif word in exit_status.CODES:
                codes.append(exit_status.CODES[word])
            else:
                signals.append(self.parse(name, exit_status.signal_number, word))
        return ExitStatusSet(tuple(codes), tuple(signals))

    def limits(self) -> dict[str, tuple[int, int]]:
        """Return the soft and hard limits of `LimitNOFILE=` and the like, keyed as `NOFILE`."""
        return {
            name: self.parse(f"Limit{name}", partial(_parse_limit, read), value)
            for name, read in _LIMIT_PARSERS.items()
            if (value := self.last_raw(f"Limit{name}"))
        }

    def capabilities(self, name: str, default: frozenset[int]) -> frozenset[int]:
        """Return the numbers of the capabilities that a directive selects."""
        found = self.raw(name)
        return self.parse(name, lambda _: _parse_capabilities(found, default), " ".join(found))

    def commands(self, name: str) -> tuple[Command, ...]:
        def parse(line: str) -> list[Command]:
            return command_line.parse(line, self._specifiers)

        lines = [self.parse(name, parse, value) for value in self.all(name)]
        return tuple(command for commands in lines for command in commands)


def parse_boolean(text: str) -> bool:
    """Parse `yes`, `no` and their synonyms. Raises ValueError."""
    if text.lower() not in _BOOLEANS:
        raise ValueError("expected yes or no")
    return _BOOLEANS[text.lower()]


def _parse_mode(text: str) -> int:
    if not re.fullmatch(r"[0-7]{1,4}", text):
        raise ValueError("expected an octal mode such as 0755")
    return int(text, 8)


def parse_timespan(text: str) -> float | None:
    """Parse a time span into seconds; None for `infinity`. Raises ValueError."""
    if text.strip() == "infinity":
        return None
    total_s, at = 0.0, 0
    while part := _SPAN_PART.match(text, at):
        if part[2] not in _SECONDS:
            break
        total_s += float(part[1]) * _SECONDS[part[2]]
        at = part.end()
    if not at or at < len(text):
        raise ValueError(f"{text} is not a time span such as 1min 30s")
    return total_s


# --- limits and capabilities --------------------------------------------------------------------


def _parse_seconds(text: str) -> int:
    seconds = parse_timespan(text)
    return _INFINITE if seconds is None else -(-int(seconds * 1e6) // 10**6)


def _parse_microseconds(text: str) -> int:
    if text.isdecimal():
        return int(text)
    seconds = parse_timespan(text)
    return _INFINITE if seconds is None else int(seconds * 1e6)


def _parse_nice(text: str) -> int:
    """Parse a signed nice level, or the kernel's unsigned limit value for one."""
    return 20 - int(text) if text[:1] in ("+", "-") else int(text)


_LIMIT_PARSERS: Final[Mapping[str, Callable[[str], int]]] = {
    "CPU": _parse_seconds,
    "RTTIME": _parse_microseconds,
    "NICE": _parse_nice,
    **dict.fromkeys(("NOFILE", "NPROC", "SIGPENDING", "RTPRIO"), int),
    **dict.fromkeys(
        ("FSIZE", "DATA", "STACK", "CORE", "RSS", "AS", "MEMLOCK", "MSGQUEUE"), parse_size
    ),
}


def _parse_limit(read: Callable[[str], int], text: str) -> tuple[int, int]:
    """Parse a soft and a hard limit; a single number sets both."""
    soft, _, hard = text.partition(":")
    found = [
        _INFINITE if part.strip() == "infinity" else read(part.strip())
        for part in (soft, hard or soft)
    ]
    return found[0], found[1]


def _parse_capabilities(values: Iterable[str], default: frozenset[int]) -> frozenset[int]:
    """Merge capability lists: the first replaces the default, later ones add; `~` subtracts."""
    found = default
    for value in values:
        named = frozenset(map(_capability_number, value.removeprefix("~").split()))
        if not named or found == default:
            found = ALL_CAPABILITIES - named if value.startswith("~") else named
        else:
            found = found - named if value.startswith("~") else found | named
    return found


def _capability_number(word: str) -> int:
    name = word.upper().removeprefix("CAP_")
    if name not in _CAPABILITIES:
        raise ValueError(f"unknown capability {word}")
    return _CAPABILITIES.index(name)

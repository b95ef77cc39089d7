"""A unit's placement requirements: the section `[X-Fleet]`. Pure.

Old spellings of an option are accepted. `%n`, `%N`, `%p` and `%i` in a value expand to parts of the
unit's name; everything outside this section is left to systemd.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from kvraft.errors import CallerError
from kvraft.layers.fleet import names
from kvraft.layers.fleet.unit_file import UnitFile
from kvraft.lib.go.globs import PatternError, translate
from kvraft.lib.quoting import quote

SECTION: Final = "X-Fleet"
_SPELLINGS: Final = {
    "MachineID": ("MachineID", "X-ConditionMachineID", "X-ConditionMachineBootID"),
    "MachineOf": ("MachineOf", "X-ConditionMachineOf"),
    "MachineMetadata": ("MachineMetadata", "X-ConditionMachineMetadata"),
    "Conflicts": ("Conflicts", "X-Conflicts"),
    "Avoid": ("Avoid",),
    "Replaces": ("Replaces",),
    "Global": ("Global",),
}
KNOWN_OPTIONS: Final = frozenset(
    spelling for spellings in _SPELLINGS.values() for spelling in spellings
)
TRUE_VALUES: Final = frozenset(("true", "yes", "1", "on", "t"))
_SPECIFIER: Final = re.compile("%[nNpi]")
_WORD: Final = re.compile(r'(?:[^" ]|"[^"]*(?:"|$))+')


class RequirementsError(CallerError):
    """No machine could ever satisfy the requirements; the message is fleet's."""


@dataclass(frozen=True)
class Glob:
    """A pattern of unit names; a malformed one matches nothing."""

    pattern: str

    def matches(self, name: str) -> bool:
        return self._compiled.fullmatch(name) is not None

    @cached_property
    def _compiled(self) -> re.Pattern[str]:
        try:
            return translate(self.pattern)
        except PatternError:
            return re.compile("(?!)")


@dataclass(frozen=True, slots=True)
class Requirements:
    """The requirements of one unit. Without the section all are empty."""

    # `machine_id` is a full machine ID, or its first eight characters.
    machine_id: str = ""
    # `peers` are the units that must be on the same machine (MachineOf=).
    peers: tuple[str, ...] = ()
    metadata: Mapping[str, frozenset[str]] = field(default_factory=dict)  # key -> one of these
    conflicts: tuple[Glob, ...] = ()
    avoids: tuple[Glob, ...] = ()  # soft conflicts; a kvraft extension
    replaces: tuple[Glob, ...] = ()
    is_global: bool = False  # `Global`: one copy on every matching machine


def read(file: UnitFile, name: str = "") -> Requirements:
    """Parse the requirements of a unit; without its `name`, specifiers stay unexpanded."""
    found: dict[str, list[str]] = {}
    for meaning, spellings in _SPELLINGS.items():
        lines = [line for each in spellings for line in file.values(SECTION, each)]
        values = (value for line in lines for value in _split_values(line))
        found[meaning] = [expand(value, name) if name else value for value in values]
    metadata: dict[str, set[str]] = {}
    for pair in found["MachineMetadata"]:
        key, _, value = pair.partition("=")
        if key and value and "=" not in value:
            metadata.setdefault(key, set()).add(value)
    return Requirements(
        machine_id=next(iter(found["MachineID"]), ""),
        peers=tuple(dict.fromkeys(found["MachineOf"])),
        metadata={key: frozenset(values) for key, values in metadata.items()},
        conflicts=_parse_globs(found["Conflicts"]),
        avoids=_parse_globs(found["Avoid"]),
        replaces=_parse_globs(found["Replaces"]),
        is_global=bool(found["Global"]) and found["Global"][-1].lower() in TRUE_VALUES,
    )


def check(file: UnitFile) -> None:
    """Raise RequirementsError if the requirements contradict each other."""
    needs = read(file)
    for peer in needs.peers:
        for what, globs in (("conflict", needs.conflicts), ("replace", needs.replaces)):
            for glob in globs:
                if glob.matches(peer):
                    raise RequirementsError(
                        f"unresolvable requirements: peer {quote(peer)} "
                        f"matches {what} {quote(glob.pattern)}"
                    )
    given = {
        "MachineID": bool(needs.machine_id),
        "Global": needs.is_global,
        "Peers": bool(needs.peers),
        "Conflicts": bool(needs.conflicts),
        "Replaces": bool(needs.replaces),
    }
    for one, other in _EXCLUSIVE_PAIRS:
        if given[one] and given[other]:
            raise RequirementsError(f"{one} cannot be used with {other}")


_EXCLUSIVE_PAIRS: Final = (
    ("MachineID", "Peers"),
    ("MachineID", "Conflicts"),
    ("MachineID", "Global"),
    ("MachineID", "Replaces"),
    ("Global", "Peers"),
    ("Global", "Replaces"),
    ("Conflicts", "Replaces"),
)


def unknown_options(file: UnitFile) -> list[str]:
    """Return the unknown option names in the section, which are most likely misspelled."""
    given = (option.name for option in file.options if option.section == SECTION)
    return [name for name in dict.fromkeys(given) if name not in KNOWN_OPTIONS]


def _split_values(line: str) -> list[str]:
    """Split a line into values if it begins and ends with a quotation mark; else it is one."""
    if len(line) < 2 or not (line.startswith('"') and line.endswith('"')):
        return [line] if line else []
    words = (word.replace('"', "") for word in _WORD.findall(line))
    return [word for word in words if word]


def expand(value: str, name: str) -> str:
    """Replace `%i` and the other specifiers in a value with parts of the unit's name."""
    if "%" not in value:
        return value
    own = names.split(name)
    meanings = {"%n": own.full, "%N": own.stem, "%p": own.prefix, "%i": own.instance or ""}
    return _SPECIFIER.sub(lambda found: meanings[found[0]], value)


def _parse_globs(values: list[str]) -> tuple[Glob, ...]:
    words = dict.fromkeys(word for value in values for word in value.split())
    return tuple(Glob(word) for word in words)

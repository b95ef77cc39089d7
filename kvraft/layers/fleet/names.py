"""Unit names: validation, and their parts, such as the template of an instance. Pure."""

import re
from typing import Final, NamedTuple

from kvraft.errors import CallerError
from kvraft.lib.quoting import quote

MAX_NAME_BYTES: Final = 256  # as systemd
TYPES: Final = frozenset(
    "automount busname device mount path scope service slice snapshot socket swap target "
    "timer".split()
)
TEMPLATE_TYPES: Final = frozenset(("path", "service", "socket", "target", "timer"))
SUFFIXES: Final = ("service", "socket", "timer", "path", "device", "mount", "automount")
"""The types that fleet runs; a word with any other ending is the name of a service."""

_INVALID_CHARACTER: Final = re.compile(r"[^0-9a-zA-Z:_.\\@-]")


class UnitNameError(CallerError):
    """A unit name is invalid; the message is fleet's."""


class UnitName(NamedTuple):
    """A name taken apart. `a@1.service`: prefix `a`, instance `1`, template `a@.service`.

    `instance` is None without an `@`, and "" for a template.
    """

    full: str
    stem: str  # without the type
    prefix: str
    instance: str | None = None
    template: str = ""

    @property
    def is_template(self) -> bool:
        """True for a template, of which only instances can run."""
        return self.instance == ""


def split(name: str) -> UnitName:
    """Split a name into its parts, without validating it."""
    stem, _, suffix = name.rpartition(".")
    stem = stem or name
    prefix, at, instance = stem.partition("@")
    if not at:
        return UnitName(name, stem, prefix)
    return UnitName(name, stem, prefix, instance, f"{prefix}@.{suffix}")


def check(name: str) -> None:
    """Raise UnitNameError unless systemd and every fleet accept the name."""
    if not name:
        raise UnitNameError("unit name cannot be empty")
    if len(name.encode("utf-8", "replace")) > MAX_NAME_BYTES:
        raise UnitNameError(f"unit name exceeds maximum length ({MAX_NAME_BYTES})")
    stem, dot, suffix = name.rpartition(".")
    if not dot:
        raise UnitNameError('unit name must contain "."')
    if not suffix:
        raise UnitNameError('unit name cannot end in "."')
    if suffix not in TYPES:
        raise UnitNameError(f"invalid unit type: {quote(suffix)}")
    if "@" in name and suffix not in TEMPLATE_TYPES:
        raise UnitNameError(f"invalid unit type for template: {quote(suffix)}")
    if invalid := _INVALID_CHARACTER.search(stem):
        raise UnitNameError(f"invalid character {quote(invalid[0], chr(39))} in unit name")
    if name.startswith("@"):
        raise UnitNameError('unit name cannot start in "@"')


def complete(word: str) -> str:
    """Return the unit that an argument means: a path or a name, with or without its type."""
    name = word.rpartition("/")[2]
    return name if name.rpartition(".")[2] in SUFFIXES and "." in name else f"{name}.service"

"""Keeps an agent from ending its units because the registry is empty, or another one.

The leading engine gives each registry an id. A registry that lost its data, was emptied or set back
has no id or another one, and so has that of another cluster. Units that such a registry does not
know run on, until people submit them again, or say that the registry takes the place of the old
one. The id is kept beside the units, for the next daemon.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress

from kvraft.layers.fleet.model import Fleet, Unit
from kvraft.lib.atomic_file import AtomicFile, FileError
from kvraft.lib.program.logs import logger

REGISTRY_ID_FILE = ".registry"

_log = logger("fleet")


class Origin:
    """The registry that this machine trusts; without a path, only as long as the process lives."""

    def __init__(self, path: str = "", replaces_key: str = "") -> None:
        self._path = path
        self._replaces_key = replaces_key
        self._trusted = _read_id(path)
        self._logged: frozenset[str] = frozenset()

    def orphans(self, fleet: Fleet, loaded: Collection[str]) -> frozenset[str]:
        """Units that stay here although the registry does not know them, or where they are."""
        if fleet.registry == self._trusted:
            return frozenset()
        unknown = frozenset(name for name in loaded if not _is_placed(fleet.units.get(name)))
        if unknown and self._trusted and fleet.replaces != self._trusted:
            self._log_orphans(unknown)
            return unknown
        if fleet.registry:
            self._trust(fleet.registry)
        return frozenset()

    def forget(self) -> None:
        """Trust the next registry, whichever it is: there are no units here any more."""
        self._trusted = ""
        with suppress(OSError):
            os.unlink(self._path)

    def _log_orphans(self, unknown: frozenset[str]) -> None:
        if not unknown <= self._logged:
            _log.error(
                "the registry is empty, or another one than before: what it does not know runs on "
                "(%s). Start these units again to keep them; to end them everywhere: "
                "kvraftctl set %s %s",
                ", ".join(sorted(unknown)),
                self._replaces_key,
                self._trusted,
            )
        self._logged = unknown

    def _trust(self, registry: str) -> None:
        self._trusted = registry
        self._logged = frozenset()
        if not self._path:
            return
        try:
            os.makedirs(os.path.dirname(self._path), exist_ok=True)
            with AtomicFile(self._path) as staged:
                staged.fill(registry.encode(), None, None, None)
                staged.replace()
        except (FileError, OSError) as error:
            _log.warning("the id of the registry is not kept: %s", error)


def _is_placed(unit: Unit | None) -> bool:
    """Whether a unit has been given to a machine; one that is being submitted has not."""
    return unit is not None and bool(unit.target or unit.needs.everywhere)


def _read_id(path: str) -> str:
    try:
        with open(path, encoding="utf-8") as file:
            return file.read()
    except (OSError, ValueError):
        return ""  # a new machine

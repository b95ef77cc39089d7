"""The directory of a machine's unit files, one each, for systemd to read.

A unit file there was put there by fleet, perhaps by an earlier daemon. Files of other kinds are
left alone, and logged once.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from typing import Final

from kvraft.layers.fleet import names
from kvraft.layers.fleet.unitfile import UnitFile
from kvraft.lib.program.logs import logger

_FILE_MODE: Final = 0o644

_log = logger("fleet")


class UnitFolder:
    """Unit files by name."""

    def __init__(self, directory: str) -> None:
        self._directory = os.path.abspath(directory)
        self._foreign: set[str] = set()

    def path(self, name: str) -> str:
        return f"{self._directory}/{name}"

    def has(self, name: str) -> bool:
        return os.path.isfile(self.path(name))

    def hashes(self) -> dict[str, str]:
        """The units there, by name, with the hash of their content."""
        found = {}
        foreign = set()
        for name in self._names():
            if name.startswith("."):
                continue  # the daemon's own
            path = self.path(name)
            if name.rpartition(".")[2] in names.TYPES and os.path.isfile(path):
                found[name] = _hash(path)
            else:
                foreign.add(path)
        for path in sorted(foreign - self._foreign):
            _log.warning("Found unrecognized file in %s, ignoring", path)
        self._foreign = foreign
        return found

    def _names(self) -> list[str]:
        try:
            return os.listdir(self._directory)
        except FileNotFoundError:
            return []

    def write(self, name: str, file: UnitFile) -> None:
        """Put a unit there. A file that was not written to its end has another hash."""
        os.makedirs(self._directory, exist_ok=True)
        with open(self.path(name), "wb") as target:
            os.fchmod(target.fileno(), _FILE_MODE)
            target.write(file.text.encode("utf-8", "replace"))

    def remove(self, name: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self.path(name))


def _hash(path: str) -> str:
    with open(path, "rb") as file:
        return hashlib.file_digest(file, lambda: hashlib.sha1(usedforsecurity=False)).hexdigest()

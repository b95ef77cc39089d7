"""What runs the units of a machine: systemd, or a process for each unit.

A backend is loaded only when it is chosen, as each needs other modules.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from kvraft.errors import KvraftError

if TYPE_CHECKING:  # runners load this module, and parse no unit files
    from kvraft.layers.fleet.unit_file import UnitFile

SAMPLE_INTERVAL_S: Final = 1.0  # how old the published state of a unit may be, as in fleet
_AT_REST: Final = frozenset(("inactive", "failed"))


class BackendError(KvraftError):
    """A unit could not be loaded, started or stopped; says why. Other units are not affected."""


class RunState(NamedTuple):
    """The state of a unit on this machine, in systemd's words: `loaded`, `active`, `running`."""

    load: str
    active: str
    sub: str

    @property
    def at_rest(self) -> bool:
        return self.active in _AT_REST


NOT_FOUND = RunState("not-found", "inactive", "dead")
BAD = RunState("bad-setting", "inactive", "dead")
"""A unit that is loaded, and can never run as it is."""


class UnitBackend(Protocol):
    """Runs units. They keep running when the agent's process ends or crashes."""

    async def units(self) -> Mapping[str, str]:
        """The loaded units, also of an earlier daemon: names with the hashes of their content."""

    async def load(self, name: str, file: UnitFile) -> None:
        """Make a unit known, without starting it. Raises BackendError; then it is not known."""

    async def unload(self, name: str) -> None:
        """Begin to stop a unit, and forget it; nothing to do for one that is not loaded.

        `states` tells when it has ended.
        """

    async def reload(self) -> None:
        """Called once after some were loaded or unloaded."""

    async def start(self, name: str) -> None:
        """Begin to start a unit, without waiting for it; one that runs keeps running.

        Raises BackendError for one that is BAD, too: says why.
        """

    async def stop(self, name: str) -> None:
        """Begin to stop a unit, without waiting for it."""

    async def states(self, names: Iterable[str]) -> Mapping[str, RunState]:
        """The states of these units; NOT_FOUND for one that is not loaded, and has ended."""

    async def unchanged_for_s(self, name: str) -> float:
        """The time since the state of a unit last changed."""

    async def close(self) -> None:
        """Close connections; units keep running."""

    async def status(self, name: str) -> tuple[str, int]:
        """The text of `systemctl status` for a unit, and its exit status."""

    def journal(
        self, name: str, lines: int, *, follow: bool = False, output: str = "short"
    ) -> AsyncIterator[str]:
        """The last lines that a unit has put out, as `journalctl` prints them; then new ones."""

"""The interface for running the units of a machine; `systemd` and `process` implement it."""

from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Final, NamedTuple, Protocol

from kvraft.errors import KvraftError
from kvraft.layers.fleet.start_job import StartJob
lazy from kvraft.layers.fleet.unit_file import UnitFile

# Unit states are read at this interval, as in fleet, and after each successful step of the agent.
# `BoundUnits` also uses the value as a tolerance when it compares stop and restart times.
SAMPLE_INTERVAL_S: Final = 1.0
_STOPPED_STATES: Final = frozenset(("inactive", "failed"))


class BackendError(KvraftError):
    """A unit could not be loaded, started or stopped. Other units are not affected."""


class RunState(NamedTuple):
    """The local state of a unit, in systemd's terms: `loaded`, `active`, `running`."""

    load: str
    active: str
    sub: str
    start_job: StartJob = StartJob.UNREPORTED

    @property
    def at_rest(self) -> bool:
        return self.active in _STOPPED_STATES


NOT_FOUND = RunState("not-found", "inactive", "dead")
BAD_UNIT_STATE = RunState("bad-setting", "inactive", "dead")
"""The state of a loaded unit whose settings prevent it from ever running."""


class UnitBackend(Protocol):
    """Runs units. They keep running when the agent's process exits or crashes."""

    async def adopt(self, names: Iterable[str]) -> bool:
        """Take over those of these units that a previous daemon loaded from another directory.

        Return whether there were any.
        """

    async def units(self) -> Mapping[str, str]:
        """Return the content hash of each loaded unit, including those of a previous daemon."""

    async def load(self, name: str, file: UnitFile) -> None:
        """Load a unit without starting it. Raises BackendError, leaving it unloaded."""

    async def unload(self, name: str) -> None:
        """Begin to stop a unit, and unload it; a no-op if it is not loaded.

        `states` shows when it has stopped.
        """

    async def reload(self) -> None:
        """Called once after a batch of loads and unloads."""

    async def start(self, name: str) -> None:
        """Start a unit without waiting for it; a running unit keeps running.

        Raises BackendError with the reason, also for a unit in `BAD_UNIT_STATE`.
        """

    async def stop(self, name: str) -> None:
        """Stop a unit without waiting for it."""

    async def states(self, names: Iterable[str]) -> Mapping[str, RunState]:
        """Return the states of these units; NOT_FOUND once a unit is unloaded and stopped."""

    async def unchanged_for_s(self, name: str) -> float:
        """Return the time since the state of a unit last changed."""

    async def close(self) -> None:
        """Close connections; units keep running."""

    async def status(self, name: str) -> tuple[str, int]:
        """Return the text of `systemctl status` for a unit, and its exit status."""

    def journal(
        self, name: str, lines: int, *, follow: bool = False, output: str = "short"
    ) -> AsyncIterator[str]:
        """Yield a unit's last log lines as `journalctl` prints them; with `follow`, new ones."""

"""The ways to reach a fleet: fleetd's API, or the store itself."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, NamedTuple, Protocol

from kvraft.errors import KvraftError
from kvraft.layers.fleet.model import DesiredState, Fleet
from kvraft.layers.fleet.unit_file import UnitFile

if TYPE_CHECKING:
    pass


Write = Callable[[bytes], object]


class DriverError(KvraftError):
    """The fleet could not be asked, or refused; the text is what people see."""


class NoFleetd(DriverError):
    """No fleetd answers."""


class UnitStatus(NamedTuple):
    """The text of `systemctl status` for a unit, and its exit status.

    `machine` is the machine that answered, "" if an older fleetd does not tell.
    """

    text: str
    code: int
    machine: str = ""


class Driver(Protocol):
    """A fleet. Everything may raise DriverError; after that it is unknown whether it was done."""

    def fleet(self, *parts: str, names: Collection[str] | None = None) -> Fleet:
        """The fleet as it is now.

        `parts` (`units`, `machines`, `states`) names all that the caller needs, in the order in
        which to read them; `names` asks for these units only. The rest may be empty. Only a call
        without either tells who leads, and where machines answer.
        """

    def create(self, name: str, file: UnitFile, desired: DesiredState) -> None:
        """Submit a unit, or give one another content."""

    def set_desired_state(self, name: str, desired: DesiredState) -> None:
        """Bring a unit further, or back."""

    def destroy(self, name: str) -> None:
        """Forget a unit; it is stopped where it runs."""

    def set_metadata(self, machine: str, name: str, value: str | None) -> None:
        """Change a machine's metadata while it runs; None takes a change back."""

    def tail(self, name: str) -> str | None:
        """The last lines of a unit that has failed; None if none are kept."""

    def local_status(self, name: str) -> UnitStatus | None:
        """The status of a unit; None if the fleetd that is asked does not run it, or cannot say."""

    def local_journal(self, name: str, query: Mapping[str, str], write: Write) -> None:
        """Pass on the output of a unit that `local_status` has known.

        `query` has `lines`, `output` as of journalctl, and `follow`.
        """

    def close(self) -> None:
        """Close connections."""

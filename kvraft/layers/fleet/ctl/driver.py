"""The interface through which commands read and change a fleet; see `connect` for the choice."""

from collections.abc import Callable, Collection, Mapping
from typing import Final, NamedTuple, Protocol

from kvraft.errors import KvraftError
from kvraft.layers.fleet.model import DesiredState, Fleet
from kvraft.layers.fleet.unit_file import UnitFile

# A later command that finds nothing to change writes nothing, so it cannot stop a late request.
LATE_CHANGE_ADVICE: Final = (
    "it may still take effect, even after a later command, so check the unit or machine afterwards"
)

type Write = Callable[[bytes], object]


class DriverError(KvraftError):
    """The fleet is unreachable or rejected a request; the message is shown to the user."""


class NoFleetd(DriverError):
    """No connection to a fleetd could be established."""


class UnitStatus(NamedTuple):
    """The output of `systemctl status` for a unit, and its exit status.

    `machine` is the machine that responded.
    """

    text: str
    code: int
    machine: str


class Driver(Protocol):
    """Access to a fleet. Any method may raise DriverError; its outcome is then unknown."""

    def fleet(self, *parts: str, names: Collection[str] | None = None) -> Fleet:
        """Read the current state of the fleet.

        `parts` (`units`, `machines`, `states`) lists what the caller needs, in reading order;
        `names` restricts the units. Everything else may be empty. Only a call without either
        returns the leader and the API URLs of machines.
        """

    def create(self, name: str, file: UnitFile, desired: DesiredState) -> None:
        """Submit a unit, or replace its content."""

    def set_desired_state(self, name: str, desired: DesiredState) -> None:
        """Change the desired state of a unit."""

    def launch_once(self, name: str) -> None:
        """Keep a launched unit from starting again when it moves; fleet's daemon rejects this."""

    def destroy(self, name: str) -> None:
        """Remove a unit, which stops it."""

    def set_metadata(self, machine: str, name: str, value: str | None) -> None:
        """Change a machine's metadata at run time; None removes the key."""

    def tail(self, name: str) -> str | None:
        """Return the last log lines of a failed unit; None if none are stored."""

    def local_status(self, name: str) -> UnitStatus | None:
        """Return a unit's status; None if this fleetd does not run it or cannot report it."""

    def local_journal(self, name: str, query: Mapping[str, str], write: Write) -> None:
        """Stream the journal of a unit that `local_status` found.

        `query` has `lines`, `output` (as for journalctl) and `follow`.
        """

    def close(self) -> None:
        """Close connections."""

"""Machines, units and their states: the values that all parts of fleet share. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

from kvraft.layers.fleet.requirements import Requirements, expand
from kvraft.layers.fleet.unit_file import UnitFile

SHORT_ID: Final = 8  # characters of a machine's id that people see, and may give
WEIGHTED: Final = "WEIGHTED"
"""A capability that only kvraft-fleetd names: whether its engine heeds weights."""
LEAVING: Final = "LEAVING"
"""The capability of a machine that ends its units in order to leave the fleet."""

LAB_MARK: Final = "/kvraft-lab"
"""Stands in the URL of each fleetd of a `kvraft lab`."""
LAB_VARIABLE: Final = "KVRAFT_LAB_ROOT"
"""Set for all programs on the hosts of a lab, perhaps to nothing."""


class DesiredState(StrEnum):
    """The states that people can ask for."""

    INACTIVE = "inactive"  # known, on no machine
    LOADED = "loaded"  # on a machine, not running
    LAUNCHED = "launched"


DESIRED_STATES: Final = {str(desired): desired for desired in DesiredState}


@dataclass(frozen=True, slots=True)
class Machine:
    """A machine that takes part; `metadata` has all later changes."""

    id: str
    public_ip: str = ""
    metadata: Mapping[str, str] = field(default_factory=dict)
    capabilities: Mapping[str, bool] = field(default_factory=dict)
    version: str = ""
    api_url: str = ""  # where its fleetd answers, if it says so

    @property
    def is_kvraft(self) -> bool:
        """It runs kvraft-fleetd, which can do more than the original."""
        return WEIGHTED in self.capabilities

    @property
    def is_in_lab(self) -> bool:
        """Only the other hosts of a `kvraft lab` reach it."""
        return LAB_MARK in self.api_url

    @property
    def is_leaving(self) -> bool:
        """It ends its units, and takes no others."""
        return self.capabilities.get(LEAVING, False)

    def has_id(self, word: str) -> bool:
        """Whether the word is its id, whole or short."""
        return word in (self.id, self.id[:SHORT_ID])


@dataclass(frozen=True, slots=True)
class Unit:
    """A unit that was submitted.

    `desired` is None if the registry has an unknown word there: such a unit is left alone. `target`
    is the machine it was given to, `started_by` the one that says it has started it; both "" for
    none. A global unit has no target.
    """

    name: str
    file: UnitFile
    needs: Requirements
    desired: DesiredState | None = DesiredState.INACTIVE
    target: str = ""
    started_by: str = ""

    def starts(self) -> frozenset[str]:
        """The units that systemd starts with this one."""
        return self._named("Requires", "BindsTo", "Wants")

    def bound_to(self) -> frozenset[str]:
        """The units whose stop also stops this one."""
        return self._named("Requires", "BindsTo", "Requisite", "PartOf")

    def _named(self, *options: str) -> frozenset[str]:
        values = (value for name in options for value in self.file.values("Unit", name))
        return frozenset(word for value in values for word in expand(value, self.name).split())


class UnitState(NamedTuple):
    """The state of a unit on a machine, in systemd's words; `hash` is that of its content."""

    unit: str
    machine: str
    load: str
    active: str
    sub: str
    hash: str


@dataclass(frozen=True, slots=True)
class Fleet:
    """The whole fleet at one moment."""

    units: Mapping[str, Unit] = field(default_factory=dict)
    machines: Mapping[str, Machine] = field(default_factory=dict)
    states: Mapping[tuple[str, str], UnitState] = field(default_factory=dict)  # (unit, machine)
    leader: str = ""  # the machine whose engine gives units out
    registry: str = ""  # the id of the registry; "" until the engine has given it one
    replaces: str = ""  # the id of the registry that people say it replaces
    unreadable: Set[str] = frozenset()  # units that are known, and cannot be read

    def current_state(self, unit: Unit) -> DesiredState | None:
        """The state that a unit has reached; None for a global one, which has no single answer."""
        if unit.needs.is_global:
            return None
        if not unit.target or (unit.name, unit.target) not in self.states:
            return DesiredState.INACTIVE
        return DesiredState.LAUNCHED if unit.started_by == unit.target else DesiredState.LOADED

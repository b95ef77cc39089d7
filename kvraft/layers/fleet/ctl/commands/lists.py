"""`list-units`, `list-unit-files` and `list-machines`."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kvraft.layers.fleet.ctl.columns import (
    EMPTY_CELL,
    SHORT_HASH_LENGTH,
    Columns,
    format_metadata,
    machine_label,
    print_list,
    short_id,
)
from kvraft.layers.fleet.ctl.driver import DriverError, NoFleetd
from kvraft.layers.fleet.ctl.polling import read_fleet
from kvraft.layers.fleet.model import Fleet, Machine, Unit, UnitState
from kvraft.lib.cli.errors import BAD_ARGUMENTS, Failure
lazy from kvraft.layers.fleet.ctl.context import Context
lazy from kvraft.lib.cli.flags import Flags


class _StateRow(NamedTuple):
    """A unit on a machine."""

    state: UnitState
    machines: Mapping[str, Machine]


class _UnitFileRow(NamedTuple):
    """A unit that was submitted."""

    unit: Unit
    fleet: Fleet


def _format_hash(text: str, full: bool) -> str:
    return (text if full else text[:SHORT_HASH_LENGTH]) or EMPTY_CELL


def _format_target(row: _UnitFileRow, full: bool) -> str:
    everywhere = row.unit.needs.is_global
    return "global" if everywhere else machine_label(row.unit.target, row.fleet.machines, full=full)


_UNIT_COLUMNS: Final[Columns[_StateRow]] = {
    "unit": lambda row, _: row.state.unit,
    "machine": lambda row, full: machine_label(row.state.machine, row.machines, full=full),
    "load": lambda row, _: row.state.load or EMPTY_CELL,
    "active": lambda row, _: row.state.active or EMPTY_CELL,
    "sub": lambda row, _: row.state.sub or EMPTY_CELL,
    "hash": lambda row, full: _format_hash(row.state.hash, full),
}
_UNIT_FILE_COLUMNS: Final[Columns[_UnitFileRow]] = {
    "unit": lambda row, _: row.unit.name,
    "hash": lambda row, full: _format_hash(row.unit.file.hash, full),
    "dstate": lambda row, _: row.unit.desired or EMPTY_CELL,
    "state": lambda row, _: row.fleet.current_state(row.unit) or EMPTY_CELL,
    "target": _format_target,
    "tmachine": _format_target,
    "global": lambda row, _: "true" if row.unit.needs.is_global else "false",
    "desc": lambda row, _: row.unit.file.description or EMPTY_CELL,
}
_MACHINE_COLUMNS: Final[Columns[Machine]] = {
    "machine": lambda machine, full: machine.id if full else short_id(machine.id),
    "ip": lambda machine, _: machine.public_ip or EMPTY_CELL,
    "metadata": lambda machine, _: format_metadata(machine.metadata),
}


def units(context: Context, flags: Flags, _arguments: Sequence[str]) -> int:

    def read() -> list[_StateRow]:
        fleet = read_fleet(context, "states", "machines")
        return [_StateRow(state, fleet.machines) for _, state in sorted(fleet.states.items())]

    def described(row: _StateRow) -> Mapping[str, object]:
        machine = row.machines.get(row.state.machine)
        return {**row.state._asdict(), "ip": machine.public_ip if machine else ""}

    return print_list(context, flags, _UNIT_COLUMNS, read, described)


def unit_files(context: Context, flags: Flags, _arguments: Sequence[str]) -> int:
    if "tmachine" in flags.text("fields").split(","):
        context.warn('WARNING: The "tmachine" field is deprecated. Use "target" instead')

    def read() -> list[_UnitFileRow]:
        fleet = read_fleet(context)
        return [_UnitFileRow(unit, fleet) for _, unit in sorted(fleet.units.items())]

    def described(row: _UnitFileRow) -> Mapping[str, object]:
        return {
            "unit": row.unit.name,
            "hash": row.unit.file.hash,
            "dstate": row.unit.desired,
            "state": row.fleet.current_state(row.unit),
            "target": row.unit.target,
            "global": row.unit.needs.is_global,
            "desc": row.unit.file.description,
        }

    return print_list(context, flags, _UNIT_FILE_COLUMNS, read, described)


def machines(context: Context, flags: Flags, _arguments: Sequence[str]) -> int:

    def read() -> list[Machine]:
        try:
            found = context.driver.fleet("machines").machines
        except NoFleetd as error:
            raise Failure(f"Error retrieving list of machines: {error}\n", BAD_ARGUMENTS) from None
        except DriverError as error:
            raise Failure(
                f"Error retrieving list of active machines from fleet API ({error})\n"
                "Possible issues:\n"
                "  etcd is unhealthy and/or lost quorum\n"
                "  connection cannot be established to any etcd servers\n",
                BAD_ARGUMENTS,
            ) from None
        return [machine for _, machine in sorted(found.items())]

    def described(machine: Machine) -> Mapping[str, object]:
        metadata = dict(sorted(machine.metadata.items()))
        return {"machine": machine.id, "ip": machine.public_ip, "metadata": metadata}

    return print_list(context, flags, _MACHINE_COLUMNS, read, described)

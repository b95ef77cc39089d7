"""`why`, `drain` and `rebalance`: explain and change the placement of units.

Reasons and moves are the engine's: the same code runs here, on the same state.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kvraft.layers.fleet import constraints, scheduler
from kvraft.layers.fleet.ctl import ssh
from kvraft.layers.fleet.ctl.columns import machine_label
from kvraft.layers.fleet.ctl.commands.jobs import wait_until_steady
from kvraft.layers.fleet.ctl.polling import (
    EXIT_NOT_REACHED,
    Poller,
    ProgressLine,
    on_driver_error,
    read_fleet,
    require_unit,
    single_unit,
)
from kvraft.layers.fleet.model import SHORT_ID_LENGTH, WEIGHTED, DesiredState, Fleet, Machine, Unit
from kvraft.lib.cli.errors import BAD_ARGUMENTS, OWN_USAGE, SUCCESS, Failure

if TYPE_CHECKING:
    from kvraft.layers.fleet.ctl.context import Context
    from kvraft.lib.cli.flags import Flags


# --- why --------------------------------------------------------------------------------


def why(context: Context, _flags: Flags, arguments: Sequence[str]) -> int:
    fleet = read_fleet(context)
    unit = require_unit(fleet, single_unit(arguments))
    for line in reasons(fleet, unit):
        context.echo(line)
    if unit.needs.avoids:
        _warn_of_leader(context, fleet, "supports Avoid")
    return SUCCESS if unit.target or unit.needs.is_global else EXIT_NOT_REACHED


def reasons(fleet: Fleet, unit: Unit) -> list[str]:
    """Explain a unit's placement: a line per machine, or one line if no machine is relevant."""
    if unit.desired not in (DesiredState.LOADED, DesiredState.LAUNCHED):
        return [f"the unit is inactive; run: fleetctl start {unit.name}"]
    if not fleet.machines:
        return ["the fleet has no machines"]
    found = []
    rejections = constraints.rejection_reasons(fleet, unit)
    if unit.target and unit.target not in fleet.machines:
        found.append(f"{unit.target[:SHORT_ID_LENGTH]} has the unit, but is unreachable")
    for machine in sorted(fleet.machines):
        state = fleet.states.get((unit.name, machine))
        if machine == unit.target or (unit.needs.is_global and state):
            text = (
                f"has the unit: {state.active} {state.sub}"
                if state
                else "has the unit, but has not started it yet"
            )
        elif reason := rejections.get(machine):
            text = reason
        elif unit.target:
            text = "is eligible"
        else:
            text = "is eligible; the engine has not scheduled the unit yet"
        found.append(f"{machine[:SHORT_ID_LENGTH]} {text}")
    return found


def _warn_of_leader(context: Context, fleet: Fleet, what: str) -> None:
    """Warn if the leading engine is not kvraft's, since only that one has the feature."""
    leader = fleet.machines.get(fleet.leader)
    if leader and not leader.is_kvraft:
        context.warn(
            f"{leader.id[:SHORT_ID_LENGTH]} is the engine leader and runs fleetd; only "
            f"kvraft-fleetd {what}"
        )


# --- drain ------------------------------------------------------------------------------


def drain(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    if len(arguments) != 1:
        raise Failure("Specify one machine; see fleetctl list-machines\n", OWN_USAGE)
    fleet = read_fleet(context)
    try:
        machine = ssh.machine_by_id(fleet, arguments[0])
    except ssh.SshError as error:
        raise Failure(f"{arguments[0]}: {error}\n", BAD_ARGUMENTS) from None
    undo = flags.boolean("undo")
    with on_driver_error(f"Error changing the metadata of {machine.id[:SHORT_ID_LENGTH]}"):
        context.driver.set_metadata(machine.id, constraints.DRAIN, None if undo else "true")
    if undo:
        context.echo(f"{machine.id[:SHORT_ID_LENGTH]} accepts units again")
        return SUCCESS
    _warn_of_leader(context, fleet, "supports drain")
    return _wait_until_empty(context, machine, Poller(context, flags.seconds("timeout")))


def _wait_until_empty(context: Context, machine: Machine, poller: Poller) -> int:
    """Wait until the machine is drained; each unit that leaves restarts the timeout."""
    progress = ProgressLine(context)
    left: set[str] = set()
    for fleet in poller.poll():
        progress.show("")
        here = {unit.name for unit in fleet.units.values() if unit.target == machine.id}
        for name in sorted(left - here):
            unit = fleet.units.get(name)
            if unit and not unit.target and unit.desired is not DesiredState.INACTIVE:
                # Keep waiting: the unit has left this machine, but has no new machine yet.
                continue
            left.remove(name)
            poller.restart_timeout()
            if unit and unit.target:
                context.echo(f"{name} is on {machine_label(unit.target, fleet.machines)}")
        left |= here
        if not left:
            context.echo(
                f"{machine.id[:SHORT_ID_LENGTH]} is drained; run drain --undo to schedule units "
                "to it again"
            )
            return SUCCESS
        progress.show(f"{machine.id[:SHORT_ID_LENGTH]} still has {', '.join(sorted(left))}")
    progress.show("")
    raise Failure(_format_stuck_units(fleet, machine.id, sorted(left)), EXIT_NOT_REACHED)


def _format_stuck_units(fleet: Fleet, machine: str, left: Sequence[str]) -> str:
    """List the units left on a machine, with the reasons why other machines reject them."""
    lines = [
        f"{machine[:SHORT_ID_LENGTH]} still has units, and accepts no new units until drain --undo:"
    ]
    for name in left:
        rejections = constraints.rejection_reasons(fleet, fleet.units[name])
        others = [f"{each[:SHORT_ID_LENGTH]} {reason}" for each, reason in rejections.items()]
        lines.append(f"  {name}: {'; '.join(others) or 'no engine has moved it yet'}")
    return "\n".join(lines) + "\n"


# --- rebalance --------------------------------------------------------------------------


def rebalance(context: Context, flags: Flags, _arguments: Sequence[str]) -> int:
    """Move units from the machines with the most to those with the fewest, one by one."""
    fleet = read_fleet(context)
    leader = fleet.machines.get(fleet.leader)
    weighted = leader is not None and leader.capabilities.get(WEIGHTED, False)
    moves = scheduler.rebalance(fleet, flags.number("max"), weighted=weighted)
    if not moves:
        context.echo("nothing to move")
    for move in moves:
        where = f"{move.source[:SHORT_ID_LENGTH]} to {move.target[:SHORT_ID_LENGTH]}"
        state = fleet.states.get((move.unit, move.source))
        is_launched = fleet.units[move.unit].desired is DesiredState.LAUNCHED
        if state is None or state.active != "active" or state.sub == "exited" or not is_launched:
            context.echo(f"{move.unit} skipped: it is not running, and a move would start it")
            continue
        if failed := _failed_sibling(fleet, move):
            raise Failure(
                f"cannot move {move.unit} from {where}: {failed} has failed there; repair or stop "
                "it first\n",
                EXIT_NOT_REACHED,
            )
        context.echo(f"{move.unit} from {where}")
        if not flags.boolean("dry-run"):
            _move_unit(context, flags, move.unit)
    return SUCCESS


def _failed_sibling(fleet: Fleet, move: scheduler.Move) -> str:
    """Return a unit with the same content that has failed on the target, as after a failed move."""
    content = fleet.units[move.unit].file.hash
    for (name, machine), state in sorted(fleet.states.items()):
        unit = fleet.units.get(name)
        if unit is not None and unit.desired is DesiredState.LAUNCHED and machine == move.target:
            if state.hash == content and (state.active == "failed" or state.sub == "auto-restart"):
                return name
    return ""


def _move_unit(context: Context, flags: Flags, name: str) -> None:
    """Unload and restart a unit: any engine assigns it to the least loaded machine."""
    timeout_s = flags.seconds("wait")
    try:
        with on_driver_error(f"Error changing {name}"):
            context.driver.set_desired_state(name, DesiredState.INACTIVE)
        for fleet in Poller(context, timeout_s).poll("units", only=[name]):
            if not require_unit(fleet, name).target:
                break
    finally:  # also after Ctrl-C
        with on_driver_error(f"Error changing {name}"):
            context.driver.set_desired_state(name, DesiredState.LAUNCHED)
    wait_until_steady(context, flags, name, timeout_s)

"""`why`, `drain` and `rebalance`: explain and change the placement of units.

Reasons and moves are the engine's: the same code runs here, on the same state.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from kvraft.layers.fleet import constraints, scheduler
from kvraft.layers.fleet.ctl import ssh
from kvraft.layers.fleet.ctl.columns import machine_label
from kvraft.layers.fleet.ctl.commands.jobs import wait_until_steady
from kvraft.layers.fleet.ctl.polling import (
    EXIT_NOT_REACHED,
    Poller,
    ProgressLine,
    Warnings,
    on_driver_error,
    read_fleet,
    require_unit,
    single_unit,
)
from kvraft.layers.fleet.model import (
    SHORT_ID_LENGTH,
    WEIGHTED,
    DesiredState,
    Fleet,
    Machine,
    Unit,
    UnitState,
)
from kvraft.lib.cli.errors import BAD_ARGUMENTS, OWN_USAGE, SUCCESS, Failure
lazy from kvraft.layers.fleet.ctl.context import Context
lazy from kvraft.lib.cli.flags import Flags

_SKIPPED: Final = "{} skipped: it is not running, and a move would start it"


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
    progress, warnings = ProgressLine(context), Warnings(context)
    left: set[str] = set()
    moved: list[tuple[str, str]] = []  # unit and its new machine
    for fleet in poller.poll():
        progress.show("")
        if machine.id not in fleet.machines:
            warnings.warn(
                f"{machine.id[:SHORT_ID_LENGTH]} is no longer in the fleet; if it is only "
                "unreachable, its units may still be running"
            )
        here = _remaining_units(fleet, machine.id)
        for name in sorted(left - here):
            unit = fleet.units.get(name)
            if unit and not unit.target and unit.desired is not DesiredState.INACTIVE:
                # Keep waiting: the unit has left this machine, but has no new machine yet.
                continue
            left.remove(name)
            poller.restart_timeout()
            if unit and unit.target:
                context.echo(f"{name} is on {machine_label(unit.target, fleet.machines)}")
                moved.append((name, unit.target))
        for state in filter(None, map(fleet.states.get, moved)):
            if _has_failed(state):
                where = state.machine[:SHORT_ID_LENGTH]
                warnings.warn(f"{state.unit} has failed on {where}; the drain continues")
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


def _remaining_units(fleet: Fleet, machine: str) -> set[str]:
    """Return the non-global units that are assigned to a machine, or have not stopped there."""
    units = fleet.units.values()
    reported = {name for name, place in fleet.states if place == machine}
    reported -= {unit.name for unit in units if unit.needs.is_global}
    return reported | {unit.name for unit in units if unit.target == machine}


def _has_failed(state: UnitState) -> bool:
    return state.active == "failed" or state.sub == "auto-restart"


def _format_stuck_units(fleet: Fleet, machine: str, left: Sequence[str]) -> str:
    """List the units left on a machine, with the reasons why other machines reject them."""
    lines = [
        f"{machine[:SHORT_ID_LENGTH]} still has units, and accepts no new units until drain --undo:"
    ]
    for name in left:
        unit = fleet.units.get(name)
        if unit is None or (unit.target != machine and (name, machine) in fleet.states):
            lines.append(f"  {name}: it has not stopped yet")
            continue
        rejections = constraints.rejection_reasons(fleet, unit)
        others = [f"{each[:SHORT_ID_LENGTH]} {reason}" for each, reason in rejections.items()]
        lines.append(f"  {name}: {'; '.join(others) or 'no engine has moved it yet'}")
    return "\n".join(lines) + "\n"


# --- rebalance --------------------------------------------------------------------------


def rebalance(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    """Move units from the machines with the most to those with the fewest, one by one."""
    if arguments:
        raise Failure(
            "rebalance takes no arguments; to preview its moves, use --dry-run\n", OWN_USAGE
        )
    fleet = read_fleet(context)
    leader = fleet.machines.get(fleet.leader)
    weighted = leader is not None and leader.capabilities.get(WEIGHTED, False)
    plan = partial(scheduler.rebalance, weighted=weighted)
    idle = _idle_units(fleet)
    # These lines explain why the machines keep unequal numbers of units.
    skipped = [move.unit for move in plan(fleet, flags.number("max")) if move.unit in idle]
    for name in skipped:
        context.echo(_SKIPPED.format(name))
    moves = plan(fleet, flags.number("max"), idle=idle)
    if not moves and not skipped:
        context.echo("nothing to move")
    while moves:
        move = moves.pop(0)
        where = f"{move.source[:SHORT_ID_LENGTH]} to {move.target[:SHORT_ID_LENGTH]}"
        if not _is_running(fleet, move.unit, move.source):
            context.echo(_SKIPPED.format(move.unit))
            # The later targets depended on this move.
            moves = plan(fleet, len(moves) + 1, idle=_idle_units(fleet))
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
            fleet = read_fleet(context)
            if (place := require_unit(fleet, move.unit).target) != move.target:
                context.warn(
                    f"the engine has placed {move.unit} on {place[:SHORT_ID_LENGTH]} instead"
                )
                moves = plan(fleet, len(moves), idle=_idle_units(fleet))
    return SUCCESS


def _is_running(fleet: Fleet, name: str, machine: str) -> bool:
    unit, state = fleet.units.get(name), fleet.states.get((name, machine))
    if unit is None or state is None or unit.desired is not DesiredState.LAUNCHED:
        return False
    return state.active == "active" and state.sub != "exited"


def _idle_units(fleet: Fleet) -> set[str]:
    """Return the assigned units that are not running."""
    assigned = (unit for unit in fleet.units.values() if unit.target)
    return {unit.name for unit in assigned if not _is_running(fleet, unit.name, unit.target)}


def _failed_sibling(fleet: Fleet, move: scheduler.Move) -> str:
    """Return a unit with the same content that has failed on the target, as after a failed move."""
    content = fleet.units[move.unit].file.hash
    for (name, machine), state in sorted(fleet.states.items()):
        unit = fleet.units.get(name)
        if unit is not None and unit.desired is DesiredState.LAUNCHED and machine == move.target:
            if state.hash == content and _has_failed(state):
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

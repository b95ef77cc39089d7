"""`submit`, `load`, `start`, `stop` and similar commands, which change the desired state.

Each validates all its arguments first. It then waits only for the units that it changed.
"""

from collections.abc import Collection, Sequence
from functools import partial
from typing import Final, NamedTuple

from kvraft.layers.fleet import names
from kvraft.layers.fleet.ctl.driver import DriverError
from kvraft.layers.fleet.ctl.polling import on_driver_error, wait, warn_of_unplaceable
from kvraft.layers.fleet.ctl.submission import SubmissionRejected, new_files
from kvraft.layers.fleet.model import DesiredState, Unit
from kvraft.lib.cli.errors import BAD_ARGUMENTS, SUCCESS, Failure
lazy from kvraft.layers.fleet.ctl.context import Context
lazy from kvraft.lib.cli.flags import Flags


class _Verb(NamedTuple):
    """A command's name in messages, and the states that it waits for."""

    name: str
    participle: str
    # The command requests the first of these states, and accepts any of them as the result.
    goals: tuple[DesiredState, ...]


_SUBMIT: Final = _Verb("submit", "creating", (DesiredState.INACTIVE,))
_LOAD: Final = _Verb("load", "loading", (DesiredState.LOADED,))
_START: Final = _Verb("start", "starting", (DesiredState.LAUNCHED,))
# a unit that no machine can run is never loaded, but does not run either
_STOP: Final = _Verb("stop", "stopping", (DesiredState.LOADED, DesiredState.INACTIVE))
_UNLOAD: Final = _Verb("unload", "unloading", (DesiredState.INACTIVE,))


# --- submit, load, start ----------------------------------------------------------------


def _activate(verb: _Verb, context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    if not arguments:
        return _warn_no_units(context)
    try:
        created = _create(verb, context, flags, arguments)
    except (SubmissionRejected, names.UnitNameError, DriverError) as error:
        raise Failure(f"Error creating units: {error}\n", BAD_ARGUMENTS) from None
    if created:
        wait(context, created, _SUBMIT.goals, flags.number("block-attempts"))
    if verb is _SUBMIT:
        return SUCCESS
    units = _read_units(verb, context, arguments)
    _change_states(
        verb, context, flags, [unit for unit in units if unit.desired is not verb.goals[0]]
    )
    return SUCCESS


submit = partial(_activate, _SUBMIT)
load = partial(_activate, _LOAD)
start = partial(_activate, _START)


def _create(
    verb: _Verb, context: Context, flags: Flags, arguments: Sequence[str]
) -> Collection[str]:
    """Submit the new or replaced units; return their names."""
    files = new_files(context, arguments, verb.goals[0], replace=flags.boolean("replace"))
    for name, file in files.items():
        try:
            context.driver.create(name, file, DesiredState.INACTIVE)
        except DriverError as error:
            raise DriverError(f"failed creating unit {name}: {error}") from None
    return files


# --- stop, unload, restart, destroy, cat ------------------------------------------------


def _deactivate(
    verb: _Verb, done: str, context: Context, flags: Flags, arguments: Sequence[str]
) -> int:
    if not arguments:
        return _warn_no_units(context)
    units = _read_units(verb, context, arguments)
    if verb is _STOP:
        _check_active(verb, units)
    moved = _change_states(
        verb, context, flags, [unit for unit in units if unit.desired not in verb.goals]
    )
    context.warn(f"Successfully {done} units [{' '.join(moved)}].")
    return SUCCESS


stop = partial(_deactivate, _STOP, "stopped")
unload = partial(_deactivate, _UNLOAD, "unloaded")


def restart(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    if not arguments:
        return _warn_no_units(context)
    verb = _Verb("restart", "restarting", _START.goals)
    units = _read_units(verb, context, arguments)
    _check_active(verb, units)
    for unit in units:
        if unit.needs.is_global:
            raise Failure(f"Unable to restart global unit {unit.name}.\n", BAD_ARGUMENTS)
    attempts = flags.number("block-attempts")
    for unit in units:
        if unit.desired is DesiredState.LOADED:
            context.warn(f"Unit({unit.name}) already loaded, starting.")
        try:
            if unit.desired is not DesiredState.LOADED:
                _set_desired_state(verb, context, unit, DesiredState.LOADED)
                wait(context, [unit.name], _STOP.goals, attempts)
        finally:
            # The unit must not stay stopped, even after Ctrl-C.
            _set_desired_state(verb, context, unit, DesiredState.LAUNCHED)
        wait(context, [unit.name], _START.goals, attempts)
        if unit.desired is not DesiredState.LOADED:
            context.warn(f"Unit({unit.name}) was restarted.")
    return SUCCESS


def destroy(context: Context, _flags: Flags, arguments: Sequence[str]) -> int:
    """Remove units; unknown ones are skipped."""
    if not arguments:
        return _warn_no_units(context)
    verb = _Verb("destroy", "destroying", ())
    with on_driver_error(f"Error {verb.participle} units"):
        known = context.driver.fleet("units", names=_unit_names(arguments)).units
        for name in _unit_names(arguments):
            if name in known:
                context.driver.destroy(name)
                context.echo(f"Destroyed {name}")
    if not known:
        context.warn("Units not found in registry")
    return SUCCESS


def cat(context: Context, _flags: Flags, arguments: Sequence[str]) -> int:
    if len(arguments) != 1:
        raise Failure("One unit file must be provided\n", BAD_ARGUMENTS)
    name = names.complete(arguments[0])
    with on_driver_error(f"Error retrieving Unit {name}"):
        unit = context.driver.fleet("units", names=[name]).units.get(name)
    if unit is None:
        raise Failure(f"Unit {name} not found\n", BAD_ARGUMENTS)
    context.stdout.write(unit.file.text)
    return SUCCESS


# --- helpers ----------------------------------------------------------------------------


def _warn_no_units(context: Context) -> int:
    context.warn("No units given")
    return SUCCESS


def _unit_names(arguments: Sequence[str]) -> list[str]:
    """Return the unit names that the arguments denote, without duplicates."""
    return list(dict.fromkeys(map(names.complete, arguments)))


def _read_units(verb: _Verb, context: Context, arguments: Sequence[str]) -> list[Unit]:
    """Read the named units from the fleet. Raises Failure if one does not exist."""
    given = _unit_names(arguments)
    with on_driver_error(f"Error {verb.participle} units"):
        units = context.driver.fleet("units", names=given).units
    if missing := [name for name in given if name not in units]:
        text = "".join(f"Unit {name} does not exist.\n" for name in missing)
        raise Failure(text, BAD_ARGUMENTS)
    return [units[name] for name in given]


def _check_active(verb: _Verb, units: Sequence[Unit]) -> None:
    for unit in units:
        if unit.desired is DesiredState.INACTIVE and not unit.needs.is_global:
            text = f"Unable to {verb.name} unit {unit.name} in state {unit.desired}\n"
            raise Failure(text, BAD_ARGUMENTS)


def _change_states(verb: _Verb, context: Context, flags: Flags, units: Sequence[Unit]) -> list[str]:
    """Set the desired state of units, and wait; return the names of the non-global ones."""
    for unit in units:
        _set_desired_state(verb, context, unit, verb.goals[0])
        if unit.needs.is_global:
            context.echo(f"Triggered global unit {unit.name} {verb.name}")
        elif flags.boolean("no-block"):
            context.echo(f"Triggered unit {unit.name} {verb.name}")
    if verb in (_LOAD, _START):
        if everywhere := [unit.name for unit in units if unit.needs.is_global]:
            warn_of_unplaceable(context, everywhere)
    local = [unit.name for unit in units if not unit.needs.is_global]
    if local and not flags.boolean("no-block"):
        wait(context, local, verb.goals, flags.number("block-attempts"))
    return local


def _set_desired_state(verb: _Verb, context: Context, unit: Unit, desired: DesiredState) -> None:
    with on_driver_error(f"Error {verb.participle} units"):
        context.driver.set_desired_state(unit.name, desired)

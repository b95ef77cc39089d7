"""`submit`, `load`, `start`, `stop` and so on: commands that change the wanted state of units.

Each first finds out whether all of it can be done. It then waits only for the units whose wanted
state it has changed.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.layers.fleet import names
from kvraft.layers.fleet.ctl.driver import DriverError
from kvraft.layers.fleet.ctl.polling import wait, warn_of_unplaceable
from kvraft.layers.fleet.ctl.submission import SubmissionRejected, new_files
from kvraft.layers.fleet.model import DesiredState, Unit
from kvraft.lib.cli.errors import BAD_ARGUMENTS, SUCCESS, Failure

if TYPE_CHECKING:
    from kvraft.layers.fleet.ctl.context import Context
    from kvraft.lib.cli.flags import Flags


class _Verb(NamedTuple):
    """A command as its messages call it, and the states that it brings units to."""

    name: str
    participle: str
    goals: tuple[DesiredState, ...]  # the first is what it wants, the others do as well


_SUBMIT: Final = _Verb("submit", "creating", (DesiredState.INACTIVE,))
_LOAD: Final = _Verb("load", "loading", (DesiredState.LOADED,))
_START: Final = _Verb("start", "starting", (DesiredState.LAUNCHED,))
# one that no machine can have will never be loaded, but does not run either
_STOP: Final = _Verb("stop", "stopping", (DesiredState.LOADED, DesiredState.INACTIVE))
_UNLOAD: Final = _Verb("unload", "unloading", (DesiredState.INACTIVE,))


# --- towards running --------------------------------------------------------------------


def _activate(verb: _Verb, context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    if not arguments:
        return _nothing_given(context)
    try:
        created = _create(verb, context, flags, arguments)
    except (SubmissionRejected, names.UnitNameError, DriverError) as error:
        raise _failed(_SUBMIT, error) from None
    if created:
        wait(context, created, _SUBMIT.goals, flags.number("block-attempts"))
    if verb is _SUBMIT:
        return SUCCESS
    units = _read(verb, context, arguments)
    _move(verb, context, flags, [unit for unit in units if unit.desired is not verb.goals[0]])
    return SUCCESS


submit = partial(_activate, _SUBMIT)
load = partial(_activate, _LOAD)
start = partial(_activate, _START)


def _create(
    verb: _Verb, context: Context, flags: Flags, arguments: Sequence[str]
) -> Collection[str]:
    """Submit what the fleet does not have; returns the names of the new units."""
    files = new_files(context, arguments, verb.goals[0], replace=flags.boolean("replace"))
    for name, file in files.items():
        try:
            context.driver.create(name, file, DesiredState.INACTIVE)
        except DriverError as error:
            raise DriverError(f"failed creating unit {name}: {error}") from None
    return files


# --- and back ---------------------------------------------------------------------------


def _deactivate(
    verb: _Verb, done: str, context: Context, flags: Flags, arguments: Sequence[str]
) -> int:
    if not arguments:
        return _nothing_given(context)
    units = _read(verb, context, arguments)
    if verb is _STOP:
        _check_active(verb, units)
    moved = _move(verb, context, flags, [unit for unit in units if unit.desired not in verb.goals])
    context.warn(f"Successfully {done} units [{' '.join(moved)}].")
    return SUCCESS


stop = partial(_deactivate, _STOP, "stopped")
unload = partial(_deactivate, _UNLOAD, "unloaded")


def restart(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    if not arguments:
        return _nothing_given(context)
    verb = _Verb("restart", "restarting", _START.goals)
    units = _read(verb, context, arguments)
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
        finally:  # also after Ctrl-C: the unit must not stay stopped
            _set_desired_state(verb, context, unit, DesiredState.LAUNCHED)
        wait(context, [unit.name], _START.goals, attempts)
        if unit.desired is not DesiredState.LOADED:
            context.warn(f"Unit({unit.name}) was restarted.")
    return SUCCESS


def destroy(context: Context, _flags: Flags, arguments: Sequence[str]) -> int:
    """Forget units; unknown ones are passed over."""
    if not arguments:
        return _nothing_given(context)
    verb = _Verb("destroy", "destroying", ())
    try:
        known = context.driver.fleet("units", names=_completed(arguments)).units
        for name in _completed(arguments):
            if name in known:
                context.driver.destroy(name)
                context.echo(f"Destroyed {name}")
    except DriverError as error:
        raise _failed(verb, error) from None
    if not known:
        context.warn("Units not found in registry")
    return SUCCESS


def cat(context: Context, _flags: Flags, arguments: Sequence[str]) -> int:
    if len(arguments) != 1:
        raise Failure("One unit file must be provided\n", BAD_ARGUMENTS)
    name = names.complete(arguments[0])
    try:
        unit = context.driver.fleet("units", names=[name]).units.get(name)
    except DriverError as error:
        raise Failure(f"Error retrieving Unit {name}: {error}\n", BAD_ARGUMENTS) from None
    if unit is None:
        raise Failure(f"Unit {name} not found\n", BAD_ARGUMENTS)
    context.stdout.write(unit.file.text)
    return SUCCESS


# --- what they share --------------------------------------------------------------------


def _nothing_given(context: Context) -> int:
    context.warn("No units given")
    return SUCCESS


def _completed(arguments: Sequence[str]) -> list[str]:
    """The names that arguments mean, each once."""
    return list(dict.fromkeys(map(names.complete, arguments)))


def _read(verb: _Verb, context: Context, arguments: Sequence[str]) -> list[Unit]:
    """The units as the fleet has them. Raises Failure if one does not exist."""
    given = _completed(arguments)
    try:
        units = context.driver.fleet("units", names=given).units
    except DriverError as error:
        raise _failed(verb, error) from None
    if missing := [name for name in given if name not in units]:
        text = "".join(f"Unit {name} does not exist.\n" for name in missing)
        raise Failure(text, BAD_ARGUMENTS)
    return [units[name] for name in given]


def _check_active(verb: _Verb, units: Sequence[Unit]) -> None:
    for unit in units:
        if unit.desired is DesiredState.INACTIVE and not unit.needs.is_global:
            text = f"Unable to {verb.name} unit {unit.name} in state {unit.desired}\n"
            raise Failure(text, BAD_ARGUMENTS)


def _move(verb: _Verb, context: Context, flags: Flags, units: Sequence[Unit]) -> list[str]:
    """Bring units where the verb wants them, and wait; returns the names of the local ones."""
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
    try:
        context.driver.set_desired_state(unit.name, desired)
    except DriverError as error:
        raise _failed(verb, error) from None


def _failed(verb: _Verb, error: Exception) -> Failure:
    return Failure(f"Error {verb.participle} units: {error}\n", BAD_ARGUMENTS)

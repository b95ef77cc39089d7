"""Polls a fleet until it reaches a state, or until a timeout.

Meanwhile it prints why a unit cannot be placed, and on a terminal also the progress of units.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from kvraft.layers.fleet import names
from kvraft.layers.fleet.ctl.columns import machine_label, short_id
from kvraft.layers.fleet.ctl.driver import DriverError
from kvraft.layers.fleet.model import SHORT_ID_LENGTH, DesiredState, Fleet, Unit, UnitState
from kvraft.lib.cli.errors import BAD_ARGUMENTS, OWN_USAGE, Failure
from kvraft.lib.cli.sanitize import raw_terminal
from kvraft.lib.quoting import escape_controls
lazy from kvraft.layers.fleet.constraints import rejection_reasons
lazy from kvraft.layers.fleet.ctl.context import Context

# fleetctl exits with this status if a unit is not in the state that the command awaits or needs.
EXIT_NOT_REACHED: Final = 1
# Each attempt of --block-attempts adds this much to the timeout.
ATTEMPT_S: Final = 2.0
# The first pause between polls is short, because kvraft-fleetd usually reacts to a change at once.
FIRST_PAUSE_S: Final = 0.05
# The pause doubles up to this value, which is the polling interval of the original fleetctl.
PAUSE_S: Final = 0.25
# The delay before the first `ProgressReports` message or "cannot reach the fleet" warning, and the
# interval between later ones. The delay keeps short waits quiet.
PROGRESS_INTERVAL_S: Final = 1.5
# Polling tolerates failed reads for at most this long, which leaves time for a restart of fleetd.
UNREACHABLE_TIMEOUT_S: Final = 10.0
MAX_SHOWN_REASONS: Final = 4
_CLEAR_LINE: Final = "\r\x1b[K"


# --- single reads -----------------------------------------------------------------------


def read_fleet(context: Context, *parts: str, only: Collection[str] | None = None) -> Fleet:
    """Read the fleet once. Raises Failure."""
    try:
        return context.driver.fleet(*parts, names=only)
    except DriverError as error:
        raise _read_failure(error) from None


def _read_failure(error: DriverError) -> Failure:
    text = f"Error retrieving list of units from repository: {error}\n"
    return Failure(text, BAD_ARGUMENTS)


@contextmanager
def on_driver_error(prefix: str) -> Iterator[None]:
    """Turn a DriverError in the block into a Failure whose message starts with `prefix`."""
    try:
        yield
    except DriverError as error:
        raise Failure(f"{prefix}: {error}\n", BAD_ARGUMENTS) from None


def single_unit(arguments: Sequence[str]) -> str:
    """Return the name of a command's only unit argument. Raises Failure."""
    if len(arguments) != 1:
        raise Failure("Specify one unit\n", OWN_USAGE)
    return names.complete(arguments[0])


def require_unit(fleet: Fleet, name: str) -> Unit:
    """Return a unit that must exist. Raises Failure."""
    if (unit := fleet.units.get(name)) is None:
        raise Failure(f"Unit {name} does not exist.\n", BAD_ARGUMENTS)
    return unit


def states_of(fleet: Fleet, unit: Unit) -> list[UnitState]:
    """Return the states of a unit on its machines; a global unit may have many."""
    if unit.needs.is_global:
        return [state for (name, _), state in sorted(fleet.states.items()) if name == unit.name]
    state = fleet.states.get((unit.name, unit.target))
    return [state] if state else []


def placed_copies(fleet: Fleet, unit: Unit) -> list[Unit]:
    """Return a copy of the unit for each machine that has it, with that machine as its target."""
    return [replace(unit, target=state.machine) for state in states_of(fleet, unit)]


def is_in_state_everywhere(fleet: Fleet, unit: Unit, word: str) -> bool:
    """True if a unit has this active state or sub-state on all its machines.

    A machine with outdated content does not count, since it is about to replace it.
    """
    if word in ("inactive", "dead") and _former_machines(fleet, unit):
        return False
    words = [
        {state.active, state.sub} if state.hash == unit.file.hash else set()
        for state in states_of(fleet, unit)
    ]
    return all(word in each for each in words or [{"inactive"}])


def _former_machines(fleet: Fleet, unit: Unit) -> list[str]:
    """Return the machines that still report a unit, although it is no longer assigned to them."""
    if unit.needs.is_global:
        return []
    return [
        machine for name, machine in fleet.states if name == unit.name and machine != unit.target
    ]


# --- polling ----------------------------------------------------------------------------


class Poller:
    """Reads a fleet repeatedly until a timeout."""

    def __init__(
        self,
        context: Context,
        timeout_s: float,
        read_failure: Callable[[DriverError], Failure] = _read_failure,
    ) -> None:
        self._context = context
        self._timeout_s = timeout_s
        self._read_failure = read_failure
        self.restart_timeout()

    def restart_timeout(self) -> None:
        """Restart the timeout after progress."""
        self._deadline_s = self._context.now_s() + self._timeout_s

    def poll(self, *parts: str, only: Collection[str] | None = None) -> Iterator[Fleet]:
        """Yield the fleet periodically, for the last time at the timeout.

        A brief outage of fleetd only delays the next read.
        """
        context = self._context
        responded_s = warned_s = context.now_s()
        pause_s = FIRST_PAUSE_S
        while True:
            left_s = self._deadline_s - context.now_s()
            try:
                fleet = context.driver.fleet(*parts, names=only)
            except DriverError as error:
                now_s = context.now_s()
                if left_s <= 0 or now_s >= responded_s + UNREACHABLE_TIMEOUT_S:
                    raise self._read_failure(error) from None
                if (
                    context.stderr.isatty()
                    and now_s >= max(responded_s, warned_s) + PROGRESS_INTERVAL_S
                ):
                    warned_s = now_s
                    context.warn(f"cannot reach the fleet: {error}")
            else:
                responded_s = context.now_s()
                yield fleet
            if left_s <= 0:
                return
            context.sleep(min(pause_s, left_s))
            pause_s = min(2 * pause_s, PAUSE_S)


def wait(
    context: Context, units: Collection[str], goals: Sequence[DesiredState], attempts: int = 0
) -> None:
    """Wait until each unit has reached a goal, for at most `attempts`. Raises Failure.

    Each unit is printed when it reaches a goal. 0 attempts means no limit.
    """
    timeout_s = attempts * ATTEMPT_S if attempts > 0 else math.inf
    poller = Poller(context, timeout_s, lambda error: _wait_failure([str(error)]))
    reports = ProgressReports(context)
    pending = list(units)
    for fleet in poller.poll("units", "states", "machines", only=pending):
        pending[:] = _print_arrived(context, fleet, pending, goals)
        if not pending:
            return
        reports.report(fleet, pending)
    late = "timed out waiting for unit {} to report state " + goals[0]
    raise _wait_failure([late.format(name) for name in pending])


def _print_arrived(
    context: Context, fleet: Fleet, units: Collection[str], goals: Sequence[DesiredState]
) -> list[str]:
    """Print the units that have reached one of the goals; return the others."""
    others = []
    for name in units:
        unit = fleet.units.get(name)
        if unit is None:
            raise _wait_failure([f"unit {name} was destroyed during the wait"])
        reached = fleet.current_state(unit)
        if (unit.desired if reached is None else reached) not in goals:
            others.append(name)
            continue
        where = (
            ""
            if reached in (None, DesiredState.INACTIVE)
            else machine_label(unit.target, fleet.machines)
        )
        context.echo(f"Unit {name} {reached or ''}" + (f" on {where}" if where else ""))
        for state in states_of(fleet, unit):
            if state.load != "loaded":
                context.warn(
                    f"{name} cannot run on that machine: {state.load}; see `status {name}`"
                )
    return others


def _wait_failure(reasons: list[str]) -> Failure:
    lines = [f"Error waiting for units: {reason}\n" for reason in reasons]
    lines.append(f"Error waiting for unit states, exit status: {reasons[0]}\n")
    return Failure("".join(lines), BAD_ARGUMENTS)


def wait_for_state(context: Context, name: str, word: str, timeout_s: float) -> None:
    """Wait until a unit has this state on all its machines. Raises Failure."""
    progress = ProgressLine(context)
    for fleet in Poller(context, timeout_s).poll("units", "states", only=[name]):
        unit = require_unit(fleet, name)
        progress.show("")
        if is_in_state_everywhere(fleet, unit, word):
            return
        now = ", ".join(f"{state.active} {state.sub}" for state in states_of(fleet, unit))
        progress.show(f"{name} is {now or 'not scheduled'}")
    progress.show("")
    raise wait_failed(context, name, f"not {word} after {timeout_s:g} s")


def wait_failed(context: Context, name: str, what: str) -> Failure:
    """Return the failure of a wait: the missed state, and the unit's actual one."""
    fleet = read_fleet(context)
    unit = require_unit(fleet, name)
    everywhere = [
        f"{state.machine[:SHORT_ID_LENGTH]} {state.active}" for state in states_of(fleet, unit)
    ]
    now = ", ".join(everywhere) if unit.needs.is_global else describe(fleet, unit)
    if former := _former_machines(fleet, unit):
        now = f"it has not stopped yet on {min(former)[:SHORT_ID_LENGTH]}"
    return Failure(f"{name} is {what}: {now}\n", EXIT_NOT_REACHED)


# --- progress output --------------------------------------------------------------------


class ProgressLine:
    """A status line on a terminal; prints nothing if stderr is redirected."""

    def __init__(self, context: Context) -> None:
        self._terminal = raw_terminal(context.stderr) if context.stderr.isatty() else None

    def show(self, text: str) -> None:
        """Replace the line; "" clears it."""
        if self._terminal is not None:
            self._terminal.write(_CLEAR_LINE + escape_controls(text))
            self._terminal.flush()


class Warnings:
    """Prints each warning once, however many polls find its cause."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._printed: set[str] = set()

    def warn(self, line: str) -> None:
        if line not in self._printed:
            self._printed.add(line)
            self._context.warn(line)


def warn_of_unplaceable(context: Context, units: Collection[str]) -> None:
    """Warn of global units that no machine can have: no command waits for them."""
    try:
        fleet = context.driver.fleet()
    except DriverError:
        return
    for unit in (fleet.units[name] for name in units if name in fleet.units):
        if _format_rejections(fleet, unit):
            context.warn(f"{unit.name}: {describe(fleet, unit)}")


class ProgressReports:
    """Warns of units that cannot be placed; on a terminal, also reports the others' progress.

    A unit is reported again only when its description changes.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._next_report_s = context.now_s() + PROGRESS_INTERVAL_S
        self._reported: dict[str, str] = {}

    def report(self, fleet: Fleet, units: Collection[str]) -> None:
        """Report on these units; `fleet` needs only them, their states, and all machines."""
        now_s = self._context.now_s()
        if now_s < self._next_report_s:
            return
        self._next_report_s = now_s + PROGRESS_INTERVAL_S
        found = [fleet.units[name] for name in units if name in fleet.units]
        if unplaced := [unit for unit in found if not unit.target]:
            try:
                # Read the whole fleet, because any other unit may be what prevents the placement.
                fleet = self._context.driver.fleet()
            except DriverError:
                return  # the next poll reports a lasting error
        for unit in found if self._context.stderr.isatty() else unplaced:
            if self._reported.get(unit.name) != (text := describe(fleet, unit)):
                self._reported[unit.name] = text
                self._context.warn(f"{unit.name}: {text}")


def describe(fleet: Fleet, unit: Unit) -> str:
    """Describe the state of a unit, or the reasons why no machine has it."""
    if unit.target:
        where = machine_label(unit.target, fleet.machines)
        state = fleet.states.get((unit.name, unit.target))
        return f"on {where}, " + (f"{state.active} ({state.sub})" if state else "not loaded yet")
    if not fleet.machines:
        return "not scheduled: the fleet has no machines"
    reasons = _format_rejections(fleet, unit)
    return "not eligible for any machine:" + reasons if reasons else "waiting to be scheduled"


def _format_rejections(fleet: Fleet, unit: Unit) -> str:
    """Format the reasons why all machines reject a unit, one per line; "" if one accepts it."""
    found = rejection_reasons(fleet, unit)
    if len(found) < len(fleet.machines):
        return ""
    machines = defaultdict(list)
    for machine, reason in found.items():
        machines[reason].append(short_id(machine))
    lines = [f"{', '.join(some)}: {reason}" for reason, some in machines.items()]
    more = (
        [f"and {len(lines) - MAX_SHOWN_REASONS} more reasons"]
        if len(lines) > MAX_SHOWN_REASONS
        else []
    )
    return "".join(f"\n  {line}" for line in lines[:MAX_SHOWN_REASONS] + more)

"""Checks fleet's guarantees about units against samples of the running processes.

Used by `workloads/fleet.py`; the daemons' own reports do not count. A machine is silent while its
daemon is down or paused. It stays unsettled until it has had `grace_s` with a working store, since
only then must it have stopped the units that other machines have taken over.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

NOT_AT_ALL: Final = 0


class Program(NamedTuple):
    machine: str
    pid: int
    version: int
    """The version of the unit file."""


class FleetSample(NamedTuple):
    at_s: float
    running: Mapping[str, frozenset[Program]]
    """The running processes, by unit."""
    wanted: Mapping[str, int]
    """Versions that were ordered, or `NOT_AT_ALL`; without units whose last order is in doubt."""
    silent: frozenset[str] = frozenset()
    """Machines that had a fault since the previous sample, or are still down."""
    leaving: frozenset[str] = frozenset()
    """Machines that shut down gracefully: their units may stop, but start nowhere before that."""
    store_fails: bool = False
    """True if any member had a fault since the previous sample, or is still down."""


class UnitsReport(NamedTuple):
    problems: list[str]
    moves: int
    longest_wait_s: float
    """The longest time that a unit was not in its desired state."""


class _UnitChecker:
    """Compares each sample with the previous one, and tracks which machines are unsettled."""

    def __init__(self, first: FleetSample, grace_s: float) -> None:
        self._before = first
        self._grace_s = grace_s
        self._unsettled: dict[str, float] = {}  # machines, and until when
        # Since this time, the store has worked and no machine has been leaving. At most one
        # machine, always the same, has been unresponsive.
        self._calm_since_s = first.at_s
        self._ordered_s: dict[str, float] = {}
        self._wrong_since_s: dict[str, float] = {}
        self._reported: set[tuple[str, str]] = set()
        self.report = UnitsReport([], 0, 0.0)

    def take(self, sample: FleetSample) -> None:
        self._excuse(sample)
        for unit in sorted({*sample.running, *self._before.running, *sample.wanted}):
            programs = sample.running.get(unit, frozenset())
            if sample.wanted.get(unit) != self._before.wanted.get(unit):
                self._ordered_s[unit] = sample.at_s
            self._check_places(sample, unit, programs)
            self._check_changes(sample, unit, programs)
            self._check_wanted(sample, unit, programs)
        self._before = sample

    def _excuse(self, sample: FleetSample) -> None:
        """Find out which machines are unsettled, and since when a single fault is in force."""
        for machine, until_s in self._unsettled.items():
            if sample.store_fails and self._before.at_s <= until_s:
                self._unsettled[machine] = sample.at_s + self._grace_s
        for machine in sample.silent:
            self._unsettled[machine] = sample.at_s + self._grace_s
        changes = sample.silent != self._before.silent
        if sample.store_fails or sample.leaving or len(sample.silent) > 1 or changes:
            self._calm_since_s = sample.at_s

    def _check_places(self, sample: FleetSample, unit: str, programs: frozenset[Program]) -> None:
        machines = sorted({program.machine for program in programs})
        if len(machines) > 1 and not any(self._is_unsettled(sample, one) for one in machines):
            self._report(sample, unit, f"runs on {machines}, none of which was unresponsive")
        if len(programs) > len(machines):
            self._report(sample, unit, f"started twice on one machine: {sorted(programs)}")

    def _check_changes(self, sample: FleetSample, unit: str, programs: frozenset[Program]) -> None:
        before = self._before.running.get(unit, frozenset())
        if programs == before:
            return
        self.report = self.report._replace(moves=self.report.moves + bool(programs - before))
        ordered = sample.at_s - self._ordered_s.get(unit, -self._grace_s) < self._grace_s
        if ordered or unit not in sample.wanted or sample.leaving or self._before.leaving:
            return
        if not before and {program.version for program in programs} == {sample.wanted[unit]}:
            # This start was requested, and `_check_wanted` checks its deadline.
            return
        if not any(self._is_unsettled(sample, machine) for machine in self._unsettled):
            now, then = sorted(programs), sorted(before)
            self._report(
                sample, unit, f"was {then} and is {now}, though no machine was unresponsive"
            )

    def _check_wanted(self, sample: FleetSample, unit: str, programs: frozenset[Program]) -> None:
        """A silent machine may run anything; a unit that it runs rightly counts."""
        wanted = sample.wanted.get(unit)
        settled_versions = {
            one.version for one in programs if not self._is_unsettled(sample, one.machine)
        }
        serves = not wanted or any(program.version == wanted for program in programs)
        if wanted is None or (serves and settled_versions <= {wanted}):
            self._wrong_since_s.pop(unit, None)
            return
        since_s = self._wrong_since_s.setdefault(unit, sample.at_s)
        longest_s = max(self.report.longest_wait_s, sample.at_s - since_s)
        self.report = self.report._replace(longest_wait_s=longest_s)
        since_s = max(since_s, self._calm_since_s, self._ordered_s.get(unit, since_s))
        if sample.at_s - since_s > self._grace_s:
            found = sorted(programs) or "nothing"
            self._report(
                sample,
                unit,
                f"after {self._grace_s:.0f} s: found {found}, expected {wanted}",
            )

    def _is_unsettled(self, sample: FleetSample, machine: str) -> bool:
        return sample.at_s <= self._unsettled.get(machine, -1.0)

    def _report(self, sample: FleetSample, unit: str, text: str) -> None:
        """Report it once for each unit and promise: later cases have the same reason."""
        kind = text.split()[0]
        if (unit, kind) not in self._reported:
            self._reported.add((unit, kind))
            self.report.problems.append(f"at {sample.at_s:.1f} s {unit} {text}")


def check_units(samples: Sequence[FleetSample], grace_s: float) -> UnitsReport:
    """Check that every unit ran where and when it had to. The first sample is the baseline."""
    if not samples:
        return UnitsReport([], 0, 0.0)
    checker = _UnitChecker(samples[0], grace_s)
    for sample in samples[1:]:
        checker.take(sample)
    return checker.report

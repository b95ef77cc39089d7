"""`python -m jepsen_like shrink`: minimize a failing run, so that it still fails in the same way.

Delta debugging: remove actions (a fault together with its healing), then reset settings to their
defaults, and repeat until nothing changes. A candidate is kept only if it has the same kind of
failure: the same text apart from numbers and names. Apart from the time limit this is
deterministic: candidates come in a fixed order, and a run is a function of its scenario.
"""

import argparse
import re
import shlex
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from jepsen_like.base import MILLISECOND_NS
from jepsen_like.options import (
    USAGE_ERROR,
    error_text,
    gc_disabled,
    natural,
    output,
    positive,
    set_help,
)
from jepsen_like.sim import scenario
from jepsen_like.sim.command import add_run_flags
from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.nemesis import Action, pairs
from jepsen_like.sim.run import Run, prepared_run
from jepsen_like.sim.scenario import DEFAULTS, Scenario

# Each round shrinks the actions and then the config. Two or three rounds are usual.
MAX_ROUNDS: Final = 5
# These settings are not replaced by their defaults: they have steps of their own, or none.
SPARED: Final = ("members", "clients", "safety_ms", "check_core")
# Details of actions that hold the number of a member, several of them, and two that are connected.
NUMBERED: Final = ("member", "sender", "ask")
LISTED: Final = ("side", "others", "members")
LINK: Final = "link"


class NoFailure(Exception):
    """There is nothing to shrink: the run passes, or its repetition does."""


class Limits(NamedTuple):
    runs: int = 600
    seconds: float = 600.0


LIMITS: Final = Limits()


class Progress(NamedTuple):
    runs: int
    actions: int
    what: str


def kind_of(failure: str) -> str:
    """A failure text without its variable parts: numbers, values and names."""
    if not failure:
        return ""
    lines = failure.strip().splitlines()
    text = lines[-1] if lines[0].startswith("Traceback") else lines[0]
    text = re.sub(r"b?'[^']*'|b?\"[^\"]*\"", "*", text)
    text = _without_nested(text)
    text = re.sub(r"\b(0x)?[0-9a-f]*\d[0-9a-f]*\b(\.\d+)?", "#", text)
    return ": ".join(text.split(": ")[:2])


def _without_nested(text: str) -> str:
    """Replace everything in brackets, from the inside out."""
    while True:
        shorter = re.sub(r"\w*\([^()\[\]{}]*\)|\[[^()\[\]{}]*\]|\{[^()\[\]{}]*\}", "*", text)
        if shorter == text:
            return text
        text = shorter


def of_seed(run: Run) -> Scenario:
    """Execute a run and return its scenario. Raises NoFailure."""
    result = run.execute()
    if not result.failure:
        raise NoFailure(f"seed {result.seed} passes")
    kind = kind_of(result.failure)
    return Scenario(result.seed, result.config, tuple(run.actions), kind)


def shrink(
    scenario: Scenario,
    limits: Limits = LIMITS,
    on_progress: Callable[[Progress], None] | None = None,
) -> Scenario:
    """The shortest scenario found. Raises NoFailure if `scenario` does not fail as recorded."""
    search = _Search(scenario, limits, on_progress or (lambda progress: None))
    if not search.fails(scenario):
        raise NoFailure(
            "cannot shrink the run: replaying its actions does not reproduce the failure"
        )
    for _ in range(MAX_ROUNDS):
        before = search.best
        search.simplify_config()
        search.leave_out_actions()
        search.round_times()
        if search.best == before:
            break
    return search.best


class _Search:
    """The shortest so far, and the steps that shorten it."""

    def __init__(
        self, scenario: Scenario, limits: Limits, on_progress: Callable[[Progress], None]
    ) -> None:
        self.best = scenario
        self._limits = limits
        self._on_progress = on_progress
        self._until = time.monotonic() + limits.seconds
        self._runs = 0
        self._what = "repeating"
        self._known: dict[str, bool] = {}

    def fails(self, candidate: Scenario) -> bool:
        """Whether the candidate fails in the same way; always False once a limit is reached."""
        key = repr(candidate)
        if key in self._known:
            return self._known[key]
        if self._runs >= self._limits.runs or time.monotonic() > self._until:
            return False
        self._runs += 1
        self._on_progress(Progress(self._runs, len(self.best.actions), self._what))
        result = Run(candidate.seed, candidate.config, candidate.actions).execute()
        found = self._known[key] = kind_of(result.failure) == candidate.fails
        return found

    def _keep_if_fails(self, candidate: Scenario) -> bool:
        if candidate == self.best or not self.fails(candidate):
            return False
        self.best = candidate
        return True

    # --- actions ------------------------------------------------------------------------

    def leave_out_actions(self) -> None:
        """Halves first, then smaller parts, down to single actions (ddmin)."""
        self._what = "removing actions"
        units = pairs(self.best.actions)
        parts = 2
        while units:
            size = -(-len(units) // parts)
            for start in range(0, len(units), size):
                kept = units[:start] + units[start + size :]
                if self._keep_if_fails(self._with_units(kept)):
                    units = pairs(self.best.actions)
                    parts = max(2, parts - 1)
                    break
            else:
                if size == 1:
                    return
                parts = min(len(units), parts * 2)

    def _with_units(self, units: Sequence[tuple[int, int | None]]) -> Scenario:
        places = {place for unit in units for place in unit if place is not None}
        actions = self.best.actions
        return self.best._replace(actions=tuple(actions[place] for place in sorted(places)))

    def round_times(self) -> None:
        """To whole ms, each action by itself, since no other moment is as easy to read."""
        self._what = "rounding times"
        for place, action in enumerate(self.best.actions):
            for unit_ns in (100 * MILLISECOND_NS, MILLISECOND_NS):
                at_ns = round(action.at_ns / unit_ns) * unit_ns
                actions = list(self.best.actions)
                actions[place] = action._replace(at_ns=at_ns)
                ordered = all(
                    one.at_ns <= other.at_ns
                    for one, other in zip(actions, actions[1:], strict=False)
                )
                if action.at_ns == at_ns or (
                    ordered and self._keep_if_fails(self.best._replace(actions=tuple(actions)))
                ):
                    break

    # --- config -------------------------------------------------------------------------

    def simplify_config(self) -> None:
        """Shorter, then with fewer clients and members, then with usual settings."""
        self._what = "shortening"
        self._first_that_fails(_shorter(self.best))
        self._first_that_fails(_earlier(self.best))
        self._what = "fewer clients"
        self._first_that_fails(_with_fewer_clients(self.best))
        self._what = "fewer members"
        self._first_that_fails(_with_fewer_members(self.best))
        self._what = "simpler shape"
        for name in SimConfig._fields:
            if name not in SPARED:
                config = self.best.config._replace(**{name: getattr(DEFAULTS, name)})
                self._keep_if_fails(self.best._replace(config=config))

    def _first_that_fails(self, candidates: Iterator[Scenario]) -> None:
        for candidate in candidates:
            if self._keep_if_fails(candidate):
                return


def _shorter(scenario: Scenario) -> Iterator[Scenario]:
    """Ending soon after the last action, or at a part of the present length."""
    config = scenario.config
    last_ms = max((action.at_ns for action in scenario.actions), default=0) // MILLISECOND_NS
    lengths = [last_ms + more for more in (1, 100, 500, 2000)]
    lengths += [config.safety_ms * part // 8 for part in (1, 2, 4, 6)]
    for length_ms in sorted(lengths):
        if length_ms < config.safety_ms:
            actions = tuple(
                action for action in scenario.actions if action.at_ns <= length_ms * MILLISECOND_NS
            )
            yield scenario._replace(config=config._replace(safety_ms=length_ms), actions=actions)


def _earlier(scenario: Scenario) -> Iterator[Scenario]:
    """Candidates with all actions moved earlier, by as much as possible."""
    first_ns = min((action.at_ns for action in scenario.actions), default=0)
    for start_ms in (200, 500, 1000, 2000, 4000):
        by_ns = first_ns - start_ms * MILLISECOND_NS
        if by_ns > 0:
            actions = tuple(
                action._replace(at_ns=action.at_ns - by_ns) for action in scenario.actions
            )
            safety_ms = scenario.config.safety_ms - by_ns // MILLISECOND_NS
            config = scenario.config._replace(safety_ms=safety_ms)
            yield scenario._replace(config=config, actions=actions)


def _with_fewer_clients(scenario: Scenario) -> Iterator[Scenario]:
    for clients in range(1, scenario.config.clients):
        yield scenario._replace(config=scenario.config._replace(clients=clients))


def _with_fewer_members(scenario: Scenario) -> Iterator[Scenario]:
    for members in (1, 2, 3, 4):
        if members < scenario.config.members:
            gone = set(range(members + 1, scenario.config.members + 1))
            actions = tuple(
                kept for action in scenario.actions if (kept := _without(action, gone)) is not None
            )
            config = scenario.config._replace(members=members)
            yield scenario._replace(config=config, actions=actions)


def _without(action: Action, gone: set[int]) -> Action | None:
    """The action on the members that are left; None if it was only about others."""
    details = dict(action.details)
    if any(details.get(name) in gone for name in NUMBERED):
        return None
    if not gone.isdisjoint(details.get(LINK, ())):
        return None
    for name in LISTED:
        if isinstance(details.get(name), list):
            details[name] = [number for number in details[name] if number not in gone]
            if not details[name]:
                return None
    return action._replace(details=details)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(
        parser,
        "Minimize a failing run, so that it still fails in the same way.",
        {
            "shrink --seed 17 -o short.json": "",
            "replay short.json --html short.html": "view the minimized run",
        },
    )
    parser.add_argument("scenario", nargs="?", type=Path, help="scenario file to shrink further")
    parser.add_argument(
        "--seed", type=int, help="shrink this failing seed instead of a scenario file"
    )
    add_run_flags(parser)
    parser.add_argument("-o", "--output", type=output, required=True, metavar="FILE",
        help="write the minimized scenario to this file")  # fmt: skip
    parser.add_argument(
        "--max-runs",
        type=natural,
        default=LIMITS.runs,
        help="maximum number of runs (default: %(default)s)",
    )
    parser.add_argument(
        "--max-seconds",
        type=positive,
        default=LIMITS.seconds,
        help="time limit in seconds (default: %(default)s)",
    )


def run(options: argparse.Namespace) -> int:
    if (options.seed is None) == (options.scenario is None):
        print("specify either --seed N or a scenario file", file=sys.stderr)
        return USAGE_ERROR
    try:
        with gc_disabled():
            if options.scenario is not None:
                found = scenario.load(options.scenario)
            else:
                found = of_seed(prepared_run(options.seed, options.safety_ms, options.v3))
            limits = Limits(options.max_runs, options.max_seconds)
            short = shrink(found, limits, _show if sys.stderr.isatty() else None)
    except (OSError, scenario.Malformed) as error:
        print(error_text(error), file=sys.stderr)
        return USAGE_ERROR
    except NoFailure as error:
        print(error, file=sys.stderr)
        return USAGE_ERROR
    finally:
        if sys.stderr.isatty():
            print(file=sys.stderr)
    scenario.save(short, options.output)
    print(f"{len(found.actions)} actions became {len(short.actions)}: {short.fails}")
    print(f"written to {options.output}; replay it with")
    page = shlex.quote(str(options.output.with_suffix(".html")))
    print(f"    {scenario.replay_command(options.output)} --html {page}")
    return 0


def _show(progress: Progress) -> None:
    words = f"run {progress.runs}: {progress.actions} actions, {progress.what}"
    print(f"\r{words:<70}", end="", file=sys.stderr, flush=True)

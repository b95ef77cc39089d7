"""`python -m jepsen_like replay`: repeat one run, as text or as a page with a time slider.

The run is a seed, or a scenario file that `shrink` has written. `--member`, `--kind` and the times
filter the text, and imply `--text`; the page always holds the whole run.
"""

import argparse
import sys
from pathlib import Path
from typing import Final

from jepsen_like.base import MILLISECOND_NS
from jepsen_like.options import USAGE_ERROR, error_text, not_negative, output, set_help
from jepsen_like.sim import page, scenario
from jepsen_like.sim.command import add_run_flags, run_flags
from jepsen_like.sim.run import Run, prepared_run
from jepsen_like.sim.timeline import KINDS, LineFilter, Timeline, lines, record, render

FOREVER_MS: Final = 1e9


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(
        parser,
        "Run one seed or scenario of the simulator again, and show its events.",
        {
            "replay --seed 17 --html run.html": "write an HTML page with a time slider",
            "replay --seed 17 --text": "print all events, one per line",
            "replay --seed 17 --member m2 --kind frame --until-ms 500": "print the frames of m2",
        },
    )
    parser.add_argument("scenario", nargs="?", type=Path, help="scenario file to replay")
    parser.add_argument("--seed", type=int, help="replay this seed instead of a scenario file")
    add_run_flags(parser)
    parser.add_argument(
        "--html", type=output, metavar="FILE", help="write an HTML page with a time slider"
    )
    parser.add_argument("--text", action="store_true", help="print all events in order")
    parser.add_argument(
        "--from-ms",
        type=not_negative,
        default=0.0,
        help="with --text: start at this virtual time (default: 0)",
    )
    parser.add_argument(
        "--until-ms",
        type=not_negative,
        default=FOREVER_MS,
        help="with --text: stop at this virtual time (default: end of the run)",
    )
    parser.add_argument(
        "--member",
        action="append",
        default=[],
        metavar="NAME",
        help="with --text: show only this member; repeatable",
    )
    parser.add_argument(
        "--kind",
        action="append",
        default=[],
        choices=KINDS,
        help="with --text: show only this kind of event; repeatable",
    )


def run(options: argparse.Namespace) -> int:
    if (options.seed is None) == (options.scenario is None):
        print("specify either --seed N or a scenario file", file=sys.stderr)
        return USAGE_ERROR
    try:
        prepared, command = _prepare(options)
    except (OSError, scenario.Malformed) as error:
        print(error_text(error), file=sys.stderr)
        return USAGE_ERROR
    timeline = record(prepared)
    if options.html is not None:
        options.html.write_text(page.render(timeline, command), "utf-8")
    narrowed = options.member or options.kind or options.from_ms or options.until_ms < FOREVER_MS
    if options.text or narrowed:
        try:
            wanted = _wanted(options, timeline)
        except KeyError as error:
            there = ", ".join(sorted(timeline.names.values()))
            print(f"unknown member {error}; choose one of: {there}", file=sys.stderr)
            return USAGE_ERROR
        for line in lines(timeline, wanted):
            print(render(line))
    print(f"seed {timeline.seed}: {timeline.failure or 'passed'}")
    return 1 if timeline.failure else 0


def _prepare(options: argparse.Namespace) -> tuple[Run, str]:
    if options.scenario is not None:
        return scenario.load(options.scenario).prepare(), scenario.replay_command(options.scenario)
    command = f"python -m jepsen_like replay {run_flags(options.seed, options)}"
    return prepared_run(options.seed, options.safety_ms, options.v3), command


def _wanted(options: argparse.Namespace, timeline: Timeline) -> LineFilter:
    numbers = {name: number for number, name in timeline.names.items()}
    return LineFilter(
        frozenset(numbers[name] for name in options.member), frozenset(options.kind),
        int(options.from_ms * MILLISECOND_NS), int(options.until_ms * MILLISECOND_NS),
    )  # fmt: skip

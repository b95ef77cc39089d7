"""`python -m jepsen_like run`: the command line of a campaign."""

import argparse
import math
import re
import shlex
import sys
from datetime import datetime
from pathlib import Path
from typing import Final

from jepsen_like.campaign import plan, runner
from jepsen_like.cluster import builds
from jepsen_like.faults import daemons
from jepsen_like.mutants.registry import MUTANTS
from jepsen_like.options import (
    INCOMPLETE,
    PROGRAM,
    USAGE_ERROR,
    add_seed,
    error_text,
    positive,
    set_help,
)
from jepsen_like.workloads.load import WORKLOADS
from jepsen_like.workloads.workload import LAYERS
from kvraft import __version__

DEFAULT_MINUTES: Final = 30.0
OF_CLIENTS: Final = [name for name in WORKLOADS if name not in LAYERS]

DESCRIPTION: Final = """\
Inject faults into real members under load, then check every response.

A stage tests one fault on a new cluster. Clients write, read and watch while the fault is
injected about every five seconds. After all faults are healed, writes must succeed again,
all members must converge, and one order of changes must explain every response and event."""

EXAMPLES: Final = {
    "run": "run the whole matrix in half an hour",
    "run --minutes 15 --part 1/2": "run one half of the matrix",
    "run --fault 'kill the leader' 'pause one' --seconds 20": "test two faults",
    "run --workload fleet confd flannel locks --minutes 10": "test the layers and locks",
    "faults": "list the names of all faults",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(parser, DESCRIPTION, EXAMPLES)
    add = parser.add_argument
    add(
        "--minutes",
        type=positive,
        default=DEFAULT_MINUTES,
        help="total duration of all stages in minutes (default: 30)",
    )
    fixed = parser.add_mutually_exclusive_group()
    fixed.add_argument(
        "--seconds",
        type=positive,
        help="duration of the load in each stage in seconds; overrides --minutes",
    )
    fixed.add_argument(
        "--seconds-per-fault",
        type=positive,
        metavar="SECONDS",
        help="like --seconds, but longer for a stage that combines more faults",
    )
    add("--time-limit", type=positive, default=math.inf, metavar="MINUTES",
        help="start no stage after this many minutes (default: run all stages)")  # fmt: skip
    add("--fault", action="append", nargs="+", default=[], metavar="NAME",
        help="inject only these faults (default: all)")  # fmt: skip
    add("--workload", action="append", nargs="+", default=[], metavar="NAME",
        help=f"run these client workloads ({', '.join(OF_CLIENTS)}) or daemons "
        f"({', '.join(LAYERS)}); with daemons, --fault defaults to row 30 "
        "of the fault matrix")  # fmt: skip
    add("--mix", action=argparse.BooleanOptionalAction,
        help="combine variants of one fault in a stage "
        "(default: on, unless --fault is given)")  # fmt: skip
    add("--members", action="append", type=int, nargs="+", default=[], metavar="N",
        choices=plan.SIZES, help="test only these cluster sizes (default: 1 3 5)")  # fmt: skip
    add("--part", type=_part, default=plan.WHOLE, metavar="K/N",
        help="run only the K-th of N fixed shares of the stages")  # fmt: skip
    add("--strict", action="store_true",
        help=f"exit with status {INCOMPLETE} instead of 0 if anything was skipped")  # fmt: skip
    add("--build", choices=builds.CHOICES,
        help=f"build of the members (default: compiled, if {builds.COMPILED_TREE} is current); "
        "mutants and failpoints around functions always use the plain build")  # fmt: skip
    add_seed(parser)
    add(
        "--out",
        type=Path,
        metavar="DIR",
        help="directory for the results (default: build/jepsen-TIME-SEED)",
    )
    add("--mutant", default="", metavar="NAME", help="inject this known bug into all members")
    add("--keep", action="store_true", help="keep the data, logs and history of passed stages too")


def _part(text: str) -> plan.Part:
    match = re.fullmatch(r"([0-9]+)/([0-9]+)", text)
    if match is None or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"{text!r} is not K/N with K from 1 to N, such as 1/2")
    return plan.Part(int(match[1]), int(match[2]))


def run(options: argparse.Namespace) -> int:
    try:
        listing = "faults"
        faults = plan.chosen(name for names in options.fault for name in names)
        if options.mutant:
            listing = "mutants --list"
            plan.known("mutant", options.mutant, [mutant.name for mutant in MUTANTS])
        listing = "run --help"
        workloads = tuple(name for names in options.workload for name in names)
        for name in workloads:
            plan.known("workload", name, WORKLOADS)
    except plan.UnknownNameError as error:
        print(f"{error}; `{PROGRAM} {listing}` lists them all", file=sys.stderr)
        return USAGE_ERROR
    if set(workloads) & set(LAYERS) and not options.fault:
        faults = list(daemons.FAULTS)
    sizes = [size for sizes in options.members for size in sizes] or list(plan.SIZES)
    seconds = options.minutes * 60
    mix = not options.fault if options.mix is None else options.mix
    shared_s = 0.0 if options.seconds or options.seconds_per_fault else seconds
    stages = plan.stages(faults, sizes, options.seed, shared_s, mix=mix, part=options.part)
    if not stages:
        where = " in this part" if options.part != plan.WHOLE else ""
        print(f"none of these faults applies to a cluster of that size{where}", file=sys.stderr)
        return USAGE_ERROR
    build = builds.choose(options.build)
    if build is None:
        return USAGE_ERROR
    out = options.out or Path("build") / f"jepsen-{datetime.now():%Y%m%d-%H%M%S}-{options.seed}"
    try:
        out.mkdir(parents=True, exist_ok=True)
        (out / runner.STAGES).mkdir(exist_ok=True)  # it may exist and belong to another user
    except OSError as error:
        print(
            f"cannot write the results: {error_text(error)}; choose another directory with --out "
            "DIR",
            file=sys.stderr,
        )
        return USAGE_ERROR
    print(
        f"kvraft {__version__}, {build} build, seed {options.seed}, {len(stages)} stages, "
        f"results in {out}",
        flush=True,
    )
    how = runner.CampaignSettings(
        out, options.seed, seconds, options.seconds, options.mutant, workloads, options.keep,
        shlex.join(["python", "-m", "jepsen_like", *sys.argv[1:]]),
        60 * options.time_limit, build, options.seconds_per_fault,
    )  # fmt: skip
    campaign = runner.run_campaign(stages, how)
    return runner.status(campaign, len(stages), strict=options.strict)

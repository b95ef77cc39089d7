"""`python -m jepsen_like run`: the command line of a campaign."""

from __future__ import annotations

import argparse
import shlex
import sys
from datetime import datetime
from pathlib import Path
from typing import Final

from jepsen_like.campaign import plan, runner
from jepsen_like.faults import daemons
from jepsen_like.mutants.registry import MUTANTS
from jepsen_like.options import PROGRAM, USAGE_ERROR, add_seed, error_text, positive, set_help
from jepsen_like.workloads.load import WORKLOADS
from jepsen_like.workloads.workload import LAYERS
from kvraft import __version__

DEFAULT_MINUTES: Final = 30.0
OF_CLIENTS: Final = [name for name in WORKLOADS if name not in LAYERS]

DESCRIPTION: Final = """\
Strike real members with faults while clients work, and judge every answer afterwards.

A stage is one fault on one fresh cluster: clients of all workloads write, read and watch, the
fault strikes about every five seconds, everything heals, writes must succeed again, all members
must show the same, and one order of changes must explain every answer and every event."""

EXAMPLES: Final = {
    "run": "the whole matrix in half an hour",
    "run --minutes 5 --members 3": "as much of it as fits",
    "run --fault 'kill the leader' 'pause one' --seconds 20": "two faults",
    "run --workload fleet confd flannel locks --minutes 10": "the layers on the store",
    "faults": "the names of all faults",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(parser, DESCRIPTION, EXAMPLES)
    add = parser.add_argument
    add("--minutes", type=positive, default=DEFAULT_MINUTES, help="for all stages (30)")
    add("--seconds", type=positive, help="of load for each stage, instead of --minutes")
    add("--fault", action="append", nargs="+", default=[], metavar="NAME",
        help="only these")  # fmt: skip
    add("--workload", action="append", nargs="+", default=[], metavar="NAME",
        help=f"what clients do ({', '.join(OF_CLIENTS)}), and daemons ({', '.join(LAYERS)}); with "
        "daemons the faults are those of row 30, unless some are named")  # fmt: skip
    add("--mix", action=argparse.BooleanOptionalAction,
        help="let kinds of one fault share a stage (without --fault they do)")  # fmt: skip
    add("--members", action="append", type=int, nargs="+", default=[], metavar="N",
        choices=plan.SIZES, help="only clusters of this size: 1, 3, 5")  # fmt: skip
    add_seed(parser)
    add("--out", type=Path, metavar="DIR", help="where the result goes (build/jepsen-TIME-SEED)")
    add("--mutant", default="", metavar="NAME", help="plant this known bug in all members")
    add("--keep", action="store_true", help="keep data, logs and history of every stage")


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
    stages = plan.stages(faults, sizes, options.seed, 0.0 if options.seconds else seconds, mix=mix)
    if not stages:
        print("none of these faults makes sense in a cluster of that size", file=sys.stderr)
        return USAGE_ERROR
    out = options.out or Path("build") / f"jepsen-{datetime.now():%Y%m%d-%H%M%S}-{options.seed}"
    try:
        out.mkdir(parents=True, exist_ok=True)
        (out / runner.STAGES).mkdir(exist_ok=True)  # it may exist and belong to another user
    except OSError as error:
        print(f"the result cannot go there: {error_text(error)}; say --out DIR", file=sys.stderr)
        return USAGE_ERROR
    print(
        f"kvraft {__version__}, seed {options.seed}, {len(stages)} stages, into {out}", flush=True
    )
    how = runner.CampaignSettings(
        out, options.seed, seconds, options.seconds, options.mutant, workloads, options.keep,
        shlex.join(["python", "-m", "jepsen_like", *sys.argv[1:]]),
    )  # fmt: skip
    campaign = runner.run_campaign(stages, how)
    return runner.status(campaign, len(stages))

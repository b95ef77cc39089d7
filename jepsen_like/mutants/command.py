"""`python -m jepsen_like mutants`: inject each mutant, and check that its runs catch it."""

import argparse
import inspect
import multiprocessing
import sys
import time
from collections.abc import Iterator, Sequence

from jepsen_like.mutants import runner
from jepsen_like.mutants.mutant import Mutant, ProcessRun
from jepsen_like.mutants.registry import MUTANTS, by_name
from jepsen_like.options import USAGE_ERROR, init_worker, natural, set_help
from kvraft.core.raft import core
from kvraft.core.raft.core import RaftCore

TEXT_WIDTH = 110  # of a verdict's text in the table


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(
        parser,
        "Inject each known bug (a mutant) into the production code, and check that its test "
        "catches it.\nA surviving mutant is a gap in the tests, and makes the exit status 1.",
        {
            "mutants": "test all mutants, on all cores",
            "mutants --only 'two votes'": "one",
            "mutants --procs": "test some mutants in real members (two minutes)",
        },
    )
    parser.add_argument(
        "--list",
        action="store_true",
        help="list the mutants, with their origins and the tests that must catch them",
    )
    parser.add_argument(
        "--only",
        action="append",
        default=[],
        metavar="NAME",
        help="test only this mutant; repeatable",
    )
    parser.add_argument(
        "--procs",
        action="store_true",
        help="inject the mutants into real members, and catch them with campaign stages",
    )
    parser.add_argument(
        "--jobs", type=natural, default=multiprocessing.cpu_count(), metavar="N",
        help="number of worker processes; --procs runs one stage at a time (default: one per core)",
    )  # fmt: skip


def run(options: argparse.Namespace, try_stage: runner.StageRunner | None = None) -> int:
    """`--procs` needs `try_stage`, which `campaign.mutants` passes in."""
    try:
        chosen = [by_name(name) for name in options.only] or list(MUTANTS)
    except KeyError as missing:
        print(f"unknown mutant: {missing}; --list shows all names", file=sys.stderr)
        return USAGE_ERROR
    if options.list:
        for mutant in chosen:
            _print_entry(mutant)
        return 0
    if not inspect.isfunction(RaftCore.step):
        print(
            f"cannot inject bugs: {core.__file__} is compiled; run this command on the plain build",
            file=sys.stderr,
        )
        return USAGE_ERROR
    began = time.monotonic()
    survived = []
    if options.procs:
        chosen = [
            one for one in chosen if any(isinstance(run, ProcessRun) for run in one.caught_by)
        ]
    for done, (mutant, results) in enumerate(_results(chosen, options, try_stage), 1):
        _progress("")
        _print_results(mutant, results)
        if not all(result.caught for result in results):
            survived.append(mutant.name)
        _progress(f"{done} of {len(chosen)}")
    _progress("")
    seconds = time.monotonic() - began
    print(f"{len(chosen)} mutants, {len(chosen) - len(survived)} caught, in {seconds:.0f} s")
    if survived:
        print("SURVIVED: " + ", ".join(survived))
    return 1 if survived else 0


def _results(
    chosen: Sequence[Mutant], options: argparse.Namespace, try_stage: runner.StageRunner | None
) -> Iterator[tuple[Mutant, list[runner.MutantVerdict]]]:
    if options.procs:
        yield from ((mutant, runner.run_mutant(mutant, try_stage)) for mutant in chosen)
        return
    jobs = min(options.jobs, len(chosen))
    if jobs <= 1:
        yield from ((mutant, runner.run_mutant(mutant)) for mutant in chosen)
        return
    names = [mutant.name for mutant in chosen]
    with multiprocessing.Pool(jobs, init_worker) as pool:
        yield from zip(chosen, pool.imap(_run_by_name, names, chunksize=1), strict=True)


def _run_by_name(name: str) -> list[runner.MutantVerdict]:
    """Run in a process of its own: patches are functions, and cannot be sent there."""
    return runner.run_mutant(by_name(name))


def _print_entry(mutant: Mutant) -> None:
    print(f"{mutant.name}\n    {mutant.mistake}")
    if mutant.origin:
        print(f"    as in other implementations: {mutant.origin}")
    for one in mutant.caught_by:
        print(f"    caught by {runner.describe(one)}")


def _print_results(mutant: Mutant, results: list[runner.MutantVerdict]) -> None:
    print(f"{mutant.name}: {mutant.mistake}")
    for result in results:
        word = "caught" if result.caught else "SURVIVED"
        print(f"    {word:<8} {result.seconds:5.1f} s  {result.run}")
        print(f"    {'':<17}{result.verdict[:TEXT_WIDTH]}", flush=True)


def _progress(text: str) -> None:
    """Show a status line on a terminal; the next one overwrites it."""
    if sys.stderr.isatty():
        print(f"\r{text:<20}" + ("" if text else "\r"), end="", file=sys.stderr, flush=True)

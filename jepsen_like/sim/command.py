"""`python -m jepsen_like sim`: run many seeds, or repeat one.

A single `--seed` repeats exactly that run. Exit status 1 if any seed failed.
"""

import argparse
import time
from collections import Counter
from functools import partial
from typing import Final

from jepsen_like.base import SECOND_NS
from jepsen_like.options import (
    PROGRAM,
    add_seeds,
    commit,
    natural,
    on_this_build,
    run_seeds,
    seeds_of,
    set_help,
    show_progress,
)
from jepsen_like.sim.excuses import Excuse, Skip, print_excuses
from jepsen_like.sim.faults import ACTIONS
from jepsen_like.sim.operator import NAMES
from jepsen_like.sim.run import RunResult, prepared_run

HOUR_NS: Final = 3600 * SECOND_NS


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(
        parser,
        "Simulate clusters under faults, one per seed, and check every guarantee.",
        {
            "sim": "run 2,000 seeds (several minutes)",
            "sim --seed 17": "run one seed; every run of it is identical",
            "sim --seed 1 --runs 100": "run 100 seeds",
            "sim --seed 1 --minutes 5": "run as many seeds as fit into five minutes",
        },
    )
    add_seeds(parser)
    add_run_flags(parser)
    parser.add_argument(
        "--shape",
        action="store_true",
        help="print the configuration of each seed without running it",
    )


def add_run_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that decide a run together with its seed."""
    parser.add_argument(
        "--safety-ms", type=natural, help="duration of a seed's fault phase in virtual milliseconds"
    )
    parser.add_argument("--v3", action="store_true", help="give a seed's cluster v3 clients")


def run_flags(seed: int, options: argparse.Namespace) -> str:
    length = "" if options.safety_ms is None else f" --safety-ms {options.safety_ms}"
    return f"--seed {seed}{length}{' --v3' if options.v3 else ''}"


def run(options: argparse.Namespace) -> int:
    seeds = seeds_of(options)
    if options.shape:
        for seed in seeds:
            print(seed, prepared_run(seed, options.safety_ms, options.v3).config)
        return 0
    total = Total()
    for result in run_seeds(partial(_run_one, options.safety_ms, options.v3), seeds, options.jobs):
        total.add(result)
        total.show_progress(seeds.expected(total.done))
        if result.failure:
            report_failure(result, run_flags(result.seed, options))
    total.print_summary()
    return 1 if total.failed else 0


def _run_one(safety_ms: int | None, v3: bool, seed: int) -> RunResult:
    return prepared_run(seed, safety_ms, v3).execute()


class Total:
    def __init__(self) -> None:
        self._began_s = time.monotonic()
        self._faults: Counter[str] = Counter()
        self._counts: Counter[str] = Counter()
        self._empty: Counter[str] = Counter()
        self._excuses: Counter[Excuse | Skip] = Counter()
        self.done = 0
        self._virtual_ns = 0
        self._events = 0
        self.failed: list[int] = []

    def add(self, result: RunResult) -> None:
        self.done += 1
        self._faults.update(result.faults)
        self._counts.update(result.counts)
        self._empty.update(result.empty)
        self._excuses.update(result.excuses)
        self._virtual_ns += result.virtual_ns
        self._events += result.events
        if result.failure:
            self.failed.append(result.seed)

    def show_progress(self, runs: int) -> None:
        hours = self._virtual_ns / HOUR_NS
        show_progress(self.done, runs, self._began_s, f"{hours:.1f} h simulated")

    def print_summary(self) -> None:
        actions = {*ACTIONS, *NAMES.values(), "start member", "lose machine"}
        done = {name: n for name, n in self._faults.items() if name in actions}
        _print_counts("injected faults and changes:", done)
        _print_counts(
            "observed effects:", {n: c for n, c in self._faults.items() if n not in actions}
        )
        print_excuses(self._excuses)
        clients = ", ".join(f"{count} {name}" for name, count in self._counts.items())
        print(f"clients saw:  {clients}")
        apis = ("v2", "v3") if "v3 responses" in self._counts else ("v2",)
        empty = ", ".join(f"{self._empty[api]} in {api}" for api in apis)
        print(f"empty runs, without a successful write during the faults: {empty}")
        seconds = time.monotonic() - self._began_s
        failed = f" {sorted(self.failed)}" if self.failed else ""
        faults = sum(count for name, count in done.items() if not name.startswith("heal "))
        runs = "1 run" if self.done == 1 else f"{self.done} runs"
        print(
            f"{self._virtual_ns / HOUR_NS:.2f} simulated hours with {faults} faults and changes, "
            f"{self._events} events, in {seconds:.0f} s at commit {commit()}"
        )
        print(f"{runs}, {len(self.failed)} failed{failed}")


def _print_counts(title: str, counts: dict[str, int]) -> None:
    print(title)
    for name, count in sorted(counts.items()):
        print(f"    {name:<48} {count:>10}")


def report_failure(result: RunResult, flags: str) -> None:
    """Print the last events, then the seed, the reason and the commands that reproduce it."""
    print(f"\nseed {result.seed}, last events:")
    for line in result.trace:
        print("   ", line)
    print("shape:", result.config)
    print(f"seed {result.seed} at commit {commit()} FAILED: {result.failure}")
    program = on_this_build(PROGRAM)
    print(f"again: {program} sim {flags}")
    print(f"see: {program} replay {flags} --html seed-{result.seed}.html")
    print(f"shrink: {program} shrink {flags} -o seed-{result.seed}.json", flush=True)

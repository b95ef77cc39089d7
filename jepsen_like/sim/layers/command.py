"""`python -m jepsen_like fates`: many seeds, or one again."""

from __future__ import annotations

import argparse
import time
from collections import Counter
from functools import partial
from typing import Final

from jepsen_like.options import PROGRAM, add_seeds, commit, draw_bar, explain, run_seeds, seeds_of
from jepsen_like.sim.layers.layers import LAYERS, LayerVerdict, layer_of_seed, run_layer

HOUR_S: Final = 3600


def add_arguments(parser: argparse.ArgumentParser) -> None:
    explain(
        parser,
        "Let fleets, networks, locks and files that follow keys live through faults, one from each "
        "seed,\nin virtual time, and check what they promise.",
        {
            "fates": "2 000 seeds, some minutes",
            "fates --seed 17": "one, step for step the same each time, with its story",
            "fates --layer fleet --runs 100": "a hundred fleets",
        },
    )
    add_seeds(parser)
    parser.add_argument("--layer", choices=list(LAYERS), help="one layer (drawn by the seed)")


def run(options: argparse.Namespace) -> int:
    seeds = seeds_of(options)
    total = _Total(len(seeds))
    try:
        for verdict in run_seeds(partial(_run_one, options.layer), seeds, options.jobs):
            total.add(verdict)
            if verdict.failure or len(seeds) == 1:
                _tell(verdict, options.layer)
            total.show_progress()
    finally:  # also when it is interrupted
        total.print_summary()
    return 1 if total.failed else 0


def _run_one(layer: str | None, seed: int) -> LayerVerdict:
    return run_layer(layer or layer_of_seed(seed), seed)


def _tell(verdict: LayerVerdict, layer: str | None) -> None:
    """The reason and the command that repeats it come last, where they are seen."""
    print(f"\n{verdict.layer}, seed {verdict.seed}:")
    for line in verdict.story:
        print("   ", line)
    if verdict.failure:
        chosen = f" --layer {layer}" if layer else ""
        print(f"seed {verdict.seed} at commit {commit()} FAILED: {verdict.failure}")
        print(f"again: {PROGRAM} fates --seed {verdict.seed}{chosen}", flush=True)


class _Total:
    def __init__(self, runs: int) -> None:
        self.failed: list[int] = []
        self._runs = runs
        self._began_s = time.monotonic()
        self._done: Counter[str] = Counter()
        self._virtual_s = 0.0
        self._requests = 0

    def add(self, verdict: LayerVerdict) -> None:
        self._done[verdict.layer] += 1
        self._virtual_s += verdict.virtual_s
        self._requests += verdict.requests
        if verdict.failure:
            self.failed.append(verdict.seed)

    def show_progress(self) -> None:
        failed = f"{len(self.failed)} failed"
        draw_bar(self._done.total(), self._runs, self._began_s, failed)

    def print_summary(self) -> None:
        layers = ", ".join(f"{count} {layer}" for layer, count in sorted(self._done.items()))
        seconds = time.monotonic() - self._began_s
        print(
            f"{self._virtual_s / HOUR_S:.1f} hours of virtual time, {self._requests} requests, in "
            f"{seconds:.0f} s at commit {commit()}"
        )
        failed = f" {sorted(self.failed)}" if self.failed else ""
        print(f"{self._done.total()} runs ({layers}), {len(self.failed)} failed{failed}")

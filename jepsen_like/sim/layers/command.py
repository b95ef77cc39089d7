"""`python -m jepsen_like fates`: many seeds, or one again."""

from __future__ import annotations

import argparse
import asyncio
import logging
import random
import time
import traceback
import zlib
from collections import Counter
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, NamedTuple

from jepsen_like.base import Violation
from jepsen_like.options import (
    PROGRAM,
    add_seeds,
    commit,
    run_seeds,
    seeds_of,
    set_help,
    show_progress,
)
from jepsen_like.sim.layers import confd, flannel, fleet, locks
from jepsen_like.sim.layers.run import BEGIN_S, LayerRun
from kvraft.testing import virtual

Execute = Callable[[LayerRun], Coroutine[Any, Any, list[str]]]
"""Runs a layer; returns its requests to the store. Raises Violation for a broken promise."""

LAYERS: Final[dict[str, Execute]] = {
    "fleet": fleet.execute,
    "flannel": flannel.execute,
    "locks": locks.execute,
    "confd": confd.execute,
}
SHARES: Final = {"fleet": 4, "flannel": 2, "locks": 2, "confd": 2}  # of all seeds


class LayerVerdict(NamedTuple):
    layer: str
    seed: int
    failure: str  # empty: passed
    events: list[str]
    virtual_s: float
    requests: int
    fingerprint: int  # of all requests to the store, and of the story


def layer_of_seed(seed: int) -> str:
    """The layer of a seed, if none is chosen."""
    return random.Random(f"layer {seed}").choices(list(SHARES), list(SHARES.values()))[0]


def run_layer(layer: str, seed: int) -> LayerVerdict:
    """One run; the same for the same seed, step for step, in any process."""
    layer_run = LayerRun(layer, seed)
    lost: list[str] = []  # errors of tasks that were not waited for

    async def whole() -> tuple[float, list[str]]:
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: lost.append(str(context.get("exception") or context["message"]))
        )
        calls = await LAYERS[layer](layer_run)
        return virtual.now() - BEGIN_S, calls

    virtual_s, failure = 0.0, ""
    calls: list[str] = []
    silenced = logging.root.manager.disable
    logging.disable()  # daemons log the faults that are injected here
    try:
        virtual_s, calls = virtual.run(whole(), debug=False)
    except Violation as error:
        failure = f"Violation: {error}"
    except Exception:  # another failure of the layer or the harness
        failure = traceback.format_exc()
    finally:
        logging.disable(silenced)
    if lost and not failure:
        failure = f"Violation: errors that nobody heard of: {'; '.join(lost)}"
    fingerprint = zlib.crc32("\n".join([*calls, *layer_run.lines]).encode())
    return LayerVerdict(layer, seed, failure, layer_run.lines, virtual_s, len(calls), fingerprint)


HOUR_S: Final = 3600


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(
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
                _print_result(verdict, options.layer)
            total.show_progress()
    finally:  # also when it is interrupted
        total.print_summary()
    return 1 if total.failed else 0


def _run_one(layer: str | None, seed: int) -> LayerVerdict:
    return run_layer(layer or layer_of_seed(seed), seed)


def _print_result(verdict: LayerVerdict, layer: str | None) -> None:
    """The reason and the command that repeats it come last, where they are seen."""
    print(f"\n{verdict.layer}, seed {verdict.seed}:")
    for line in verdict.events:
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
        show_progress(self._done.total(), self._runs, self._began_s, failed)

    def print_summary(self) -> None:
        layers = ", ".join(f"{count} {layer}" for layer, count in sorted(self._done.items()))
        seconds = time.monotonic() - self._began_s
        print(
            f"{self._virtual_s / HOUR_S:.1f} hours of virtual time, {self._requests} requests, in "
            f"{seconds:.0f} s at commit {commit()}"
        )
        failed = f" {sorted(self.failed)}" if self.failed else ""
        print(f"{self._done.total()} runs ({layers}), {len(self.failed)} failed{failed}")

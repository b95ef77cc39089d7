"""`python -m jepsen_like sim-layers`: run many seeds of the layers, or repeat one."""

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
from typing import Any, Final

from jepsen_like.base import Violation
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.options import (
    PROGRAM,
    add_seeds,
    commit,
    run_seeds,
    seeds_of,
    set_help,
    show_progress,
)
from jepsen_like.sim.excuses import Excuse, Skip, print_excuses
from jepsen_like.sim.layers import auth, confd, empty_start, flannel, fleet, jobs, locks
from jepsen_like.sim.layers.run import BEGIN_S, LayerRun
from kvraft.testing import virtual

type Execute = Callable[[LayerRun], Coroutine[Any, Any, list[str]]]
"""Runs a layer and returns its requests to the store. Raises Violation."""

LAYERS: Final[dict[str, Execute]] = {
    "fleet": fleet.execute,
    "flannel": flannel.execute,
    "locks": locks.execute,
    "jobs": jobs.execute,
    "confd": confd.execute,
    "auth": auth.execute,
    "empty-start": empty_start.execute,
}
# These are the shares of all seeds.
SHARES: Final = {
    "fleet": 4,
    "flannel": 2,
    "locks": 2,
    "jobs": 2,
    "confd": 2,
    "auth": 1,
    "empty-start": 1,
}
HOUR_S: Final = 3600


def layer_of_seed(seed: int) -> str:
    """The layer of a seed, if none is chosen."""
    return random.Random(f"layer {seed}").choices(list(SHARES), list(SHARES.values()))[0]


def run_layer(layer: str, seed: int) -> LayerRun:
    """Run one layer. The same seed gives the same run in any process."""
    layer_run = LayerRun(layer, seed)
    # This collects the errors of tasks that were never awaited.
    lost: list[str] = []

    async def execute() -> list[str]:
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: lost.append(str(context.get("exception") or context["message"]))
        )
        calls = await LAYERS[layer](layer_run)
        layer_run.virtual_s = virtual.now() - BEGIN_S
        return calls

    failure = ""
    calls: list[str] = []
    silenced = logging.root.manager.disable
    # The daemons would log every injected fault.
    logging.disable()
    try:
        calls = virtual.run(execute(), debug=False)
    except Violation as error:
        failure = f"Violation: {error}"
    except Exception:
        # Any other exception is a bug in the layer or the harness, and also fails the run.
        failure = traceback.format_exc()
    finally:
        logging.disable(silenced)
    if lost and not failure:
        failure = f"Violation: unhandled errors: {'; '.join(lost)}"
    layer_run.result = CheckResult(Verdict.FAILED if failure else Verdict.PASSED, failure, layer)
    layer_run.requests = len(calls)
    layer_run.fingerprint = zlib.crc32("\n".join([*calls, *layer_run.lines]).encode())
    return layer_run


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(
        parser,
        "Simulate fleet, flannel, confd, locks, jobs, auth and empty starts under faults in virtual"
        "\ntime, one run per seed, and check their guarantees.",
        {
            "sim-layers": "run 2,000 seeds (several minutes)",
            "sim-layers --seed 17": "run one seed, and print its events",
            "sim-layers --layer fleet --runs 100": "simulate 100 fleets",
        },
    )
    add_seeds(parser)
    parser.add_argument(
        "--layer",
        choices=list(LAYERS),
        help="simulate only this layer (default: chosen by the seed)",
    )


def run(options: argparse.Namespace) -> int:
    seeds, began_s = seeds_of(options), time.monotonic()
    done: Counter[str] = Counter()
    excuses: Counter[Excuse | Skip] = Counter()
    failed: list[int] = []
    virtual_s, requests, empty = 0.0, 0, 0
    try:
        for layer_run in run_seeds(partial(_run_one, options.layer), seeds, options.jobs):
            done[layer_run.layer] += 1
            virtual_s += layer_run.virtual_s
            requests += layer_run.requests
            empty += layer_run.is_empty
            excuses.update(layer_run.excuses)
            if layer_run.failure:
                failed.append(layer_run.seed)
            if layer_run.failure or seeds.runs == 1:
                _print_result(layer_run, options.layer)
            runs = seeds.expected(done.total())
            show_progress(done.total(), runs, began_s, f"{len(failed)} failed")
    finally:  # also when it is interrupted
        print_excuses(excuses)
        print(f"empty runs, in which the layer did no work during the faults: {empty}")
        print(
            f"{virtual_s / HOUR_S:.1f} hours of virtual time, {requests} requests, in "
            f"{time.monotonic() - began_s:.0f} s at commit {commit()}"
        )
        layers = ", ".join(f"{count} {layer}" for layer, count in sorted(done.items()))
        which = f" {sorted(failed)}" if failed else ""
        print(f"{done.total()} runs ({layers}), {len(failed)} failed{which}")
    return 1 if failed else 0


def _run_one(layer: str | None, seed: int) -> LayerRun:
    return run_layer(layer or layer_of_seed(seed), seed)


def _print_result(layer_run: LayerRun, layer: str | None) -> None:
    """Print the run's log; the reason and the command that repeats it come last."""
    print(f"\n{layer_run.layer}, seed {layer_run.seed}:")
    for line in layer_run.lines:
        print("   ", line)
    if layer_run.failure:
        chosen = f" --layer {layer}" if layer else ""
        print(f"seed {layer_run.seed} at commit {commit()} FAILED: {layer_run.failure}")
        print(f"again: {PROGRAM} sim-layers --seed {layer_run.seed}{chosen}", flush=True)

"""One run of one layer, from its seed to the verdict."""

from __future__ import annotations

import asyncio
import logging
import random
import traceback
import zlib
from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple

from jepsen_like.base import Violation
from jepsen_like.sim.layers import confd, flannel, fleet, locks
from jepsen_like.sim.layers.run import BEGIN_S, LayerRun
from kvraft.testing.virtual import now, run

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
    story: list[str]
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
        return now() - BEGIN_S, calls

    virtual_s, failure = 0.0, ""
    calls: list[str] = []
    silenced = logging.root.manager.disable
    logging.disable()  # daemons log the faults that are injected here
    try:
        virtual_s, calls = run(whole(), debug=False)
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

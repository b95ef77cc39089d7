"""A running simulated cluster that a test injects faults into, and its final checks."""

from collections.abc import Callable, Sequence
from typing import Any

from jepsen_like.base import SECOND_NS
from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.member import Member
from jepsen_like.sim.nemesis import Action
from jepsen_like.sim.run import Run, RunResult

QUIET = SimConfig(members=3, drift=False, safety_ms=4000, think_ms=60, clients=3, tick_ms=50)
SEARCHED_SEEDS = range(1, 41)


def run_that_reaches(
    situation: Callable[[Run, RunResult], object],
    config: SimConfig,
    script: Sequence[Action] | None = None,
) -> tuple[Run, RunResult]:
    """The first run that reaches a situation. All runs up to that one must pass.

    Any change of the product shifts the events of a seed, so a test must not rely on one seed.
    """
    for seed in SEARCHED_SEEDS:
        run = Run(seed, config, script)
        result = run.execute()
        assert not result.failure, f"seed {seed}: {result.failure}"
        if situation(run, result):
            return run, result
    raise AssertionError(f"no seed in {SEARCHED_SEEDS} reaches the situation")


def started(config: SimConfig = QUIET, seed: int = 1, seconds: float = 2) -> tuple[Run, Member]:
    run = Run(seed, config, ())
    run.cluster.start()
    run.workload.start()
    run.world.run_until(int(seconds * SECOND_NS))
    leader = run.cluster.leader()
    assert leader is not None
    return run, leader


def advance(run: Run, seconds: float) -> None:
    run.world.run_until(run.world.now_ns + int(seconds * SECOND_NS))


def end(run: Run) -> None:
    run.liveness()
    run.verify()


def followers(run: Run, leader: Member) -> list[Member]:
    return [member for member in run.cluster.running() if member is not leader]


def act(run: Run, name: str, **details: Any) -> None:
    run.executor.act(name, details)


def isolation(run: Run, member: Member) -> dict[str, Any]:
    """The details of an action that cuts this member off from all others."""
    others = sorted(set(run.cluster.members) - {member.number})
    return {"side": [member.number], "others": others, "into": True, "out": True}


def absence(run: Run, member: Member, seconds: float) -> None:
    """Cut a member off for so long, then give it five seconds to catch up."""
    act(run, "partition", **isolation(run, member))
    advance(run, seconds)
    run.cluster.network.heal()
    advance(run, 5)

"""Clock faults: wall clocks jump, on one member or on all; clocks run too fast or too slowly."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from jepsen_like.base import SECOND_NS
from jepsen_like.sim.world import MAX_DRIFT_PPM

if TYPE_CHECKING:
    from jepsen_like.sim.cluster import Cluster
    from jepsen_like.sim.faults.chooser import FaultChooser

HOUR_S = 3600

# --- actions -------------------------------------------------------------------------------


def wall_jump(cluster: Cluster, *, member: int, seconds: int) -> None:
    victim = cluster.members.get(member)
    if victim is not None:
        victim.clock.wall_offset_ns += seconds * SECOND_NS


def drift(cluster: Cluster, *, member: int, ppm: int) -> None:
    """From now on the clock gains `ppm` millionths."""
    victim = cluster.members.get(member)
    if victim is not None:
        victim.clock.set_drift(ppm)


ACTIONS: dict[str, Callable[..., None]] = {"wall jump": wall_jump, "drift": drift}

# --- random draws --------------------------------------------------------------------------


def _jump(chooser: FaultChooser, number: int) -> None:
    rng = chooser.rng
    seconds = rng.choice((-HOUR_S, -1, 1, HOUR_S, rng.randint(-HOUR_S, HOUR_S)))
    chooser.act("wall jump", member=number, seconds=seconds)


def _draw_wall_jump(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None:
        _jump(chooser, member.number)


def _draw_wall_jumps(chooser: FaultChooser) -> None:
    for number in chooser.numbers():
        _jump(chooser, number)


def _draw_drift(chooser: FaultChooser) -> None:
    member = chooser.running()
    if member is not None and chooser.cluster.config.drift:
        ppm = chooser.rng.randint(-MAX_DRIFT_PPM, MAX_DRIFT_PPM)
        chooser.act("drift", member=member.number, ppm=ppm)


DRAWS: dict[str, Callable[[FaultChooser], None]] = {
    "wall jump": _draw_wall_jump,
    "wall jumps": _draw_wall_jumps,
    "drift": _draw_drift,
}

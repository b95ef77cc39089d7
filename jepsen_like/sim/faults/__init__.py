"""All that can be done to a simulated cluster: how it is chosen at random, and carried out.

Each module has two tables. `DRAWS`: by the name of a fault, as in `Shape.faults`, a function that
chooses all details and hands the action with its end to the `Dice`. `ACTS`: by the name of an
action, a function that carries it out. Its keyword arguments are the action's details, under the
names that scenario files have; `chance` seeds what is left to chance while it is carried out.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from jepsen_like.sim.faults import clocks, disks, logs, network, observers, processes

if TYPE_CHECKING:
    from jepsen_like.sim.faults.chooser import Dice

DRAWS: dict[str, Callable[[Dice], None]] = {
    **processes.DRAWS,
    **network.DRAWS,
    **disks.DRAWS,
    **clocks.DRAWS,
    **logs.DRAWS,
    **observers.DRAWS,
}
ACTS: dict[str, Callable[..., None]] = {
    **processes.ACTS,
    **network.ACTS,
    **disks.ACTS,
    **clocks.ACTS,
    **logs.ACTS,
    **observers.ACTS,
}

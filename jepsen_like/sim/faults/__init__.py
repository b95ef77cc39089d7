"""All that can be done to a simulated cluster: how it is chosen at random, and carried out.

Each module has two tables. `DRAWS`: by the name of a fault, as in `SimConfig.faults`, a function that
chooses all details and hands the action with its end to the `FaultChooser`. `ACTIONS`: by the name of an
action, a function that carries it out. Its keyword arguments are the action's details, under the
names that scenario files have; `chance` seeds what is left to chance while it is carried out.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from jepsen_like.sim.faults import clocks, disks, logs, network, observers, processes

if TYPE_CHECKING:
    from jepsen_like.sim.faults.chooser import FaultChooser

DRAWS: dict[str, Callable[[FaultChooser], None]] = {
    **processes.DRAWS,
    **network.DRAWS,
    **disks.DRAWS,
    **clocks.DRAWS,
    **logs.DRAWS,
    **observers.DRAWS,
}
ACTIONS: dict[str, Callable[..., None]] = {
    **processes.ACTIONS,
    **network.ACTIONS,
    **disks.ACTIONS,
    **clocks.ACTIONS,
    **logs.ACTIONS,
    **observers.ACTIONS,
}

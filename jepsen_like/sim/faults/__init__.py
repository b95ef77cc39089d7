"""The faults of the simulator: how each is drawn at random, and how it is executed.

Each module has two tables. `DRAWS` maps a fault's name, as in `SimConfig.faults`, to a function
that draws the details and passes the action and its healing to the `FaultChooser`. `ACTIONS` maps
an action's name to the function that executes it. Its keyword arguments are the action's details,
named as in scenario files; `chance` seeds any randomness during the execution.
"""

from collections.abc import Callable

from jepsen_like.sim.faults import disks, network, observers, processes, wipes
lazy from jepsen_like.sim.faults.chooser import FaultChooser

DRAWS: dict[str, Callable[[FaultChooser], None]] = (
    processes.DRAWS | wipes.DRAWS | network.DRAWS | disks.DRAWS | observers.DRAWS
)
ACTIONS: dict[str, Callable[..., None]] = (
    processes.ACTIONS | network.ACTIONS | disks.ACTIONS | observers.ACTIONS
)

"""The runner: a process that supervises one unit.

    python -m kvraft.layers.fleet.process.runner DIRECTORY NAME [found]

The command returns as soon as the unit is starting; the runner stays in the background until the
unit is at rest. Its state and its control pipe are in the unit's directory (see `unit_directory`).
With `found` it adopts the running processes of a killed runner.

Invariants: when the control pipe closes, the status says how the unit ended. A runner imports
nothing after its start, since an upgrade may replace the files while it runs.
"""

import os
import signal
import sys
from typing import Final

from kvraft.layers.fleet.process import processes
from kvraft.layers.fleet.process.plan import UMASK
from kvraft.layers.fleet.process.run import Run
from kvraft.layers.fleet.process.unit_directory import UnitDirectory

ADOPT_ARGUMENT: Final = "found"


def supervise(unit: UnitDirectory, commands: int, ready: int, *, adopt: bool) -> None:
    """Run the unit repeatedly, as long as another run is requested.

    With `adopt`, the processes of the first run exist already.
    """
    signals = _catch_signals()
    before = unit.last_status()
    while True:
        processes.adopt_orphans()
        run = Run(unit, unit.plan(), commands, signals)
        if adopt:
            run.take_over(before)
        else:
            run.begin(before)
        if ready >= 0:
            os.write(ready, b"1")
            os.close(ready)
            ready = -1
        run.run()
        # Stop adopting orphaned processes, so that the units started for OnFailure= or OnSuccess=
        # do not become part of this unit.
        processes.adopt_orphans(False)
        run.start_triggered_units()
        with unit.locked():
            again = run.finish()
            if not again and not unit.is_loaded():
                unit.remove()
            os.close(commands)
            if not again:
                return
            commands = unit.listen()
        before, adopt = unit.last_status(), False


def main() -> None:
    """Fork the runner; exit once the unit is starting, or with status 1 if it cannot start."""
    directory, name, *adopt = sys.argv[1:]
    unit = UnitDirectory(directory, name)
    commands = unit.listen()
    waiting, ready = os.pipe()
    if os.fork():
        os.close(ready)
        os._exit(0 if os.read(waiting, 1) else 1)
    os.close(waiting)
    os.umask(UMASK)
    os.chdir("/")
    supervise(unit, commands, ready, adopt=adopt == [ADOPT_ARGUMENT])


def _catch_signals() -> int:
    """Install signal handlers; return a pipe that receives the numbers of arriving signals."""
    reading, writing = os.pipe()
    for descriptor in (reading, writing):
        os.set_blocking(descriptor, False)
    signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    for number in (signal.SIGCHLD, signal.SIGTERM):
        signal.signal(number, lambda _number, _frame: None)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    return reading


if __name__ == "__main__":
    main()

"""The runner: a process that looks after one unit.

    python -m kvraft.layers.fleet.process.runner DIRECTORY NAME [found]

The command returns as soon as the unit is being started; the runner stays in the background
until the unit is at rest. It keeps what it knows in the unit's directory, and gets its commands
there (see `unitdirectory`). With `found` the unit's program runs already, as an earlier runner was
killed.

Invariant: when the pipe for commands closes, the status says how the unit ended.
"""

from __future__ import annotations

import os
import signal
import sys
from typing import Final

from kvraft.layers.fleet.process import processes
from kvraft.layers.fleet.process.plan import UMASK
from kvraft.layers.fleet.process.run import Run
from kvraft.layers.fleet.process.unit_directory import UnitDirectory

FOUND: Final = "found"


def supervise(unit: UnitDirectory, commands: int, ready: int, *, found: bool) -> None:
    """Do one run after the other, as long as another one is wanted.

    `found` if the program of the first one runs already.
    """
    signals = _catch_signals()
    before = unit.last_status()
    while True:
        processes.adopt_orphans()
        run = Run(unit, unit.plan(), commands, signals)
        if found:
            run.take_over(before)
        else:
            run.begin(before)
        if ready >= 0:
            os.write(ready, b"1")
            os.close(ready)
            ready = -1
        run.run()
        processes.adopt_orphans(False)  # other units that start now are none of this one
        run.trigger()
        with unit.locked():
            again = run.finish()
            if not again and not unit.is_loaded():
                unit.remove()
            os.close(commands)
            if not again:
                return
            commands = unit.listen()
        before, found = unit.last_status(), False


def main() -> None:
    """Returns when the unit is being started; status 1 if that cannot be."""
    directory, name, *found = sys.argv[1:]
    unit = UnitDirectory(directory, name)
    commands = unit.listen()
    waiting, ready = os.pipe()
    if os.fork():
        os.close(ready)
        os._exit(0 if os.read(waiting, 1) else 1)
    os.close(waiting)
    os.umask(UMASK)
    os.chdir("/")
    supervise(unit, commands, ready, found=found == [FOUND])


def _catch_signals() -> int:
    """A pipe with the numbers of signals that arrive."""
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

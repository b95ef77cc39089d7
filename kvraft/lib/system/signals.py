"""Ends this process as a signal would, on Linux, macOS and Windows."""

import os
import signal

from kvraft.lib.system import WINDOWS


def die_by(number: int) -> None:
    """Die of a signal, so that the parent sees it. Returns only in pid 1, which is immune.

    On Windows, exit with the code by which a shell reports that signal.
    """
    if WINDOWS:
        os._exit(128 + number)
    # The signal may be inherited as ignored (in a shell's background job) or as blocked.
    signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
    os.kill(os.getpid(), number)

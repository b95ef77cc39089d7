"""A timer on the CPU clock of one thread, which aborts the process when it expires.

Compiled code can hold the GIL forever and never check for signals, so no Python code may be needed
at expiry. The C library therefore calls `Py_FatalError` in a new thread (see sigevent(7)), which
prints a message and all stacks, and calls abort(3). That also ends PID 1, and needs none of the
signals that profilers use or that confd forwards. Child processes do not inherit the timer.
"""

import ctypes
import os
import struct
import sys
import time
from functools import cache
from typing import Final

from kvraft.lib.system import LINUX

# macOS and Windows have no such timers. On 32-bit systems the size of `time_t` varies.
SUPPORTED: Final = LINUX and sys.maxsize > 1 << 32

_SIGEV_THREAD: Final = 2
_SIGEVENT: Final = struct.Struct("PiiP40x")  # argument, signal, method, function
# A `struct itimerspec` holds the interval and the timeout, each as seconds and nanoseconds.
_ITIMERSPEC: Final = struct.Struct("4q")
# The first call may block on a full pipe. A second call of `Py_FatalError` aborts without output.
_REPEAT_S: Final = 1


@cache
def _librt() -> ctypes.PyDLL:
    # PyDLL keeps the GIL during calls; an event loop would have to wait to get it back.
    return ctypes.PyDLL("librt.so.1", use_errno=True)


class AbortTimer:
    """Counts the CPU time of the thread that creates it."""

    def __init__(self, message: str) -> None:
        """Create a disarmed timer. Raises OSError; ValueError if Python exports no symbols."""
        self._message = ctypes.create_string_buffer(message.encode())
        self._id = ctypes.c_void_p()
        function = ctypes.c_char.in_dll(ctypes.pythonapi, "Py_FatalError")
        event = _SIGEVENT.pack(
            ctypes.addressof(self._message), 0, _SIGEV_THREAD, ctypes.addressof(function)
        )
        if _librt().timer_create(time.CLOCK_THREAD_CPUTIME_ID, event, ctypes.byref(self._id)):
            raise OSError(number := ctypes.get_errno(), os.strerror(number))

    def arm(self, cpu_s: float) -> None:
        """Expire after this much more CPU time, instead of at the previous deadline."""
        times = _ITIMERSPEC.pack(_REPEAT_S, 0, *divmod(round(cpu_s * 10**9), 10**9))
        _librt().timer_settime(self._id, 0, times, None)

    def close(self) -> None:
        _librt().timer_delete(self._id)

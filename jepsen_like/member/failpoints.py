"""Failpoints: named points in a member's work, and the action to take when one is reached.

An unarmed failpoint costs one dictionary lookup. One that fires is disarmed. The actions are "kill"
(SIGKILL), "power" (a power cut, on a lossy disk), "sleep" (blocks the calling thread: the event
loop or a disk thread) and "error" (a disk error, only around disk calls).
"""

import errno
import os
import signal
import threading
import time
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from kvraft.errors import DiskFailed

ACTIONS: Final = ("kill", "power", "sleep", "error")


class FailpointAction(NamedTuple):
    """The action of an armed failpoint, and the hit at which it fires."""

    do: str
    after: int = 1
    seconds: float = 0.0
    mode: str = ""
    """The mode of a power cut; empty for a random one."""


class Failpoints:
    def __init__(self, power_cut: Callable[[str], None] | None) -> None:
        """`power_cut` takes a mode and does not return; None where the disk loses nothing."""
        self._power_cut = power_cut
        self._armed: dict[str, FailpointAction] = {}
        self._mutex = threading.Lock()
        self._errors: dict[str, Callable[[], Exception] | None] = {}
        self.passed: dict[str, int] = {}

    def declare(self, names: Iterable[str], error: Callable[[], Exception] | None) -> None:
        """Register failpoints; `error` creates the exception for "error", or is None if none
        applies.
        """
        for name in names:
            if name in self._errors:
                raise ValueError(f"two failpoints named {name!r}")
            self._errors[name] = error
            self.passed[name] = 0

    def names(self) -> list[str]:
        return sorted(self._errors)

    def arm(self, name: str, order: FailpointAction) -> None:
        """Arm a failpoint. Raises ValueError for an unknown failpoint or action."""
        if name not in self._errors:
            raise ValueError(
                f"unknown failpoint {name!r}; choose one of: {', '.join(self.names())}"
            )
        if order.do not in ACTIONS or order.after < 1:
            raise ValueError(f"cannot do {order.do!r} at hit {order.after}")
        if order.do == "power" and self._power_cut is None:
            raise ValueError("this disk cannot simulate data loss")
        if order.do == "error" and self._errors[name] is None:
            raise ValueError(f"no call can fail at {name!r}")
        with self._mutex:
            self._armed[name] = order

    def disarm(self) -> None:
        with self._mutex:
            self._armed.clear()

    def hit(self, name: str) -> None:
        """Count a hit, and run the action if the failpoint is armed."""
        self.passed[name] += 1
        if name not in self._armed:
            return
        with self._mutex:
            order = self._armed.get(name)
            if order is None:
                return
            if order.after > 1:
                self._armed[name] = order._replace(after=order.after - 1)
                return
            del self._armed[name]
        self._inject(name, order)

    def _inject(self, name: str, order: FailpointAction) -> None:
        if order.do == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        elif order.do == "power":
            assert self._power_cut is not None
            self._power_cut(order.mode)
        elif order.do == "sleep":
            time.sleep(order.seconds)
        else:
            make = self._errors[name]
            assert make is not None
            raise make()


def parse_action(text: str) -> tuple[str, FailpointAction]:
    """Parse `NAME=DO[:AFTER[:SECONDS]]` into a name and an action. Raises ValueError."""
    name, _, rest = text.partition("=")
    do, *numbers = rest.split(":")
    if not name or len(numbers) > 2:
        raise ValueError(f"not NAME=DO[:AFTER[:SECONDS]]: {text}")
    after = int(numbers[0]) if numbers else 1
    seconds = float(numbers[1]) if len(numbers) > 1 else 0.0
    return name, FailpointAction(do, after, seconds)


def device_error() -> OSError:
    """The error of a disk call on a broken device."""
    return OSError(errno.EIO, os.strerror(errno.EIO))


def storage_error() -> DiskFailed:
    """The error of the storage on a broken device."""
    return DiskFailed(f"failpoint: {os.strerror(errno.EIO)}")

"""The context of a command: options, streams, and the fleet."""

import time
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple, TextIO

from kvraft.lib.cli.flags import Flags
lazy from kvraft.layers.fleet.ctl.driver import Driver

type Connect = Callable[[Flags, Callable[[str], None]], Driver]
"""Creates the driver that the options select; its second argument prints warnings."""


class Clock(NamedTuple):
    """The clock and the sleep function, which tests replace."""

    now_s: Callable[[], float]
    sleep: Callable[[float], None]


REAL_TIME: Final = Clock(time.monotonic, time.sleep)


class Context:
    """One invocation of fleetctl. The driver is created on first use."""

    def __init__(
        self,
        options: Flags,
        environ: Mapping[str, str],
        streams: tuple[TextIO, TextIO, TextIO],
        connect: Connect,
        clock: Clock = REAL_TIME,
    ) -> None:
        self.options = options
        self.environ = environ
        self.stdin, self.stdout, self.stderr = streams
        self.now_s, self.sleep = self._clock = clock
        self._connect = connect
        self._driver: Driver | None = None

    @property
    def driver(self) -> Driver:
        """The fleet. Raises Failure if the options name none."""
        if self._driver is None:
            self._driver = self._connect(self.options, self.warn)
        return self._driver

    def for_thread(self) -> Context:
        """Return a copy with its own connection, for another thread; the caller closes it."""
        streams = self.stdin, self.stdout, self.stderr
        return Context(self.options, self.environ, streams, self._connect, self._clock)

    def echo(self, line: str) -> None:
        """Print a line and flush it, since the next one may take long."""
        self.stdout.write(line + "\n")
        self.stdout.flush()

    def warn(self, line: str) -> None:
        self.stderr.write(line + "\n")
        self.stderr.flush()

    def close(self) -> None:
        if self._driver is not None:
            self._driver.close()

"""Keeps the connections of a server in bounds: a newcomer may take the place of an idle one.

A server that takes every connection runs out of descriptors, and then cannot do its own work. So
places are counted, and the descriptors that the process itself needs are left out. While most
places are taken, slow and idle clients have less time, and a newcomer gets the place of an idle
one: silent clients keep others out for a moment only.

One timer a second looks for connections that have exceeded a deadline, so that a request costs no
timer of its own. Must not know what is served, or who speaks HTTP.
"""

from __future__ import annotations

import asyncio
import logging
import resource
from asyncio import AbstractEventLoop
from collections.abc import Iterator
from itertools import islice
from typing import Final, Generic, NamedTuple, Protocol, TypeVar

from kvraft.lib.http import limits
from kvraft.lib.http.limits import (
    HEAD_TIMEOUT_S,
    IDLE_TIMEOUT_S,
    PRESSURE_HEAD_TIMEOUT_S,
    PRESSURE_IDLE_TIMEOUT_S,
    PRESSURE_REQUEST_TIMEOUT_S,
    PRESSURE_STALL_TIMEOUT_S,
    PRESSURE_THRESHOLD,
    REQUEST_TIMEOUT_S,
    STALL_TIMEOUT_S,
    SWEEP_SLICE,
)
from kvraft.lib.limits import ACCEPT_SLACK, MAX_CLIENT_CONNECTIONS, RESERVED_DESCRIPTORS


class Timeouts(NamedTuple):
    """The patience with clients, in seconds."""

    head_s: int
    request_s: int
    idle_s: int
    stall_s: int
    evicts_idle: bool  # an idle connection may be closed for a new one


NORMAL_TIMEOUTS: Final = Timeouts(
    HEAD_TIMEOUT_S, REQUEST_TIMEOUT_S, IDLE_TIMEOUT_S, STALL_TIMEOUT_S, False
)
PRESSURE_TIMEOUTS: Final = Timeouts(
    PRESSURE_HEAD_TIMEOUT_S,
    PRESSURE_REQUEST_TIMEOUT_S,
    PRESSURE_IDLE_TIMEOUT_S,
    PRESSURE_STALL_TIMEOUT_S,
    True,
)


def accept_slack() -> int:
    """Connections may hold so many descriptors before the server counts them.

    The kernel completes connections while the loop is busy, and all of them are taken at once; so
    the fewer descriptors there are, the fewer connections may queue.
    """
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return ACCEPT_SLACK
    return max(0, min(ACCEPT_SLACK, (soft - RESERVED_DESCRIPTORS) // 4))


def usual_backlog() -> int:
    """The number of connections that the kernel may complete while the loop is busy."""
    return min(limits.LISTEN_BACKLOG, max(1, accept_slack() // 2))


def connection_cap() -> int:
    """The number of clients that leave descriptors for files and other members."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return MAX_CLIENT_CONNECTIONS
    room = soft - RESERVED_DESCRIPTORS
    return max(1, min(MAX_CLIENT_CONNECTIONS, room - accept_slack()))


class Connection(Protocol):
    """A client's connection, as far as its place is concerned."""

    def check_deadline(self, now_s: float) -> None:
        """Called about once a second: end it, or note in `evictable` that it may go."""

    def is_evictable(self) -> bool:
        """Whether no request is being answered, so that a newcomer may have the place."""

    def abort(self) -> None:
        """Close at once."""


C = TypeVar("C", bound=Connection)


class ConnectionSlots(Generic[C]):
    """The connections of one or more listeners. Invariant: `connections` are those not yet lost."""

    def __init__(self, loop: AbstractEventLoop, max_connections: int, log: logging.Logger) -> None:
        self.loop = loop
        self.connections: set[C] = set()
        self.max_connections = max_connections
        self.timeouts = NORMAL_TIMEOUTS
        self.evictable: list[C] = []  # as the last sweep has found them
        self.now_s = loop.time()
        self._log = log
        self._timer: asyncio.TimerHandle | None = None
        self._sweeping = False

    def make_room(self) -> bool:
        """Close a connection that is idle, or has been slow to ask, for the sake of a new one.

        So silent connections in all places keep newcomers out for a moment only.
        """
        while self.evictable:
            connection = self.evictable.pop()
            if connection in self.connections and connection.is_evictable():
                connection.abort()
                return True
        return False

    def start(self) -> None:
        self._tick()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _tick(self) -> None:
        self._refresh()
        self._choose_timeouts()
        self.sweep()
        self._timer = self.loop.call_later(1.0, self._tick)

    def _refresh(self) -> None:
        """Make anew what changes once a second at most."""
        self.now_s = self.loop.time()

    def _is_under_pressure(self) -> bool:
        """Whether there is hardly room for others."""
        return len(self.connections) > PRESSURE_THRESHOLD * self.max_connections

    def _load(self) -> str:
        """A text for the log."""
        return f"{len(self.connections)} of at most {self.max_connections} client connections"

    def _choose_timeouts(self) -> None:
        """Give slow and idle clients their usual time only while there is room for others."""
        pressed = self._is_under_pressure()
        if pressed and self.timeouts is NORMAL_TIMEOUTS:
            self._log.warning("%s: slow and idle clients are cut off sooner", self._load())
        self.timeouts = PRESSURE_TIMEOUTS if pressed else NORMAL_TIMEOUTS

    def sweep(self) -> None:
        """End the connections that have exceeded a deadline, some in each turn of the loop."""
        if not self._sweeping:
            self._sweeping = True
            self.evictable.clear()
            self._sweep_slice(iter(list(self.connections)))

    def _sweep_slice(self, rest: Iterator[C]) -> None:
        now_s = self.now_s
        connections = list(islice(rest, SWEEP_SLICE))
        for connection in connections:
            connection.check_deadline(now_s)
        if len(connections) == SWEEP_SLICE:
            self.loop.call_soon(self._sweep_slice, rest)
        else:
            self._sweeping = False

"""Limits the connections of a server, and evicts idle ones in favor of new ones.

A server that accepts every connection runs out of descriptors for its own work. So connection slots
are counted, leaving out the descriptors that the process needs. While most slots are in use,
timeouts are shorter and a new connection may evict the one that has been idle the longest: idle
clients lock others out only briefly.

One timer per second looks for connections past a deadline, so that a request needs no timer of its
own. Independent of the HTTP implementation.
"""

import asyncio
import logging
from asyncio import AbstractEventLoop
from collections.abc import Iterator
from itertools import islice
from operator import itemgetter
from typing import Final, NamedTuple, Protocol

from kvraft.lib import system
from kvraft.lib.limits import ACCEPT_SLACK, MAX_CLIENT_CONNECTIONS, RESERVED_DESCRIPTORS
from kvraft.lib.program.memory import report_exhaustion

# The kernel queues at most this many connections while the event loop is busy. A low file
# descriptor limit reduces that. `TlsListener` uses `TLS_BACKLOG` instead.
LISTEN_BACKLOG: Final = 1024
# The headers must be complete this long after a request's first byte, which defeats slow senders.
HEAD_TIMEOUT_S: Final = 30
# A request must be complete this long after its first byte. etcd also allows 5 minutes.
REQUEST_TIMEOUT_S: Final = 300
# A keep-alive connection may stay open this long without a request. etcd also allows 5 minutes.
IDLE_TIMEOUT_S: Final = 300
# A client is disconnected if it reads nothing of its pending output for this long.
STALL_TIMEOUT_S: Final = 300
# Under pressure (see PRESSURE_THRESHOLD), these timeouts replace those above, so that slow clients
# release scarce resources sooner. The idle timeout changes only if connections are scarce.
PRESSURE_HEAD_TIMEOUT_S: Final = 5
PRESSURE_REQUEST_TIMEOUT_S: Final = 30
PRESSURE_IDLE_TIMEOUT_S: Final = 5
PRESSURE_STALL_TIMEOUT_S: Final = 10
# A server is under pressure above this share of a limit on its connections, streams or buffers.
# etcd 2.3 warns at the same share of its file descriptors.
PRESSURE_THRESHOLD: Final = 0.8
# The search for expired deadlines checks this many connections per event loop iteration, which
# takes about 0.5 ms.
SWEEP_SLICE: Final = 2000


class Timeouts(NamedTuple):
    """How long a server waits for clients, in seconds."""

    head_s: int
    request_s: int
    idle_s: int
    stall_s: int
    # This is true under pressure. A connection that is idle or slow to send its request may then be
    # closed to make room for a new one. On a `Port`, a client must then also read all its pending
    # output to restart its stall timeout.
    evicts_idle: bool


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
# Closing idle connections would free no buffer, and make all their clients reconnect.
BUFFER_PRESSURE_TIMEOUTS: Final = Timeouts(
    PRESSURE_HEAD_TIMEOUT_S,
    PRESSURE_REQUEST_TIMEOUT_S,
    IDLE_TIMEOUT_S,
    PRESSURE_STALL_TIMEOUT_S,
    True,
)


def accept_slack() -> int:
    """Return how many descriptors accepted connections may hold before the server counts them.

    The kernel completes connections while the loop is busy, and all of them are accepted at once;
    so the fewer descriptors there are, the fewer connections may queue.
    """
    return max(0, min(ACCEPT_SLACK, (system.descriptor_limit() - RESERVED_DESCRIPTORS) // 4))


def listen_backlog() -> int:
    """The number of connections that the kernel may complete while the loop is busy."""
    return min(LISTEN_BACKLOG, max(1, accept_slack() // 2))


def connection_cap() -> int:
    """Return the most client connections that still leave descriptors for files and peers."""
    room = system.descriptor_limit() - RESERVED_DESCRIPTORS
    return max(1, min(MAX_CLIENT_CONNECTIONS, room - accept_slack()))


class Connection(Protocol):
    """What `ConnectionSlots` needs of a client connection."""

    def check_deadline(self, now_s: float) -> None:
        """Called about once a second: close if past a deadline, or join `evictable` if idle."""

    def is_evictable(self) -> bool:
        """Whether no request is in progress, so that a new connection may take the slot."""

    def abort(self) -> None:
        """Close at once."""


class ConnectionSlots[C: Connection]:
    """The connections of one or more listeners. Invariant: `connections` are those not yet lost."""

    def __init__(self, loop: AbstractEventLoop, max_connections: int, log: logging.Logger) -> None:
        self.loop = loop
        self.connections: set[C] = set()
        self.max_connections = max_connections
        self.timeouts = NORMAL_TIMEOUTS
        # Under pressure, each sweep fills `evictable` with the connections that are idle or slow to
        # send a request, each with the time at which the server began to wait for it.
        self.evictable: list[tuple[float, C]] = []
        self.now_s = loop.time()
        self._log = log
        self._timer: asyncio.TimerHandle | None = None
        self._sweeping = False

    def make_room(self) -> bool:
        """Evict a connection that is idle or slow to send its request; False if there is none."""
        while self.evictable:
            connection = self.evictable.pop()[1]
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
        # The next tick is scheduled first, in case the rest of this method raises.
        self._timer = self.loop.call_later(1.0, self._tick)
        self._refresh()
        self._choose_timeouts()
        self.sweep()

    def _refresh(self) -> None:
        """Update the values that are cached for a second."""
        self.now_s = self.loop.time()

    def _are_buffers_scarce(self) -> bool:
        """Whether most of the room for requests and responses is in use."""
        return False

    def _describe_load(self) -> str:
        """Describe the use of the slots, for the log."""
        return f"{len(self.connections)} of at most {self.max_connections} client connections"

    def _choose_timeouts(self) -> None:
        """Shorten the timeouts while the server is under pressure."""
        if len(self.connections) > PRESSURE_THRESHOLD * self.max_connections:
            timeouts, clients = PRESSURE_TIMEOUTS, "slow and idle"
        elif self._are_buffers_scarce():
            timeouts, clients = BUFFER_PRESSURE_TIMEOUTS, "slow"
        else:
            self.timeouts = NORMAL_TIMEOUTS
            return
        if timeouts != self.timeouts and self.timeouts != PRESSURE_TIMEOUTS:
            load = self._describe_load()
            self._log.warning("%s: shortening the timeouts of %s clients", load, clients)
        self.timeouts = timeouts

    def sweep(self) -> None:
        """Close the connections that are past a deadline, a slice per loop iteration."""
        if not self._sweeping:
            self._sweeping = True
            self.evictable.clear()
            self._sweep_slice(iter(list(self.connections)))

    def _sweep_slice(self, rest: Iterator[C]) -> None:
        now_s = self.now_s
        connections = list(islice(rest, SWEEP_SLICE))
        for connection in connections:
            try:
                connection.check_deadline(now_s)
            except Exception as error:
                report_exhaustion(error)
                self._log.exception("closing a connection whose timeouts cannot be checked")
                # `abort` may raise too, so it runs in a callback of its own.
                self.loop.call_soon(connection.abort)
        if len(connections) == SWEEP_SLICE:
            self.loop.call_soon(self._sweep_slice, rest)
        else:
            self._sweeping = False
            self.evictable.sort(key=itemgetter(0), reverse=True)

"""Periodically compares the other members' clocks with ours, and counts open descriptors.

Consensus does not need synchronized clocks. But operators compare logs, and certificates expire, so
a large difference is worth a warning. The probe requests `/raft/probing`, as etcd 2.3 does, and
also measures the round trip.

Nothing here blocks the event loop: the descriptors are counted in a thread.
"""

import asyncio
import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final

from kvraft.core.ids import format_id
from kvraft.core.replica import limits as replica_limits
from kvraft.lib.go.durations import go_duration
from kvraft.lib.program.background import log_errors
from kvraft.lib.program.logs import logger
from kvraft.lib.program.process import count_descriptors
from kvraft.server.bootstrap import limits as start_limits
from kvraft.server.bootstrap.peer_documents import fetch
from kvraft.server.monitoring.metrics import Metrics, Probe
from kvraft.server.transport.handshake import HandshakeError
lazy from kvraft.server.transport.hub import PeerHub

# Open descriptors are counted at this interval, as in etcd 2.3.
DESCRIPTORS_REFRESH_S: Final = 5
# The other members' clocks are probed at this interval, as in etcd 2.3.
PROBE_INTERVAL_S: Final = 30
# A probe is abandoned after this time, so that an unresponsive member does not block later probes.
PROBE_TIMEOUT_S: Final = 5
# If a response takes longer than this, only its round trip counts, because it is too imprecise to
# detect a clock difference of 1 s.
MAX_PROBE_ROUND_TRIP_S: Final = 0.5

_log = logger("rafthttp")


def _wall_clock() -> datetime:
    return datetime.now(UTC)


def ahead_s(remote_time: datetime, began: datetime, ended: datetime, took_s: float) -> float | None:
    """Return how far ahead a remote clock is that was read between `began` and `ended`.

    None if the response was slow: either process may have stalled before or after reading its
    clock, or a whole machine may have been suspended, which stops its monotonic clock.
    """
    first = min(began, ended)
    last = max(began + timedelta(seconds=took_s), ended)
    if (last - first).total_seconds() > MAX_PROBE_ROUND_TRIP_S:
        return None
    return (remote_time - first - (last - first) / 2).total_seconds()


class ClockProbe:
    def __init__(
        self,
        hub: PeerHub,
        metrics: Metrics,
        members: Callable[[], list[int]],
        wall_clock: Callable[[], datetime] = _wall_clock,
    ) -> None:
        """Create an idle probe. `members` returns the current IDs of the other members."""
        self._hub = hub
        self._metrics = metrics
        self._members = members
        self._wall_clock = wall_clock
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self._tasks = [
            asyncio.create_task(self._count_descriptors(), name="observe-descriptors"),
            asyncio.create_task(self._probe_members(), name="observe-members"),
        ]

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _count_descriptors(self) -> None:
        while True:
            with log_errors("descriptor count"):
                self._metrics.descriptors = await asyncio.to_thread(count_descriptors)
            await asyncio.sleep(DESCRIPTORS_REFRESH_S)

    async def _probe_members(self) -> None:
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            with log_errors("clock probe"):
                await self.probe_round()

    async def probe_round(self) -> None:
        """Probe each other member once, and warn of large clock differences."""
        members = self._members()
        if not members:
            return
        for member_id in members:
            url = self._hub.last_working_url(member_id)
            probe = await self._probe(url) if url else None
            if probe is None:
                self._metrics.probes.pop(member_id, None)
                continue
            self._metrics.probes[member_id] = probe
            if probe.ahead_s is not None and abs(probe.ahead_s) > replica_limits.CLOCK_DIFFERENCE_S:
                _log.warning(
                    "the clock difference against peer %s is too high [%s > %s]",
                    format_id(member_id),
                    go_duration(abs(probe.ahead_s)),
                    go_duration(replica_limits.CLOCK_DIFFERENCE_S),
                )

    async def _probe(self, url: str) -> Probe | None:
        """Probe one member; None without a usable response.

        Unreachable members are logged elsewhere.
        """
        try:
            began = self._wall_clock()
            began_s = self._metrics.now_s()
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                found = await fetch(
                    url, "/raft/probing", self._hub.context, start_limits.PROBE_BODY_BYTES
                )
            took_s = self._metrics.now_s() - began_s
            ended = self._wall_clock()
            remote_time = datetime.fromisoformat(json.loads(found.body)["Now"])
            difference_s = ahead_s(remote_time, began, ended, took_s)
        except HandshakeError, OSError:
            return None
        except ValueError, KeyError, TypeError, RecursionError:
            return None  # not the response of a member
        return Probe(took_s, difference_s)

"""Decides when an endpoint with waiting requests is asked for a sign of life, and which requests
give up if there is none.

A member that is stopped, swaps or hangs at its disk takes connections and requests as ever. That
it does not answer proves nothing: a write may wait for a leader, a watch for ever. So it is asked
something that every living member answers at once. Checks without an answer are counted, not
timed, so that a pause of this very process counts once.

Does no I/O: `checks.py` asks the endpoints, and reports their answers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvraft.lib.clock import Clock
from kvraft.server.proxy.limits import MAX_FAILED_PROBES, PROBE_AFTER_MS, PROBE_STREAM_AFTER_MS

_NS_PER_MS: Final = 1_000_000


class Wait:
    """One answer, or the next piece of one, that a client waits for."""

    __slots__ = ("begun", "endpoint", "max_failed_probes", "give_up", "given_up", "since_ns")

    def __init__(
        self,
        endpoint: str,
        since_ns: int,
        give_up: Callable[[], object],
        max_failed_probes: int,
        begun: bool,
    ) -> None:
        self.endpoint = endpoint
        self.since_ns = since_ns
        self.give_up = give_up
        self.given_up = False
        self.max_failed_probes = max_failed_probes
        self.begun = begun


class _Endpoint:
    """The waits at one endpoint, for the head of an answer or for more of it, the oldest first."""

    __slots__ = ("probed_ns", "begun", "heads", "failed_probes")

    def __init__(self) -> None:
        self.heads: dict[Wait, None] = {}
        self.begun: dict[Wait, None] = {}
        self.probed_ns = 0
        self.failed_probes = 0


class Waits:
    """All waits of one proxy."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._endpoints: dict[str, _Endpoint] = {}

    def enter(
        self, endpoint: str, give_up: Callable[[], object], *, movable: bool, begun: bool = False
    ) -> Wait:
        """Note a wait. `give_up` is called, once, if the endpoint is silent.

        A `movable` request may go to another endpoint, so it gives up at the first check without an
        answer. The others get the time that a member may take. `begun`: the head of the answer is
        there, and what follows may take its time.
        """
        checks = 1 if movable else MAX_FAILED_PROBES
        wait = Wait(endpoint, self._clock.monotonic_ns(), give_up, checks, begun)
        found = self._endpoints.get(endpoint)
        if found is None:
            found = self._endpoints[endpoint] = _Endpoint()
        (found.begun if begun else found.heads)[wait] = None
        return wait

    def leave(self, wait: Wait) -> None:
        """End a wait, unless it is over already."""
        found = self._endpoints.get(wait.endpoint)
        if found is None:
            return
        (found.begun if wait.begun else found.heads).pop(wait, None)
        if not found.heads and not found.begun:
            del self._endpoints[wait.endpoint]

    def due(self) -> list[str]:
        """The endpoints to ask now."""
        now_ns = self._clock.monotonic_ns()
        return [url for url, found in self._endpoints.items() if _is_due(found, now_ns)]

    def checked(self, endpoint: str, responded: bool) -> None:
        found = self._endpoints.get(endpoint)
        if found is None:
            return
        found.probed_ns = self._clock.monotonic_ns()
        found.failed_probes = 0 if responded else found.failed_probes + 1
        waiting = (*found.heads, *found.begun) if not responded else ()
        for wait in waiting:
            if wait.max_failed_probes <= found.failed_probes:
                self.leave(wait)
                wait.given_up = True
                wait.give_up()


def _is_due(endpoint: _Endpoint, now_ns: int) -> bool:
    hurry = endpoint.heads or endpoint.failed_probes
    interval_ms = PROBE_AFTER_MS if hurry else PROBE_STREAM_AFTER_MS
    oldest = next(iter(endpoint.heads or endpoint.begun))
    return now_ns - max(oldest.since_ns, endpoint.probed_ns) >= interval_ms * _NS_PER_MS

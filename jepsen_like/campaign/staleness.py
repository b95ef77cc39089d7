"""Samples the observers' metrics, to know which operations met an observer with a current source.

Such an observer holds a forwarded response longer, so `check.responses` excuses less. Invariant: a
missing or late sample makes the check more lenient, never stricter.
"""

import asyncio
import re
import time
from bisect import bisect_left, bisect_right
from itertools import pairwise
from typing import Final, NamedTuple

from jepsen_like.base import SECOND_NS
from jepsen_like.check.history import UNKNOWN_STALENESS, Operation
from jepsen_like.check.responses import OBSERVER_MIN_TIMEOUT_NS
from jepsen_like.faults.observers import REQUEST_TIMEOUT_S, SOURCE_METRIC
lazy from jepsen_like.cluster.process_cluster import ProcessCluster

INTERVAL_S: Final = 0.2
MAX_SAMPLED: Final = 4  # observers, as in the fault matrix; more would load the machine noticeably
MAX_GAP_NS: Final = SECOND_NS  # too short to lose a source and find it again between two samples
_BEHIND_METRIC: Final = re.compile(rb"^kvraft_observer_behind_seconds (\S+)", re.MULTILINE)


class Sample(NamedTuple):
    sent_ns: int
    received_ns: int
    source: bytes  # empty: none
    behind_ns: int


class StalenessSampler:
    def __init__(self) -> None:
        self.samples: dict[int, list[Sample]] = {}
        """By process, as in `Operation.member`; oldest first."""

    async def run(self, cluster: ProcessCluster, observer: int) -> None:
        """Sample one observer until canceled."""
        while True:
            process, sent_ns = cluster.incarnation(observer), time.monotonic_ns()
            response = await cluster.get(observer, "/metrics", REQUEST_TIMEOUT_S)
            body = b"" if response is None else response.body
            source, behind = SOURCE_METRIC.search(body), _BEHIND_METRIC.search(body)
            if behind and process == cluster.incarnation(observer):
                behind_ns = round(float(behind[1]) * SECOND_NS)
                url = source[1] if source else b""
                sample = Sample(sent_ns, time.monotonic_ns(), url, behind_ns)
                self.samples.setdefault(process, []).append(sample)
            await asyncio.sleep(INTERVAL_S)

    def staleness_ns(self, operation: Operation) -> int:
        """See `Operation.staleness_ns`."""
        samples = self.samples.get(operation.member, [])
        # The observer chooses its timeout when the member responds. After a timeout, that was here
        # at the latest; the source may have gone since.
        chosen_ns = max(operation.invoked_ns, operation.ended_ns - OBSERVER_MIN_TIMEOUT_NS)
        first = bisect_right(samples, operation.invoked_ns, key=lambda one: one.received_ns) - 1
        last = bisect_left(samples, chosen_ns, key=lambda one: one.sent_ns)
        if first < 0 or last == len(samples):
            return UNKNOWN_STALENESS
        before = samples[first]
        kept_source = before.source and all(
            later.source == before.source and later.received_ns - earlier.sent_ns <= MAX_GAP_NS
            for earlier, later in pairwise(samples[first : last + 1])
        )
        if not kept_source:
            return UNKNOWN_STALENESS
        return before.behind_ns + operation.invoked_ns - before.sent_ns

"""What all workloads have in common: what they are given, how they run, and their verdict.

All workloads of a stage run side by side, each below a directory of its own, in one history. The
checkers of the whole history (one order, real time, watches) know nothing of them; `check` is what
only the workload itself can say: no increment lost, no two holders of one fencing token.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Sequence

    from jepsen_like.cluster.process_cluster import ProcessCluster
    from jepsen_like.workloads.clients import Recorder


LAYERS: Final = ("fleet", "confd", "flannel", "locks")
"""The workloads that run daemons or programs, by name."""
AGENT_TTL_S: Final = 10  # shorter, and a busy machine is taken for lost; longer, and few are struck
MENDED_S: Final = AGENT_TTL_S + 5.0
"""After any single fault everything has to work again by then."""


class Context(NamedTuple):
    cluster: ProcessCluster
    recorder: Recorder
    rng: random.Random
    root: bytes
    """The directory it may use, such as `/c/register`."""
    may_continue: Callable[[], bool]
    """False while the watchers have fallen too far behind to vouch for what happens."""
    rate_per_s: float = 50.0
    """Operations per second of this workload, all its clients together."""
    clients: int = 4
    timeout_s: float = 0.2
    """Of one operation; then its outcome is unknown."""
    clock_error_s: float = 0.5
    """How much earlier than asked for a key may expire, because clocks differ."""
    resuming_streams: bool = True
    """Whether streams may begin in the past, and end when they are slow; a real etcd's may not."""
    late_s: float = 3.0
    """After all faults: how much later than asked for a key may expire."""


class WorkloadVerdict(NamedTuple):
    verdict: str
    """`passed`, `failed` or `unknown`, which is not a pass."""
    text: str
    """In a sentence with its figures."""


def judged(problems: Sequence[str], text: str, done: object) -> WorkloadVerdict:
    """`failed` if there are problems, `unknown` if nothing was `done`, else `passed`."""
    if problems:
        return WorkloadVerdict("failed", "; ".join(problems[:5]))
    return WorkloadVerdict("passed" if done else "unknown", text)


class Workload(Protocol):
    @property
    def name(self) -> str: ...

    async def run(self, stopped: asyncio.Event) -> None:
        """Work until `stopped` is set; errors of servers are recorded, not raised."""

    async def finish(self) -> None:
        """After all faults have ended: the last reads, through a quorum."""

    def check(self) -> WorkloadVerdict:
        """The verdict on what it recorded."""


async def set_within(event: asyncio.Event, seconds: float) -> bool:
    """Wait for an event for so long; whether it is set."""
    try:
        async with asyncio.timeout(seconds):
            return await event.wait()
    except TimeoutError:
        return False

"""The interface of workloads, their context, and the pacing of their clients.

All workloads of a stage run concurrently, each below its own directory, in one history. The
checkers of the whole history (one order, real time, watches) are independent of them; `check` adds
what only the workload knows: no increment lost, no two holders of one fencing token.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

from jepsen_like.check.history import Operation
from jepsen_like.check.result import CheckResult
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.workloads.clients import Client, Recorder
from kvraft.core.store.request import Op

LAYERS: Final = ("fleet", "confd", "flannel", "locks", "jobs")
"""The workloads that run daemons or programs, by name."""
BEGIN_S: Final = 120.0  # for all their interpreters to start together
AGENT_TTL_S: Final = 10  # shorter, and a busy machine counts as lost; longer, and few faults fit
RECOVERY_S: Final = AGENT_TTL_S + 5.0
"""After any single fault everything has to work again by then."""


def always() -> bool:
    """For a load that never has to wait for watchers."""
    return True


class Context(NamedTuple):
    cluster: ProcessCluster
    recorder: Recorder
    rng: random.Random
    root: bytes
    """The directory it may use, such as `/c/register`."""
    may_continue: Callable[[], bool] = always
    """False while the watchers lag too far to observe every change."""
    rate_per_s: float = 50.0
    """Operations per second of this workload, all its clients together."""
    clients: int = 4
    timeout_s: float = 0.2
    """The timeout of one operation, after which its outcome is unknown."""
    clock_error_s: float = 0.5
    """How much earlier than its TTL a key may expire, because clocks differ."""
    resuming_streams: bool = True
    """Whether streams may begin in the past, and end when they are slow; a real etcd's may not."""
    late_s: float = 3.0
    """After all faults: how much later than its TTL a key may expire."""
    fault_times: Callable[[], list[tuple[float, float]]] = list
    """Returns when each fault began and ended, by `time.monotonic`."""


class Workload(Protocol):
    async def run(self, stopped: asyncio.Event) -> None:
        """Work until `stopped` is set; errors of servers are recorded, not raised."""

    async def finish(self) -> None:
        """After all faults have ended: the last reads, through a quorum."""

    def check(self) -> CheckResult:
        """Check what the workload recorded."""


async def set_within(event: asyncio.Event, seconds: float) -> bool:
    """Wait for an event for so long; whether it is set."""
    try:
        async with asyncio.timeout(seconds):
            return await event.wait()
    except TimeoutError:
        return False


type Step = Callable[[], Awaitable[None]]
type ClientStep = Callable[[Client], Awaitable[None]]


class Pace:
    """Spaces a client's operations `interval_s` apart on average; missed turns are dropped.

    Catching up after a stall would hit a cluster that has just recovered with all the missed
    operations at once, and the members share the machine with the load.
    """

    def __init__(self, interval_s: float, rng: random.Random) -> None:
        self._interval_s = interval_s
        self._rng = rng
        self._next_s = asyncio.get_running_loop().time() + rng.uniform(0, interval_s)

    async def turn(self) -> None:
        now_s = asyncio.get_running_loop().time()
        await asyncio.sleep(max(0.0, self._next_s - now_s))
        step_s = self._interval_s * self._rng.uniform(0.5, 1.5)
        self._next_s = max(self._next_s + step_s, now_s)


def clients_of(context: Context, most: int, kind: type[Client] = Client) -> list[Client]:
    """The clients of a workload: as many as it is given, but not more than `most`."""
    return [
        kind(context.cluster, context.recorder, context.rng, context.timeout_s)
        for _ in range(min(most, max(1, context.clients)))
    ]


async def work(context: Context, steps: Sequence[Step], stopped: asyncio.Event) -> None:
    """Take the steps, each again and again and one at a time, at the rate of the context."""
    interval_s = len(steps) / context.rate_per_s

    async def repeat(step: Step) -> None:
        pace = Pace(interval_s, context.rng)
        while not stopped.is_set():
            await pace.turn()
            if context.may_continue():
                await step()

    async with asyncio.TaskGroup() as group:
        for step in steps:
            group.create_task(repeat(step))


class ClientWorkload:
    """Base class of workloads whose clients repeat one step."""

    def __init__(self, context: Context, clients: Sequence[Client], step: ClientStep) -> None:
        self._context = context
        self._clients = clients
        self._step = step

    async def run(self, stopped: asyncio.Event) -> None:
        """See `Workload.run`; in the end all connections are closed."""
        steps = [partial(self._step, client) for client in self._clients]
        await work(self._context, steps, stopped)
        for client in self._clients:
            client.change_member()

    def _operations(self) -> list[Operation]:
        numbers = {client.number for client in self._clients}
        operations = self._context.recorder.history.operations
        return [operation for operation in operations if operation.client in numbers]

    def _requested(self, op: Op, below: bytes) -> list[Operation]:
        return [
            operation
            for operation in self._operations()
            if operation.request is not None
            and operation.request.op == op
            and operation.request.path.startswith(below)
        ]

"""The rate of the clients of a workload; turns that a client has missed are not made up for.

Members share the machine with the load. A generator that caught up after each stall would hit a
cluster that has just recovered with all the missed operations at once.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from jepsen_like.check.history import Operation
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import Context
from kvraft.core.store.request import Op

Step = Callable[[], Awaitable[None]]
ClientStep = Callable[[Client], Awaitable[None]]


class Pace:
    """One turn after the other, `interval_s` apart on average."""

    def __init__(self, interval_s: float, rng: random.Random) -> None:
        self._interval_s = interval_s
        self._rng = rng
        self._next_s = asyncio.get_running_loop().time() + rng.uniform(0, interval_s)

    async def turn(self) -> None:
        now_s = asyncio.get_running_loop().time()
        await asyncio.sleep(max(0.0, self._next_s - now_s))
        step_s = self._interval_s * self._rng.uniform(0.5, 1.5)
        self._next_s = max(self._next_s + step_s, now_s)


def clients_of(context: Context, most: int) -> list[Client]:
    """The clients of a workload: as many as it is given, but not more than `most`."""
    return [
        Client(context.cluster, context.recorder, context.rng, context.timeout_s)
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
    """Base of the workloads whose clients take the same step again and again."""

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

    def _asked_for(self, op: Op, below: bytes) -> list[Operation]:
        return [
            operation
            for operation in self._operations()
            if operation.request is not None
            and operation.request.op == op
            and operation.request.path.startswith(below)
        ]

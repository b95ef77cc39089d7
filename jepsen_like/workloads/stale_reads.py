"""Deliberately stale local reads: the positive control for the linearizability search."""

import asyncio
from functools import partial
from typing import Final

from jepsen_like.check.registers import search_registers
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import Context, work
from kvraft.core.store.request import Op, Request

WRITERS: Final = 2
READERS_PER_MEMBER: Final = 2
WRITES_PER_KEY: Final = 40
READ_TIMEOUT_S: Final = 0.5
CALLS_MAX: Final = 3000  # per key; readers must continue while writes are stalled


class StaleReads:
    """Local reads at every member during writes; stale reads are allowed, and expected.

    A reader stays at its member and retries on timeout. While the member is paused, requests wait
    in the kernel; on resuming it serves them from its old state, unless it receives the newer
    writes first. A key is replaced by a fresh one after some writes, so that the search stays
    short.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        cluster, recorder, rng = context.cluster, context.recorder, context.rng
        self._writers = [Client(cluster, recorder, rng, context.timeout_s) for _ in range(WRITERS)]
        self._readers = [
            (number, Client(cluster, recorder, rng, READ_TIMEOUT_S))
            for number in cluster.numbers()
            for _ in range(READERS_PER_MEMBER)
        ]
        self._writes = 0

    @property
    def _path(self) -> bytes:
        return b"%b/g%d" % (self._context.root, self._writes // WRITES_PER_KEY)

    async def run(self, stopped: asyncio.Event) -> None:
        steps = [partial(self._write, client) for client in self._writers]
        reads = [partial(self._read, number, client) for number, client in self._readers]
        await work(self._context, [*steps, *reads], stopped)
        for client in (*self._writers, *(client for _, client in self._readers)):
            client.change_member()

    async def finish(self) -> None:
        await self._writers[0].last_read(self._path)

    def check(self) -> CheckResult:
        """Always passes: the checkers of the whole history cover this workload."""
        return CheckResult(
            Verdict.PASSED, f"{self._writes} writes; {self.stale_keys()} keys with stale reads"
        )

    def stale_keys(self) -> int:
        """The number of keys whose local reads are not linearizable."""
        clients = {client.number for client in self._writers}
        clients |= {client.number for _, client in self._readers}
        mine = [o for o in self._context.recorder.history.operations if o.client in clients]
        results = search_registers(mine, local=True, clients_max=len(clients), calls_max=CALLS_MAX)
        return sum(result.verdict is Verdict.FAILED for result in results.values())

    async def _write(self, client: Client) -> None:
        self._writes += 1
        await client.write(Request(Op.SET, self._path, client.value()))

    async def _read(self, number: int, client: Client) -> None:
        client.pin_to(number)
        await client.read(self._path)

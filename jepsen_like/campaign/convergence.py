"""The end of a stage: each server must take a write, and all must show the same state.

What clients can read is compared byte for byte. The members compare the rest (hidden keys, users,
member records, the event history) themselves, by digests at one log index.
"""

import time
from pathlib import Path
from typing import Final, NamedTuple

from jepsen_like.base import Violation
from jepsen_like.check.history import Outcome
from jepsen_like.cluster.connection import Response
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.workloads.clients import ROOT, Client
from jepsen_like.workloads.watch_client import wait_for_watchers
from jepsen_like.workloads.workload import Context
from kvraft.core.store.request import Op, Request

SETTLE_LIMIT_S: Final = 60.0
READ_TIMEOUT_S: Final = 10.0
RETRY_S: Final = 0.2
COMPARED: Final = "kvraft_corrupt_check_index"
DIFFERED: Final = "kvraft_corrupt_check_failures_total"


class SharedState(NamedTuple):
    store_index: int
    body: bytes
    seconds: float
    """How long the servers took to converge."""
    compared_index: int = 0
    """The entry of the log at which all had the same digest; 0 if there was nothing to compare."""


class Convergence:
    """Waits until all servers accept writes and have the same state."""

    def __init__(self, context: Context, directory: Path) -> None:
        """If members keep showing different trees, these are saved in `directory`."""
        self._context = context
        self._cluster = context.cluster
        self._recorder = context.recorder
        self._client = Client(context.cluster, context.recorder, context.rng)
        self._directory = directory
        self._deadline = Deadline(SETTLE_LIMIT_S, RETRY_S)

    async def writes(self) -> None:
        """One write through each member. Raises Violation."""
        self._deadline = Deadline(SETTLE_LIMIT_S, RETRY_S)
        for number in self._cluster.servers():
            await self._write_through(number)

    async def same(self) -> SharedState:
        """Wait until all servers and watchers have reached the same state. Raises Violation."""
        began_s = time.monotonic()
        self._deadline = Deadline(SETTLE_LIMIT_S, RETRY_S)
        while True:
            # The index may have moved since the last write: a restarted member published itself, a
            # key expired, or an unrecorded client wrote elsewhere. Only a later event shows that
            # the watchers have seen everything up to there.
            await self._write_through(self._cluster.numbers()[0])
            await wait_for_watchers(self._context, self._recorder.highest_index, self._deadline)
            index, body = await self._agreed()
            if index == self._recorder.highest_index:
                return SharedState(index, body, time.monotonic() - began_s)

    async def compared(self) -> int:
        """Wait for a new comparison of digests; return its log index. Raises Violation."""
        self._deadline = Deadline(SETTLE_LIMIT_S, RETRY_S)
        before = max(await self._everywhere(COMPARED))
        while True:
            entries = await self._everywhere(COMPARED)
            if len(set(entries)) == 1 and entries[0] > before:
                break
            await self._deadline.wait(
                "the members did not compare their digests after all faults ended"
            )
        if any(await self._everywhere(DIFFERED)):
            raise Violation("the members report that their data differs")
        return entries[0]

    async def _everywhere(self, metric: str) -> list[int]:
        while (responses := await self._get_from_all("/metrics")) is None:
            await self._deadline.wait("a member does not respond after all faults ended")
        values = [response.metric(metric) for response in responses]
        return [value for value in values if value is not None]

    async def _write_through(self, number: int) -> None:
        while (await self._write(number)) is not Outcome.OK:
            await self._deadline.wait(
                f"member {number + 1} accepts no write after all faults ended"
            )

    async def _write(self, number: int) -> Outcome:
        self._client.pin_to(number)
        path = b"%b/last%d" % (ROOT, number)
        operation = await self._client.write(Request(Op.SET, path, self._client.value()))
        self._client.change_member()
        return operation.outcome

    async def _agreed(self) -> tuple[int, bytes]:
        while True:
            responses = await self._get_from_all(
                f"/v2/keys{ROOT.decode()}?recursive=true&sorted=true"
            )
            if responses is not None and len({_shown(response) for response in responses}) == 1:
                return _shown(responses[0])
            try:
                await self._deadline.wait("the members did not converge")
            except Violation:
                for number, response in zip(self._cluster.servers(), responses or (), strict=False):
                    (self._directory / f"final-m{number + 1}.json").write_bytes(response.body)
                raise

    async def _get_from_all(self, target: str) -> list[Response] | None:
        return await self._cluster.get_all(self._cluster.servers(), target, READ_TIMEOUT_S)


def _shown(response: Response) -> tuple[int, bytes]:
    return int(response.headers.get("x-etcd-index", "0")), response.body

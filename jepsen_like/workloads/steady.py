"""Clients that write continuously, to measure the cluster's pauses.

Each starts at a member of its own, and moves to the next if that does not respond within a typical
application timeout. Every write creates a key, which must exist in the end.
"""

import time
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from typing import Final

from jepsen_like.check import perf
from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.result import CheckResult
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import ClientWorkload, Context
from kvraft.core.store.request import Op, Request

RESPONSE_TIMEOUT_S: Final = 3.0  # until a client tries the next member
RATE_PER_S: Final = 100.0  # per client, so pauses are measured to 10 ms
ALL_WRITE_S: Final = 30.0
LONGEST_S: Final = 10.0  # that a client may wait for an acknowledged write, whatever happens


class StickyClient(Client):
    """Stays with its member while that responds, then tries the others in order."""

    def change_member(self) -> None:
        self.hang_up()
        members = self._cluster.numbers()
        self._member = min((n for n in members if n > self._member), default=members[0])


class Steady(ClientWorkload):
    def __init__(self, context: Context, longest_s: float = LONGEST_S) -> None:
        """`longest_s` is the maximum wait of a client for its next acknowledged write."""
        members = context.cluster.numbers()
        context = context._replace(rate_per_s=RATE_PER_S * len(members))
        clients = [
            StickyClient(context.cluster, context.recorder, context.rng, RESPONSE_TIMEOUT_S)
            for _ in members
        ]
        for client, member in zip(clients, members, strict=True):
            client.pin_to(member)
        super().__init__(context, clients, self._act)
        self.pauses_s: dict[str, float] = {}
        """The longest wait of a client, by phase of the test."""
        self._longest_s = longest_s
        self._acknowledged_ns = dict.fromkeys((client.number for client in clients), 0)
        self._found: Mapping[bytes, tuple[bytes | None, int]] = {}

    async def during(self, name: str, change: Awaitable[None]) -> None:
        """Note how long clients wait while something is done to the cluster."""
        await self.all_write()
        began_ns = time.monotonic_ns()
        await change
        await self.all_write()
        self.pauses_s[name] = self._longest_pause_s(began_ns, time.monotonic_ns())

    def _longest_pause_s(self, began_ns: int, ended_ns: int) -> float:
        operations = self._operations()
        return max(
            longest_pause_s(operations, client.number, began_ns, ended_ns)
            for client in self._clients
        )

    async def all_write(self) -> None:
        """Wait until each client has had one more write acknowledged. Raises Violation."""
        now_ns = time.monotonic_ns()
        deadline = Deadline(ALL_WRITE_S)
        while min(self._acknowledged_ns.values()) < now_ns:
            await deadline.wait("a client finds no member that accepts its writes")

    async def finish(self) -> None:
        self._found = await self._clients[0].final_tree(self._context.root)

    def lost(self) -> list[bytes]:
        return lost(self._operations(), self._found)

    def check(self) -> CheckResult:
        """Whether every key is there, and no client had to wait for too long.

        Pauses count while something was done by `during`, or else over the whole run.
        """
        if not self.pauses_s:
            requested = self._operations()
            self.pauses_s["in all"] = self._longest_pause_s(
                requested[0].invoked_ns, requested[-1].invoked_ns
            )
        problems = [f"{path.decode()} is lost" for path in self.lost()] + [
            f"a client waited for {pause_s:.2f} s: {name}"
            for name, pause_s in self.pauses_s.items()
            if pause_s > self._longest_s
        ]
        return CheckResult.from_problems(problems, f"{len(self._found)} keys exist", self._found)

    async def _act(self, client: Client) -> None:
        value = client.value()
        path = b"%b/%b" % (self._context.root, value)
        operation = await client.write(Request(Op.SET, path, value))
        if operation.outcome is Outcome.OK:
            self._acknowledged_ns[client.number] = operation.ended_ns


def longest_pause_s(
    operations: Sequence[Operation], client: int, began_ns: int, ended_ns: int
) -> float:
    """The longest time without an acknowledged write of this client, others' do not count."""
    own = [operation for operation in operations if operation.client == client]
    ends_ns = perf.acknowledged(own, began_ns, ended_ns)
    return perf.longest_gap_s(ends_ns, began_ns, ended_ns)


def lost(
    operations: Iterable[Operation], found: Mapping[bytes, tuple[bytes | None, int]]
) -> list[bytes]:
    """Keys whose write was acknowledged, and that are not there as it left them."""
    return [
        operation.request.path
        for operation in operations
        if operation.request is not None
        and operation.outcome is Outcome.OK
        and found.get(operation.request.path) != (operation.request.value, operation.index)
    ]

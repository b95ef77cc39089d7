"""Registers that are read, written and swapped, and checked without using indexes.

Reads, writes and compare-and-swaps each make up a third of the operations on ten keys. Each key's
history goes to the linearizability search. That is exponential at worst, so few clients share a key
and it is replaced by a fresh one after some operations. Half of the reads are quorum reads and take
part in the search; local reads are checked only by their index, like the rest of the history.
"""

from typing import Final

from jepsen_like.check.history import Outcome
from jepsen_like.check.linearizability import SearchResult
from jepsen_like.check.registers import search_registers
from jepsen_like.check.result import CheckResult, Verdict, worst
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import ClientWorkload, Context, clients_of
from kvraft.core.store.request import Op, Request

KEYS: Final = 10
CLIENTS: Final = 5
OPERATIONS_PER_KEY: Final = 200
UNKNOWN_PER_KEY: Final = 8  # each doubles the search space
NEVER_WRITTEN: Final = b"nobody wrote this"


class Slot:
    """A register's current key, and its last known value."""

    def __init__(self, root: bytes, number: int) -> None:
        self._prefix = b"%b/k%d" % (root, number)
        self._generation = 0
        self._operations = 0
        self.unknown = 0
        self.path = self._prefix + b"-0"
        self.seen = NEVER_WRITTEN

    def take(self) -> bytes:
        if self._operations == OPERATIONS_PER_KEY or self.unknown >= UNKNOWN_PER_KEY:
            self._generation += 1
            self._operations = self.unknown = 0
            self.path = b"%b-%d" % (self._prefix, self._generation)
            self.seen = NEVER_WRITTEN
        self._operations += 1
        return self.path


class Register(ClientWorkload):
    def __init__(self, context: Context, kind: type[Client] = Client) -> None:
        super().__init__(context, clients_of(context, CLIENTS, kind), self._act)
        self._slots = [Slot(context.root, number) for number in range(KEYS)]

    async def finish(self) -> None:
        """The last keys are read once more."""
        for slot in self._slots:
            await self._clients[0].last_read(slot.path)

    def check(self) -> CheckResult:
        return summary(search_registers(self._operations()))

    async def _act(self, client: Client) -> None:
        rng = self._context.rng
        slot = rng.choice(self._slots)
        path = slot.take()
        kind = rng.randrange(3)
        if kind == 0:
            operation = await client.read(path, quorum=rng.random() < 0.5)
        elif kind == 1:
            operation = await client.write(Request(Op.SET, path, client.value()))
        else:
            request = Request(Op.COMPARE_AND_SWAP, path, client.value(), prev_value=slot.seen)
            operation = await client.write(request)
        if operation.outcome is Outcome.UNKNOWN and slot.path == path:
            slot.unknown += 1
        if operation.outcome is Outcome.OK and slot.path == path and operation.node_value:
            slot.seen = operation.node_value


def summary(results: dict[bytes, SearchResult]) -> CheckResult:
    """Combine the searches of all keys; the worst one counts."""
    if not results:
        return CheckResult(Verdict.UNKNOWN, "no operation was recorded")
    verdict = worst(result.verdict for result in results.values())
    if verdict is Verdict.PASSED:
        steps = sum(result.steps for result in results.values())
        return CheckResult(verdict, f"{len(results)} keys linearizable, {steps} steps of search")
    bad = [path for path, result in results.items() if result.verdict is verdict]
    text = f"{len(bad)} keys, the first {bad[0].decode()}: {results[bad[0]].explanation}"
    return CheckResult(verdict, text)

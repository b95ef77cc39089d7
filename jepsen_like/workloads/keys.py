"""Every kind of write and read on a few keys and one queue, in any order.

It has no invariant of its own: the checkers of the whole history check it.
"""

from collections import Counter
from typing import Final

from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.result import CheckResult
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import ClientWorkload, Context
from kvraft.core.store.request import Op, Request

KEYS: Final = 10
SWITCH_SHARE: Final = 0.01  # how often a client switches to another member for no reason

# operation, or None for a read -> how often
MIX: Final[dict[Op | None, int]] = {
    Op.SET: 30,
    Op.COMPARE_AND_SWAP: 20,
    Op.CREATE: 6,
    Op.UPDATE: 6,
    Op.CREATE_IN_ORDER: 10,
    Op.DELETE: 7,
    Op.COMPARE_AND_DELETE: 5,
    None: 16,
}


def keys_below(root: bytes) -> list[bytes]:
    return [b"%b/k%d" % (root, number) for number in range(KEYS)]


def queue_below(root: bytes) -> bytes:
    return b"%b/queue" % root


class KeyWriter(Client):
    """A client that draws its operations from `MIX`."""

    def __init__(self, context: Context) -> None:
        super().__init__(context.cluster, context.recorder, context.rng, context.timeout_s)
        self._keys = keys_below(context.root)
        self._queue = queue_below(context.root)
        self._seen: dict[bytes, tuple[bytes, int]] = {}

    async def step(self) -> None:
        request = self._draw()
        if request is not None:
            operation = await self.write(request)
        else:
            operation = await self.read(
                self._rng.choice(self._keys), quorum=self._rng.random() < 0.5
            )
        self._learn(operation)
        if self._rng.random() < SWITCH_SHARE:
            self.change_member()

    def _learn(self, operation: Operation) -> None:
        completed = operation.outcome in (Outcome.OK, Outcome.REFUSED)
        if completed and operation.node_value is not None:
            self._seen[operation.node_path] = (operation.node_value, operation.node_modified)

    def _draw(self) -> Request | None:
        rng = self._rng
        path = rng.choice(self._keys)
        op = rng.choices(list(MIX), list(MIX.values()))[0]
        if op is None:
            return None
        if op is Op.CREATE_IN_ORDER:
            return Request(op, self._queue, self.value())
        if op is Op.DELETE:
            return Request(op, path)
        value, modified = self._seen.get(path, (b"nobody wrote this", 1))
        if op is Op.COMPARE_AND_DELETE:
            return Request(op, path, prev_value=value)
        request = Request(op, path, self.value())
        if op is Op.COMPARE_AND_SWAP:
            by_index = rng.random() < 0.5
            expected = {"prev_index": modified} if by_index else {"prev_value": value}
            request = request._replace(**expected)
        return request


class Keys(ClientWorkload):
    def __init__(self, context: Context) -> None:
        writers = [KeyWriter(context) for _ in range(context.clients)]
        super().__init__(context, writers, self._act)

    async def _act(self, client: Client) -> None:
        assert isinstance(client, KeyWriter)
        await client.step()

    async def finish(self) -> None:
        """Nothing is left to be read."""

    def check(self) -> CheckResult:
        """Only figures: the history's checkers give the verdict."""
        outcomes = Counter(operation.outcome for operation in self._operations())
        done = outcomes[Outcome.OK] + outcomes[Outcome.REFUSED]
        text = f"{outcomes.total()} operations on {KEYS} keys and a queue, {done} completed"
        return CheckResult.from_problems((), text, done)

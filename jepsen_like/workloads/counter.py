"""Two counters: one by compare-and-swap on a key, one by in-order keys.

The final count must include every acknowledged increment, and otherwise only increments of unknown
outcome. The swapped value contains its writer as well as the number, so that it is unique.
"""

from typing import Final

from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.result import CheckResult
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import ClientWorkload, Context, clients_of
from kvraft.core.store.request import Op, Request

CLIENTS: Final = 4
LAST_ATTEMPTS: Final = 50
ORDERED_SHARE: Final = 0.3  # of the increments; their keys stay


class Counter(ClientWorkload):
    def __init__(self, context: Context) -> None:
        super().__init__(context, clients_of(context, CLIENTS), self._act)
        self._swapped = context.root + b"/swapped"
        self._ordered = context.root + b"/ordered"
        self._total: bytes | None = None
        self._keys: dict[bytes, bytes | None] = {}

    async def finish(self) -> None:
        """Count once more, and read the number and the keys."""
        client = self._clients[0]
        for _ in range(LAST_ATTEMPTS):
            done = await self._swap(client)
            if done.request is not None and done.outcome is Outcome.OK:
                break
        self._total = (await client.last_read(self._swapped)).node_value
        tree = await client.final_tree(self._ordered)
        self._keys = {path: value for path, (value, _) in tree.items()}

    def check(self) -> CheckResult:
        swaps = self._requested(Op.COMPARE_AND_SWAP, self._swapped)
        posts = self._requested(Op.CREATE_IN_ORDER, self._ordered)
        problems = check_total(self._total, swaps) + check_keys(self._keys, posts)
        acknowledged = _count(swaps, Outcome.OK) + _count(posts, Outcome.OK)
        unknown = _count(swaps, Outcome.UNKNOWN) + _count(posts, Outcome.UNKNOWN)
        counted = number_of(self._total) + len(self._keys)
        text = f"{counted} counted, {acknowledged} acknowledged, {unknown} of unknown outcome"
        return CheckResult.from_problems(problems, text, acknowledged)

    async def _act(self, client: Client) -> None:
        if self._context.rng.random() < ORDERED_SHARE:
            await client.write(Request(Op.CREATE_IN_ORDER, self._ordered, client.value()))
        else:
            await self._swap(client)

    async def _swap(self, client: Client) -> Operation:
        """Read and swap; returns the write, or the read if there was nothing to swap."""
        found = await client.read(self._swapped, quorum=True)
        if found.outcome is Outcome.REFUSED:
            await client.write(Request(Op.CREATE, self._swapped, b"0 " + client.value()))
        if found.outcome is not Outcome.OK or found.node_value is None:
            return found
        value = b"%d %b" % (number_of(found.node_value) + 1, client.value())
        return await client.write(
            Request(Op.COMPARE_AND_SWAP, self._swapped, value, prev_value=found.node_value)
        )


def number_of(value: bytes | None) -> int:
    """The number encoded in a value of the swapped key; 0 if there is none."""
    return int(value.split()[0]) if value else 0


def check_total(total: bytes | None, swaps: list[Operation]) -> list[str]:
    least = _count(swaps, Outcome.OK)
    most = least + _count(swaps, Outcome.UNKNOWN)
    if least <= number_of(total) <= most:
        return []
    return [f"the counter is at {total!r}, acknowledged {least}, possible {most}"]


def check_keys(keys: dict[bytes, bytes | None], posts: list[Operation]) -> list[str]:
    requested = {
        post.request.value: post
        for post in posts
        if post.request is not None and post.outcome in (Outcome.OK, Outcome.UNKNOWN)
    }
    problems = [
        f"lost: {post.describe()}"
        for value, post in requested.items()
        if post.outcome is Outcome.OK and keys.get(post.node_path) != value
    ]
    values = list(keys.values())
    problems += [
        f"no client requested {key!r}" for key, value in keys.items() if value not in requested
    ]
    if len(set(values)) < len(values):
        problems.append("an increment was applied twice")
    return problems


def _count(operations: list[Operation], outcome: Outcome) -> int:
    return sum(operation.outcome is outcome for operation in operations)

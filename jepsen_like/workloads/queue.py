"""A queue of in-order keys: producers append, and consumers remove the smallest key.

A consumer does a quorum read and removes the first key by compare-and-delete. No acknowledged item
may be lost or taken twice, keys must be in real-time order, and no read may show a head while an
older item is waiting.
"""

import heapq
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.responses import sweep
from jepsen_like.check.result import CheckResult
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import ClientWorkload, Context, clients_of
from kvraft.core.store.request import Op, Request

CLIENTS: Final = 4
LONGEST: Final = 40  # then producers consume; each read returns the whole queue
LAST_ATTEMPTS: Final = 50
NEVER_NS: Final = 1 << 62


class ShownHead(NamedTuple):
    """The head of the queue as a consumer was shown it."""

    invoked_ns: int
    ended_ns: int
    head: bytes


class QueueJournal:
    def __init__(self) -> None:
        self.pushes: list[Operation] = []
        self.takes: list[Operation] = []
        self.reads: list[ShownHead] = []


class Queue(ClientWorkload):
    def __init__(self, context: Context) -> None:
        super().__init__(context, clients_of(context, CLIENTS), self._act)
        self._path = context.root + b"/items"
        self._reads: list[ShownHead] = []
        self._length = 0
        self._left: dict[bytes, bytes | None] = {}

    async def finish(self) -> None:
        """Append once more, take once more, and read what is left."""
        client = self._clients[0]
        await client.last_write(lambda: Request(Op.CREATE_IN_ORDER, self._path, client.value()))
        for _ in range(LAST_ATTEMPTS):
            if await self._take(client):
                break
        tree = await self._clients[0].final_tree(self._path)
        self._left = {path: value for path, (value, _) in tree.items()}

    def check(self) -> CheckResult:
        journal = QueueJournal()
        journal.pushes = self._requested(Op.CREATE_IN_ORDER, self._path)
        journal.takes = self._requested(Op.COMPARE_AND_DELETE, self._path)
        journal.reads = self._reads
        problems = check_items(journal.pushes, journal.takes, self._left) + check_heads(journal)
        pushed = Counter(push.outcome for push in journal.pushes)
        taken = Counter(take.outcome for take in journal.takes)
        text = (
            f"{pushed[Outcome.OK]} appended (and {pushed[Outcome.UNKNOWN]} possibly), "
            f"{taken[Outcome.OK]} taken (and {taken[Outcome.UNKNOWN]} possibly), "
            f"{len(self._left)} left, {len(journal.reads)} reads of the head"
        )
        return CheckResult.from_problems(problems, text, taken[Outcome.OK])

    async def _act(self, client: Client) -> None:
        if self._length < LONGEST and self._context.rng.random() < 0.5:
            await client.write(Request(Op.CREATE_IN_ORDER, self._path, client.value()))
        else:
            await self._take(client)

    async def _take(self, client: Client) -> bool:
        """Read the head and remove it; return True if that was acknowledged."""
        read = await client.read_directory(self._path, recursive=True)
        if read.outcome not in (Outcome.OK, Outcome.REFUSED):
            return False
        items = read.tree or {}
        self._length = len(items)
        if not items:
            return False
        head = min(items)
        self._reads.append(ShownHead(read.invoked_ns, read.ended_ns, head))
        value, modified = items[head]
        take = Request(Op.COMPARE_AND_DELETE, head, prev_index=modified)
        if value and self._context.rng.random() < 0.5:
            take = Request(Op.COMPARE_AND_DELETE, head, prev_value=value)
        return (await client.write(take)).outcome is Outcome.OK


def check_items(
    pushes: Sequence[Operation], takes: Sequence[Operation], left: Mapping[bytes, bytes | None]
) -> list[str]:
    """Find items that were lost, taken twice, never appended, or out of order."""
    appended = {push.node_path: push for push in pushes if push.outcome is Outcome.OK}
    maybe = {_value(push) for push in pushes if push.outcome is Outcome.UNKNOWN}
    taken = Counter(_path(take) for take in takes if take.outcome is Outcome.OK)
    tried = {_path(take) for take in takes if take.outcome is Outcome.UNKNOWN}
    problems = [f"taken {n} times: {path!r}" for path, n in taken.items() if n > 1]
    problems += [f"taken, but still in the queue: {path!r}" for path in left if path in taken]
    problems += [
        f"lost: {push.describe()}"
        for path, push in appended.items()
        if path not in taken and path not in tried and path not in left
    ]
    shown = dict(left) | {
        _path(take): take.previous[0]
        for take in takes
        if take.outcome is Outcome.OK and take.previous is not None
    }
    for path, value in shown.items():
        if path in appended and value != _value(appended[path]):
            problems.append(f"{path!r} held {value!r}: {appended[path].describe()}")
        elif path not in appended and value not in maybe:
            problems.append(f"no client appended {value!r} at {path!r}")
    return problems + _check_order(list(appended.values()))


def _check_order(appended: list[Operation]) -> list[str]:
    """A producer that began after another had ended must have got a larger key."""
    largest = b""
    for push, ended in sweep(appended, lambda o: o.invoked_ns, lambda o: o.ended_ns):
        largest = max([largest, *(other.node_path for other in ended)])
        if push.node_path <= largest:
            return [f"{largest!r} had been appended before: {push.describe()}"]
    return []


def check_heads(journal: QueueJournal) -> list[str]:
    """Whether a head was shown although something older was certainly waiting."""
    tried_ns: dict[bytes, int] = {}
    for take in journal.takes:
        path = _path(take)
        tried_ns[path] = min(tried_ns.get(path, NEVER_NS), take.invoked_ns)
    pushes = sorted(
        (push for push in journal.pushes if push.outcome is Outcome.OK),
        key=lambda push: push.ended_ns,
    )
    waiting: list[bytes] = []
    place = 0
    for read in sorted(journal.reads):
        while place < len(pushes) and pushes[place].ended_ns < read.invoked_ns:
            heapq.heappush(waiting, pushes[place].node_path)
            place += 1
        while waiting and tried_ns.get(waiting[0], NEVER_NS) <= read.invoked_ns:
            heapq.heappop(waiting)
        older = _certainly_waiting(waiting, tried_ns, read)
        if older:
            return [f"the head was shown as {read.head!r} while {older!r} was waiting"]
    return []


def _certainly_waiting(
    waiting: list[bytes], tried_ns: Mapping[bytes, int], read: ShownHead
) -> bytes:
    """An item older than the head that no consumer had begun to take when the read ended."""
    older: Iterable[bytes] = (path for path in waiting if path < read.head)
    return next((path for path in older if tried_ns.get(path, NEVER_NS) > read.ended_ns), b"")


def _path(take: Operation) -> bytes:
    assert take.request is not None
    return take.request.path


def _value(push: Operation) -> bytes:
    assert push.request is not None
    return push.request.value

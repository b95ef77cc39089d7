"""Programs that follow keys with the client's watch while others write them.

Some are fast and some are slow. Some follow one key, others the whole tree. Some sleep while the
members forget what they missed, and some end their watch and begin another one where it ended.

In the end the order of all changes is known. Each consumer must have been told every change of its
keys exactly once and in order. What it missed has to lie in the range of an explicit Resync, whose
tree has to be the state of that index. Consumers that keep up are told of no Resync.
"""

from __future__ import annotations

import asyncio
import random
from bisect import bisect_right
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from jepsen_like.base import Violation
from jepsen_like.check.coverage import merge
from jepsen_like.check.explain import Explanation
from jepsen_like.check.history import Operation
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.cluster.deadline import Deadline, end_tasks
from jepsen_like.workloads.clients import Recorder
from jepsen_like.workloads.keys import Keys, keys_below, queue_below
from jepsen_like.workloads.memberwatches import MemberWatches
from jepsen_like.workloads.workload import Context
from kvraft.client.client import Client
from kvraft.client.model import KeyNode, Resync, WatchEvent
from kvraft.core.store.request import Op, Request

FORGOTTEN: Final = 1500  # changes during a sleep: more than the 1000 that members remember
WAKE_EVENTS: Final = 100  # events that a sleeper takes before it sleeps again
KEEP_UP: Final = 400  # changes that the fast consumer may lag before the writers wait for it
SLOW_S: Final = 0.03
LEAVES: Final = 0.01  # how often a returning consumer ends its watch
CATCH_UP_S: Final = 60.0
POLL_S: Final = 0.05


class KeyChange(NamedTuple):
    """One change of a key in the order that all answers and watches together show."""

    at: int
    key: str
    action: str
    value: str | None
    event: dict[str, Any] | None
    """As a raw watch has seen it, if one has."""


class Consumer:
    """Follows a key, or all below it, and notes what it is told."""

    def __init__(
        self, name: str, client: Client, key: str, rng: random.Random, *, recursive: bool = False
    ) -> None:
        self.name = name
        self.key = key
        self.recursive = recursive
        self.begin = 0
        self.position = 0
        self.items: list[WatchEvent | Resync] = []
        self.hurry = False  # the load is over
        self._client = client
        self._rng = rng

    async def run(self, begin: int) -> None:
        """Follow all changes after this index until cancelled."""
        self.begin = self.position = begin
        async with self._client:
            while True:
                async with self._client.watch(
                    self.key, recursive=self.recursive, after_index=self.position
                ) as watch:
                    async for item in watch:
                        self.items.append(item)
                        self.position = item.index
                        await self.pace()
                        if self.leaves():
                            break

    async def pace(self) -> None:
        """Take time before the next event."""

    def leaves(self) -> bool:
        """Whether to end the watch here, and to begin another one."""
        return False

    def wants(self, key: str) -> bool:
        return key == self.key or (self.recursive and key.startswith(f"{self.key}/"))

    def resyncs(self) -> list[Resync]:
        return [item for item in self.items if isinstance(item, Resync)]


class Slow(Consumer):
    """Falls behind again and again."""

    async def pace(self) -> None:
        if not self.hurry:
            await asyncio.sleep(self._rng.uniform(0, SLOW_S))


class Sleeper(Consumer):
    """Stops for longer than members remember, then keeps up for a while."""

    def __init__(self, *arguments: Any, recorder: Recorder, **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self._recorder = recorder
        self._taken = WAKE_EVENTS

    async def pace(self) -> None:
        self._taken += 1
        if self._taken < WAKE_EVENTS:
            return
        self._taken = 0
        goal = self._recorder.highest_index + FORGOTTEN
        while self._recorder.highest_index < goal and not self.hurry:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)


class Returning(Consumer):
    """Ends its watch now and then, and begins another one where that ended."""

    def leaves(self) -> bool:
        return self._rng.random() < LEAVES


class Consumers(Keys):
    name = "consumers"

    def __init__(self, context: Context) -> None:
        super().__init__(context._replace(may_continue=self._may_continue))
        self._others_may_continue = context.may_continue
        self._member_watches = MemberWatches(context)
        self._tasks: list[asyncio.Task[None]] = []
        root, rng = context.root.decode(), context.rng
        urls = context.cluster.client_urls()
        keys = [key.decode() for key in keys_below(context.root)]

        def one(
            name: str, key: str, kind: type[Consumer] = Consumer, most: int = len(urls), **how: Any
        ) -> Consumer:
            return kind(name, Client(urls[:most], rng=rng), key, rng, **how)

        self._fast = one("tree", root, recursive=True)
        self._last = f"{root}/last"
        recorder = context.recorder
        self._consumers = [
            self._fast,
            one("queue", queue_below(context.root).decode(), recursive=True),
            *(one(f"key {key}", key) for key in keys[:2]),
            one("quiet", self._last),  # it is written only at the very end
            one("returning", keys[2], Returning),
            one("alone", keys[3], most=1),  # it has to wait for its only endpoint
            one("slow", root, Slow, recursive=True),
            one("slow key", keys[4], Slow),
            one("sleeper", root, Sleeper, recursive=True, recorder=recorder),
            one("sleeper key", keys[5], Sleeper, recorder=recorder),
        ]

    def _may_continue(self) -> bool:
        behind = self._context.recorder.highest_index - self._fast.position
        return behind < KEEP_UP and self._others_may_continue()

    async def run(self, stopped: asyncio.Event) -> None:
        self._member_watches.start()
        begin = (await self._clients[0].last_read(self._context.root)).index
        self._tasks = [asyncio.create_task(one.run(begin)) for one in self._consumers]
        await super().run(stopped)

    async def finish(self) -> None:
        """Write once more, and wait until all consumers have been told everything."""
        for consumer in self._consumers:
            consumer.hurry = True
        client = self._clients[0]
        last = await client.last_write(
            lambda: Request(Op.SET, self._last.encode(), client.value()),
        )
        deadline = Deadline(CATCH_UP_S, POLL_S)
        while self._member_watches.behind(last.index):
            await deadline.wait("a watch does not catch up after all faults ended")
        newest: dict[str, int] = {}
        for seen in self._member_watches.events():
            key = seen.key.decode()
            newest[key] = max(newest.get(key, 0), seen.change_index)
        for one in self._consumers:
            goal = max((index for key, index in newest.items() if one.wants(key)), default=0)
            while one.position < goal:
                await deadline.wait(
                    f"consumer {one.name} is at {one.position}, not {goal}, after all faults ended"
                )
        await self._member_watches.stop()
        for failure in await end_tasks(self._tasks):
            raise failure

    def check(self) -> CheckResult:
        """Compare what each consumer was told with the order of all changes."""
        try:
            return CheckResult(Verdict.PASSED, self._compared())
        except Violation as violation:
            return CheckResult(Verdict.FAILED, str(violation))

    def _compared(self) -> str:
        order = changes(Explanation(self._operations(), merge(self._member_watches.sessions())))
        for consumer in self._consumers:
            check_events(consumer, order)
        check_trees(self._consumers, order)
        if self._fast.resyncs():
            raise Violation("a consumer that kept up was told to start over")
        told = sum(len(consumer.items) for consumer in self._consumers)
        resyncs = sum(len(consumer.resyncs()) for consumer in self._consumers)
        return (
            f"{len(order)} changes, {told} times told to {len(self._consumers)} consumers, "
            f"{resyncs} times as a Resync"
        )


# --- the check ----------------------------------------------------------------------------------


def changes(explanation: Explanation) -> list[KeyChange]:
    """All changes in their order."""
    found = []
    for index, operation in sorted(explanation.by_index.items()):
        seen = explanation.coverage.events.get(index)
        found.append(_acknowledged(index, operation) if seen is None else _seen(seen.document))
    return found


def _seen(event: dict[str, Any]) -> KeyChange:
    node = event["node"]
    return KeyChange(node["modifiedIndex"], node["key"], event["action"], node.get("value"), event)


def _acknowledged(index: int, operation: Operation) -> KeyChange:
    """A change that no raw watch has seen, as its writer was told it."""
    value = None if operation.node_value is None else operation.node_value.decode()
    return KeyChange(index, operation.node_path.decode(), operation.action, value, None)


def check_events(consumer: Consumer, order: list[KeyChange]) -> None:
    """Every change once and in order, but for what a Resync covers. Raises Violation."""
    who = f"consumer {consumer.name} of {consumer.key}"
    mine = {change.at: change for change in order if consumer.wants(change.key)}
    indices = sorted(mine)
    position = consumer.begin
    for item in consumer.items:
        if isinstance(item, Resync):
            if item.index < position:
                raise Violation(f"{who}: a Resync goes back from {position} to {item.index}")
            position = item.index
            continue
        if item.index <= position:
            raise Violation(f"{who}: {item.index} ({item.key}) was told again, after {position}")
        missed = indices[bisect_right(indices, position) : bisect_right(indices, item.index - 1)]
        if missed:
            raise Violation(f"{who}: not told of {missed[:10]} between {position} and {item.index}")
        if item.index not in mine:
            raise Violation(f"{who}: was told of {item}, which is no change of its keys")
        _compare(who, item, mine[item.index])
        position = item.index
    missed = [index for index in indices if index > position]
    if missed:
        raise Violation(f"{who}: not told of {missed[:10]}, its last was {position}")


def _compare(who: str, event: WatchEvent, change: KeyChange) -> None:
    told = (event.key, event.action, event.value)
    if told != (change.key, change.action, change.value):
        raise Violation(f"{who}: at {event.index} was told {told}, it was {change}")
    if change.event is not None:
        previous = change.event.get("prevNode")
        expected = None if previous is None else (previous["value"], previous["modifiedIndex"])
        found = event.prev_node and (event.prev_node.value, event.prev_node.modified_index)
        if found != expected or event.node.created_index != change.event["node"]["createdIndex"]:
            raise Violation(f"{who}: at {event.index} was told {event}, it was {change.event}")


def check_trees(consumers: Iterable[Consumer], order: list[KeyChange]) -> None:
    """The tree of each Resync is the state of its index. Raises Violation."""
    waiting = [(resync.index, one, resync) for one in consumers for resync in one.resyncs()]
    waiting.sort(key=lambda entry: entry[0])
    state: dict[str, tuple[str, int]] = {}
    done = 0
    for index, consumer, resync in waiting:
        while done < len(order) and order[done].at <= index:
            _apply(state, order[done])
            done += 1
        expected = {key: entry for key, entry in state.items() if consumer.wants(key)}
        found = files_of(resync.node)
        if found != expected:
            keys = sorted(expected.keys() | found.keys())
            wrong = [(k, found.get(k), expected.get(k)) for k in keys]
            wrong = [entry for entry in wrong if entry[1] != entry[2]]
            raise Violation(
                f"consumer {consumer.name}: the tree of the Resync at {index} is wrong in "
                f"{len(wrong)} keys, first (key, found, expected): {wrong[:3]}"
            )


def _apply(state: dict[str, tuple[str, int]], change: KeyChange) -> None:
    if change.action in ("delete", "compareAndDelete", "expire"):
        state.pop(change.key, None)
    else:
        state[change.key] = (change.value or "", change.at)


def files_of(node: KeyNode | None) -> dict[str, tuple[str, int]]:
    """Value and version of every file in a tree."""
    nodes = () if node is None else node.walk()
    return {one.key: (one.value or "", one.modified_index) for one in nodes if not one.dir}

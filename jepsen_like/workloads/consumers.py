"""Consumers that follow keys with the client library's watch while others write them.

Some are fast and some slow; some watch one key, others the whole tree. Some sleep until the members
have cleared the events they missed, and some close their watch and open another where it stopped.

Each consumer must receive every change of its keys exactly once and in order. Missed changes must
be covered by an explicit Resync, whose tree must be the state at its index. Consumers that keep up
must receive no Resync.
"""

import asyncio
import random
from typing import Any, Final

from jepsen_like.base import Violation
from jepsen_like.check.coverage import merge
from jepsen_like.check.explain import Explanation
from jepsen_like.check.history import ANY_INDEX, Delivered, Watch
from jepsen_like.check.model import Change, Model
from jepsen_like.check.replay import replay
from jepsen_like.check.result import CheckResult
from jepsen_like.check.watches import check_watches
from jepsen_like.cluster.deadline import Deadline, end_tasks
from jepsen_like.workloads.clients import Recorder
from jepsen_like.workloads.keys import Keys, keys_below, queue_below
from jepsen_like.workloads.watch_client import wait_for_watchers
from jepsen_like.workloads.workload import Context
from kvraft.client.client import Client
from kvraft.client.model import Resync, WatchEvent
from kvraft.core.store.request import Op, Request

FORGOTTEN: Final = 1500  # changes during a sleep: more than the 1000 that members remember
WAKE_EVENTS: Final = 100  # events that a sleeper takes before it sleeps again
KEEP_UP: Final = 400  # changes that the fast consumer may lag before the writers wait for it
SLOW_S: Final = 0.03
SWITCH_SHARE: Final = 0.01  # how often a returning consumer ends its watch
CATCH_UP_S: Final = 60.0
POLL_S: Final = 0.05


class Consumer:
    """Watches a key or a directory, and records what it receives."""

    def __init__(
        self, name: str, client: Client, key: str, rng: random.Random, *, recursive: bool = False
    ) -> None:
        self.name = name
        self.key = key
        self.recursive = recursive
        self.begin = 0
        self.position = 0
        self.items: list[WatchEvent | Resync] = []
        self.draining = False  # the load is over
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
        if not self.draining:
            await asyncio.sleep(self._rng.uniform(0, SLOW_S))


class Sleeper(Consumer):
    """Sleeps until its position has left the event history, then keeps up for a while."""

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
        while self._recorder.highest_index < goal and not self.draining:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)


class Returning(Consumer):
    """A consumer that occasionally closes its watch, and opens another at the same position."""

    def leaves(self) -> bool:
        return self._rng.random() < SWITCH_SHARE


class Consumers(Keys):
    def __init__(self, context: Context) -> None:
        super().__init__(context._replace(may_continue=self._may_continue))
        self._others_may_continue = context.may_continue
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
        begin = (await self._clients[0].last_read(self._context.root)).index
        self._tasks = [asyncio.create_task(one.run(begin)) for one in self._consumers]
        await super().run(stopped)

    async def finish(self) -> None:
        """Write once more, and wait until all consumers have received everything."""
        for consumer in self._consumers:
            consumer.draining = True
        client = self._clients[0]
        last = await client.last_write(
            lambda: Request(Op.SET, self._last.encode(), client.value()),
        )
        deadline = Deadline(CATCH_UP_S, POLL_S)
        await wait_for_watchers(self._context, last.index, deadline)
        newest: dict[str, int] = {}
        for seen in self._context.recorder.events.values():
            key = seen.key.decode()
            newest[key] = max(newest.get(key, 0), seen.change_index)
        for one in self._consumers:
            goal = max((index for key, index in newest.items() if one.wants(key)), default=0)
            while one.position < goal:
                await deadline.wait(
                    f"consumer {one.name} is at {one.position}, not {goal}, after all faults ended"
                )
        for failure in await end_tasks(self._tasks):
            raise failure

    def check(self) -> CheckResult:
        return CheckResult.of(self._compared)

    def _compared(self) -> str:
        recorder = self._context.recorder
        model = replay(Explanation(recorder.history.operations, merge(recorder.sessions)))
        for consumer in self._consumers:
            check_consumer(consumer, model)
        if self._fast.resyncs():
            raise Violation("a consumer that kept up received a Resync")
        reported = sum(len(consumer.items) for consumer in self._consumers)
        resyncs = sum(len(consumer.resyncs()) for consumer in self._consumers)
        return (
            f"{len(model.changes)} changes, {reported} deliveries to {len(self._consumers)} "
            f"consumers, {resyncs} of them as a Resync"
        )


# --- the check ----------------------------------------------------------------------------------


def check_consumer(consumer: Consumer, model: Model) -> None:
    """Check a consumer's events as watches, a new one after each Resync. Raises Violation."""
    who = f"consumer {consumer.name} of {consumer.key}"
    changes = {change.index: change for change in model.changes}
    position = consumer.begin
    watches = [_watch_after(consumer, position)]
    for item in consumer.items:
        if isinstance(item, Resync):
            if item.index < position:
                raise Violation(f"{who}: a Resync goes back from {position} to {item.index}")
            _check_tree(consumer, item, model)
            watches[-1].ended = "overflow"
            watches.append(_watch_after(consumer, item.index))
        else:
            previous = _encoded(item.prev_node.value) if item.prev_node else None
            event = Delivered(item.index, item.action, item.key.encode(), previous)
            watches[-1].events.append(event)
            change = changes.get(item.index)
            if change is not None and not _has_nodes_of(item, change):
                raise Violation(f"{who}: at {item.index} received {item}, expected {change}")
        position = item.index
    try:
        check_watches(watches, model)
    except Violation as violation:
        raise Violation(f"{who}: {violation}") from None


def _watch_after(consumer: Consumer, index: int) -> Watch:
    watch = Watch(0, 0, consumer.key.encode())
    watch.recursive, watch.stream = consumer.recursive, True
    watch.first_index, watch.reached_index = index + 1, ANY_INDEX
    return watch


def _has_nodes_of(event: WatchEvent, change: Change) -> bool:
    """Compare what `check_watches` does not: the value, and the indexes of both nodes."""
    node = change.node or change.previous
    assert node is not None
    found = event.prev_node and event.prev_node.modified_index
    return (_encoded(event.value), event.node.created_index, found) == (
        change.node and change.node.value,
        node.created,
        change.previous and change.previous.modified,
    )


def _check_tree(consumer: Consumer, resync: Resync, model: Model) -> None:
    """The tree of a Resync must be the state at its index."""
    path, index = consumer.key.encode(), resync.index
    nodes = {path: model.at(path, index), **model.tree(path, index)}
    expected = {
        (key, node.value, node.modified)
        for key, node in nodes.items()
        if node is not None and node.value is not None
    }
    files = [one for one in resync.node.walk() if not one.dir] if resync.node else []
    found = {(one.key.encode(), (one.value or "").encode(), one.modified_index) for one in files}
    if found != expected:
        raise Violation(
            f"consumer {consumer.name}: the tree of the Resync at {index} is wrong: it has "
            f"{sorted(found - expected)[:3]}, and lacks {sorted(expected - found)[:3]}"
        )


def _encoded(value: str | None) -> bytes | None:
    return None if value is None else value.encode()

"""Watchers of all kinds beside writers: streams and one-shot watches, slow and idle ones.

Each member has one endless stream of everything. Watchers of single keys chain one event to the
next. Some reconnect to another member, begin in the future, are too slow, or never read. Many wait
on quiet keys while far more changes happen than the event history holds. In the end each key is
written once more, and everyone still watching it must receive that event.
"""

import asyncio
import time
from collections.abc import Iterator
from functools import partial
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.check.coverage import by_index
from jepsen_like.check.history import Outcome
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.cluster.deadline import end_tasks
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.watch_client import Watcher, WatcherSettings
from jepsen_like.workloads.workload import ClientWorkload, Context, clients_of
from kvraft.core.store.request import Op, Request

CLIENTS: Final = 3
HOT_KEYS: Final = 8
QUIET_KEYS: Final = 20
DIRECTORIES: Final = 4
IDLE_WATCHERS: Final = 200
QUIET_WRITE: Final = 0.002  # how often a write goes to a quiet key
LONG_WRITE: Final = 0.15  # how often a value is long, so that slow readers fall behind
LONG_BYTES: Final = 16_000
AHEAD: Final = 30
SLOW_S: Final = 8.0  # long enough for a hundred events and what sockets hold
SWITCH_SHARE: Final = 0.05
NEWS_LIMIT_S: Final = 30.0
POLL_S: Final = 0.05


class WatchWorkload(ClientWorkload):
    def __init__(self, context: Context, idle_watchers: int = IDLE_WATCHERS) -> None:
        root = context.root
        super().__init__(context, clients_of(context, CLIENTS), self._act)
        self._idle_watchers = idle_watchers
        self._hot = [b"%b/hot/k%02d" % (root, number) for number in range(HOT_KEYS)]
        self._quiet = [b"%b/quiet/q%02d" % (root, number) for number in range(QUIET_KEYS)]
        self._directories = [b"%b/dirs/d%02d" % (root, number) for number in range(DIRECTORIES)]
        self._written: dict[bytes, int] = {}
        """In the end: key -> index of its last write."""
        self._watchers: list[Watcher] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._behind: list[str] = []

    async def run(self, stopped: asyncio.Event) -> None:
        self._watchers = [Watcher(self._context, settings) for settings in self._watcher_settings()]
        self._tasks = [asyncio.create_task(watcher.run()) for watcher in self._watchers]
        await super().run(stopped)

    async def finish(self) -> None:
        """Write each key once more, and wait until all watchers have received that."""
        for watcher in self._watchers:
            watcher.draining = True
        client = self._clients[0]
        for path in [*self._hot, *self._quiet]:
            operation = await client.last_write(partial(fresh_write, path, client))
            if operation.outcome is Outcome.OK:
                self._written[path] = operation.index
        deadline_s = time.monotonic() + NEWS_LIMIT_S
        while self._late():
            if time.monotonic() > deadline_s:
                break
            await asyncio.sleep(POLL_S)
        self._behind = [
            f"did not receive index {self._goal(watcher)}: {watcher.settings}, at "
            f"{watcher.position}"
            for watcher in self._late()
        ]
        failures = await end_tasks(self._tasks)
        if failures:
            raise failures[0]

    def check(self) -> CheckResult:
        """All watchers agree on each event. Gaps, order and filters are `check/watches.py`'s."""
        watches = [watch for watcher in self._watchers for watch in watcher.watches]
        try:
            by_index(self._context.recorder.events.values())
        except Violation as violation:
            return CheckResult(Verdict.FAILED, str(violation))
        changes = {event.index for watch in watches for event in watch.events}
        shown = sum(len(watch.events) for watch in watches)
        refused = sum(watch.refused_cause is not None for watch in watches)
        overflows = sum(watch.ended == "overflow" for watch in watches)
        text = (
            f"{len(self._watchers)} watchers, {len(watches)} watches, {shown} events delivered "
            f"for {len(changes)} changes, {refused} watches too old for the history, {overflows} "
            "closed as too slow"
        )
        return CheckResult.from_problems(self._behind, text, shown)

    # --- watchers ---------------------------------------------------------------------------

    def _watcher_settings(self) -> Iterator[WatcherSettings]:
        root, rng = self._context.root, self._context.rng
        members = self._context.cluster.servers()
        for member in members:
            yield WatcherSettings(root, recursive=True, stream=True, member=member)
        for number, path in enumerate(self._hot):
            yield WatcherSettings(path, member=members[number % len(members)])
            yield WatcherSettings(path, stream=number % 2 == 0, leaves=SWITCH_SHARE)
        for path in self._directories:
            yield WatcherSettings(path + b"/f0", leaves=SWITCH_SHARE)
        yield WatcherSettings(root + b"/hot", recursive=True, stream=True, leaves=SWITCH_SHARE)
        yield WatcherSettings(root + b"/dirs", recursive=True, leaves=SWITCH_SHARE)
        yield WatcherSettings(root + b"/hot", recursive=True, begins_now=True)
        yield WatcherSettings(root + b"/hot", recursive=True, ahead=AHEAD)
        yield WatcherSettings(root, recursive=True, stream=True, slow_s=SLOW_S)
        yield WatcherSettings(self._hot[0], stream=True, slow_s=SLOW_S)
        for _ in range(self._idle_watchers):
            yield WatcherSettings(rng.choice(self._quiet), member=rng.choice(members))
        yield WatcherSettings(root, recursive=True, stream=True, abandons=True)
        yield WatcherSettings(root + b"/hot", recursive=True, stream=True, abandons=True)

    def _late(self) -> list[Watcher]:
        """Watchers that should have received the last writes, and have not."""
        present = self._context.cluster.servers()
        return [
            watcher
            for watcher in self._watchers
            if watcher.settings.must_follow()
            and (watcher.settings.member is None or watcher.settings.member in present)
            and watcher.position < self._goal(watcher)
        ]

    def _goal(self, watcher: Watcher) -> int:
        """The index of the last write that a watcher must receive."""
        path, recursive = watcher.settings.path, watcher.settings.recursive
        return max(
            (
                index
                for key, index in self._written.items()
                if key == path or (recursive and key.startswith(path + b"/"))
            ),
            default=0,
        )

    # --- writers ----------------------------------------------------------------------------

    async def _act(self, client: Client) -> None:
        await client.write(self._draw(client))

    def _draw(self, client: Client) -> Request:
        rng = self._context.rng
        value = client.value()
        kind = rng.random()
        if kind < QUIET_WRITE:
            return Request(Op.SET, rng.choice(self._quiet), value)
        if kind < 0.1:
            path = rng.choice(self._directories)
            if rng.random() < 0.3:
                return Request(Op.DELETE, path, directory=True, recursive=True)
            return Request(Op.SET, b"%b/f%d" % (path, rng.randrange(3)), value)
        path = rng.choice(self._hot)
        if rng.random() < LONG_WRITE:
            # always the same key, so that snapshots stay short
            return Request(Op.SET, self._hot[0], value.ljust(LONG_BYTES, b"."))
        if kind < 0.2:
            return Request(Op.DELETE, path)
        if kind < 0.3:
            return Request(Op.CREATE, path, value)
        return Request(Op.SET, path, value)


def fresh_write(path: bytes, client: Client) -> Request:
    return Request(Op.SET, path, client.value())

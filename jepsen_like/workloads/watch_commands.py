"""Real `kvraftctl watch --forever` processes, beside busy neighbors that also delete keys.

It is meant for faults that leave a majority running. Each process must print every change of its
keys once and in order, and soon. None may exit, except for one that is suspended until the history
is cleared: that one must exit with error 401 instead of skipping a change.
"""

import asyncio
import json
import signal
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.check.coverage import merge
from jepsen_like.check.explain import Explanation
from jepsen_like.check.history import ANY_INDEX, Delivered, Outcome, Watch
from jepsen_like.check.replay import replay
from jepsen_like.check.result import CheckResult
from jepsen_like.check.watches import HISTORY_EVENTS, check_watches
from jepsen_like.cluster.deadline import Deadline, end_tasks
from jepsen_like.workloads.clients import Client, Recorder
from jepsen_like.workloads.keys import Keys, keys_below
from jepsen_like.workloads.kvraftctl import PROGRAM
from jepsen_like.workloads.watch import fresh_write
from jepsen_like.workloads.watch_client import wait_for_watchers
from jepsen_like.workloads.workload import Context
from kvraft.core.store.request import Op, Request

# These limit only the listing of the members, which a busy machine may delay.
TIMEOUTS: Final = ("--timeout=5s", "--total-timeout=30s")
# At this rate a process may stall for some seconds before the history is cleared.
RATE_PER_S: Final = 200.0
# Writers wait after this many changes during a freeze, so that every process can resume.
FROZEN_CHANGES: Final = 200
SITE_SHARE: Final = 0.003  # how often a write goes to the watched directory
REMOVAL_SHARE: Final = 0.4
LATE_S: Final = 20  # the documented limit for leaving a frozen member
CATCH_UP_S: Final = 60.0
POLL_S: Final = 0.05


class Command:
    """A process that watches a key, and what it has printed."""

    def __init__(self, key: bytes, urls: Sequence[str], *, recursive: bool = False) -> None:
        self.key = key
        self.watches: list[Watch] = []
        self.printed_ns: dict[int, int] = {}
        """When it printed each index."""
        self._urls = urls
        self._recursive = recursive

    @property
    def position(self) -> int:
        watch = self.watches[-1]
        return watch.events[-1].index if watch.events else watch.first_index - 1

    def start(self, index: int) -> asyncio.Task[None]:
        """Follow the changes after this index. The task raises Violation if the process exits."""
        return asyncio.create_task(self._run(self._new_watch(index)))

    def _new_watch(self, index: int) -> Watch:
        watch = Watch(0, 0, self.key)
        watch.recursive, watch.stream = self._recursive, True
        watch.first_index, watch.reached_index = index + 1, ANY_INDEX
        self.watches.append(watch)
        return watch

    async def _run(self, watch: Watch) -> None:
        process = await asyncio.create_subprocess_exec(
            *(*PROGRAM, *TIMEOUTS, "--endpoints", ",".join(self._urls)),
            *("-o", "json", "watch", "--forever"),
            *(f"--recursive={self._recursive}", f"--after-index={watch.first_index - 1}", self.key),
            stdin=DEVNULL,
            stdout=PIPE,
            stderr=PIPE,
        )
        assert process.stdout is not None
        try:
            async for line in process.stdout:
                if line.startswith(b"{"):
                    watch.events.append(event := _delivered(line))
                    self.printed_ns[event.index] = time.monotonic_ns()
                    await self._after_event(process)
        finally:
            if not process.stdout.at_eof():
                with suppress(ProcessLookupError):
                    process.kill()
            _, error = await process.communicate()
        await self._after_exit(error.decode())

    async def _after_event(self, process: Process) -> None:
        """Do nothing."""

    async def _after_exit(self, error: str) -> None:
        raise Violation(f"the watch of {self.key.decode()} exited at {self.position}: {error}")


class Sleeper(Command):
    """Is suspended until its position has left the history, and restarted after error 401."""

    def __init__(self, key: bytes, urls: Sequence[str], recorder: Recorder) -> None:
        super().__init__(key, urls, recursive=True)
        self.draining = False  # the load is over
        self._recorder = recorder

    async def _after_event(self, process: Process) -> None:
        goal = self._recorder.highest_index + HISTORY_EVENTS + 100
        with suppress(ProcessLookupError):
            process.send_signal(signal.SIGSTOP)
            while self._recorder.highest_index < goal and not self.draining:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
            process.send_signal(signal.SIGCONT)

    async def _after_exit(self, error: str) -> None:
        if not error.startswith("Error:  401: "):
            await super()._after_exit(error)
        self.watches[-1].ended = "overflow"
        await self._run(self._new_watch(self._recorder.highest_index))


def _delivered(line: bytes) -> Delivered:
    event = json.loads(line)
    node, previous = event["node"], event["prevNode"]
    value = previous["value"].encode() if previous and not previous.get("dir") else None
    return Delivered(node["modifiedIndex"], event["action"], node["key"].encode(), value)


class WatchCommands(Keys):
    def __init__(self, context: Context) -> None:
        super().__init__(context._replace(may_continue=self._may_continue, rate_per_s=RATE_PER_S))
        self._others_may_continue = context.may_continue
        self._unfrozen_index = 0
        self._tasks: list[asyncio.Task[None]] = []
        root, urls = context.root, context.cluster.client_urls()
        self._sites = root + b"/sites"
        # Each begins at another member, from which it learns the other URLs.
        self._steady = [
            Command(keys_below(root)[0], urls[:1]),
            Command(root + b"/quiet", urls[1:2] or urls),
            Command(self._sites, urls[-1:], recursive=True),
        ]
        self._sleeper = Sleeper(self._sites, urls, context.recorder)
        self._commands = [*self._steady, self._sleeper]

    def _may_continue(self) -> bool:
        index = self._context.recorder.highest_index
        if not self._context.cluster.paused:
            self._unfrozen_index = index
        return index - self._unfrozen_index < FROZEN_CHANGES and self._others_may_continue()

    async def run(self, stopped: asyncio.Event) -> None:
        begin = (await self._clients[0].last_read(self._context.root)).index
        self._tasks = [command.start(begin) for command in self._commands]
        # Faults begin with the first write, so the processes must have found the members by then.
        deadline = Deadline(CATCH_UP_S, POLL_S)
        while not await asyncio.to_thread(self._all_are_watching):
            await self._wait(deadline, "the processes do not start")
        await self._write_each_key()
        await super().run(stopped)

    def _all_are_watching(self) -> bool:
        members = map(self._context.cluster.member, self._context.cluster.numbers())
        counts: list[int] = [m.call("GET", "/v2/stats/store").body["watchers"] for m in members]
        # The harness has a watcher at each member.
        return sum(counts) >= len(counts) + len(self._commands)

    async def _act(self, client: Client) -> None:
        rng = self._context.rng
        site = b"%b/s%d" % (self._sites, rng.randrange(2))
        if rng.random() >= SITE_SHARE:
            await super()._act(client)
        elif rng.random() < REMOVAL_SHARE:
            await client.write(Request(Op.DELETE, site, directory=True, recursive=True))
        else:
            await client.write(fresh_write(site + b"/port", client))

    async def _write_each_key(self) -> dict[bytes, int]:
        """Change what each process watches, and return the indices."""
        client, indices = self._clients[0], {}
        for command in self._steady:
            path = command.key + (b"/s0/port" if command.key == self._sites else b"")
            indices[command.key] = (
                await client.last_write(partial(fresh_write, path, client))
            ).index
        return indices

    async def _wait(self, deadline: Deadline, problem: str) -> None:
        for task in self._tasks:
            if task.done():
                task.result()
        await deadline.wait(problem)

    async def finish(self) -> None:
        """Clear the history behind the sleeper, write once more, and wait until all print that."""
        # The sleeper's open poll can hold the first change, but not the second.
        for _ in range(2):
            await self._write_each_key()
        client, neighbor = self._clients[0], self._context.root + b"/neighbor"
        for _ in range(HISTORY_EVENTS):
            await client.write(fresh_write(neighbor, client))
        self._sleeper.draining = True
        goals = await self._write_each_key()
        deadline = Deadline(CATCH_UP_S, POLL_S)
        await wait_for_watchers(self._context, max(goals.values()), deadline)
        for one in self._commands:
            while one.position < goals[one.key]:
                await self._wait(deadline, f"the watch of {one.key.decode()} is at {one.position}")
        for failure in await end_tasks(self._tasks):
            raise failure

    def check(self) -> CheckResult:
        return CheckResult.of(self._compared)

    def _compared(self) -> str:
        recorder = self._context.recorder
        model = replay(Explanation(recorder.history.operations, merge(recorder.sessions)))
        watches = [watch for command in self._commands for watch in command.watches]
        check_watches(watches, model)
        longest_s = max(
            (command.printed_ns[write.index] - write.ended_ns) / SECOND_NS
            for write in self._operations()
            if write.request is not None and write.outcome is Outcome.OK
            for command in self._steady
            if write.index in command.printed_ns
        )
        if longest_s > LATE_S:
            raise Violation(f"a change was printed after {longest_s:.1f} s")
        return (
            f"{len(model.changes)} changes, {sum(len(watch.events) for watch in watches)} printed, "
            f"within {longest_s:.1f} s; {len(self._sleeper.watches) - 1} exits after a suspension"
        )

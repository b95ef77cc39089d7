"""The fanout workload: a few changes a second, delivered to very many watchers.

Used by `campaign/fanout.py`. The directories are nested. Few watchers follow the outermost, which
sees all changes, and most the innermost. So a change reaches some hundreds of watchers or all of
them, depending on its depth; the more it reaches, the rarer it is.
"""

import asyncio
import json
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from jepsen_like.base import SECOND_NS
from jepsen_like.check.coverage import Session, below, merge
from jepsen_like.check.result import CheckResult
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.workloads.clients import ROOT, Client
from jepsen_like.workloads.fanout.holder import LAST_LIMIT_S, Directory, HolderSettings, PoolStatus
from jepsen_like.workloads.workload import Context, always, clients_of, work
from kvraft.core.store.request import Op, Request

REACHED: Final = (1 / 40, 1 / 20, 1 / 8, 1 / 4, 1 / 2, 1.0)
"""Which part of all watchers a change in each directory reaches, the outermost first."""
RATE_PER_S: Final = 6.0  # a server remembers 1000 changes: more than are made during any fault
EACH_HOLDS: Final = 10_000  # watchers of one process, which may open 20 000 files on small systems
OPEN_LIMIT_S: Final = 120.0
RESULTS_BYTES: Final = 64 << 20  # of one line: the indexes of all changes, for each directory
SLACK_S: Final = 30.0


def paths() -> list[bytes]:
    """The directories, the outermost first."""
    return [b"%b/crowd%b" % (ROOT, b"/in" * depth) for depth in range(len(REACHED))]


def spread(watchers: int) -> list[Directory]:
    upto = [round(watchers * share) for share in REACHED]
    return [
        Directory(path.decode(), most - less)
        for path, less, most in zip(paths(), [0, *upto], upto, strict=False)
    ]


class Holder:
    """A process that holds watchers; see `holder.py`."""

    def __init__(self) -> None:
        self.status = PoolStatus(0, 0, 0, [])
        self.reports = 0
        self._process: asyncio.subprocess.Process

    async def start(self, settings: HolderSettings) -> None:
        self._process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "jepsen_like.workloads.fanout.holder", json.dumps(settings)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            limit=RESULTS_BYTES,
        )

    async def listen(self) -> None:
        """Read the reports until the findings have come."""
        assert self._process.stdout is not None
        while self.status.changes is None:
            line = await self._process.stdout.readline()
            if not line:
                raise ChildProcessError("a process that held watchers has exited")
            self.status = PoolStatus(*json.loads(line))
            self.reports += 1

    def send_last_index(self, index: int) -> None:
        """Request the findings, due once all watchers have received the change at `index`."""
        assert self._process.stdin is not None
        self._process.stdin.write(b"%d\n" % index)

    async def close(self) -> None:
        if self._process.returncode is None:
            self._process.kill()
        await self._process.wait()


class FanoutWorkload:
    """Starts the holders, writes to the directories, and checks what the watchers received."""

    def __init__(self, context: Context, watchers: int) -> None:
        self.watchers = watchers
        self.holders: list[Holder] = []
        self.opened = asyncio.Event()
        """Set once every watcher has received its response headers."""
        self.figures: dict[str, object] = {}
        """The summary of the run; available after `check`."""
        self._context = context._replace(may_continue=always, rate_per_s=RATE_PER_S, timeout_s=1.0)
        self._cluster = context.cluster
        self._rng = context.rng
        self._begin = 0
        self._last = 0
        self._listening: list[asyncio.Task[None]] = []
        self._clients = clients_of(self._context, context.clients)

    async def run(self, stopped: asyncio.Event) -> None:
        """Open all watchers, and make changes until `stopped` is set."""
        innermost = partial(self._change, len(REACHED) - 1)
        first = await self._clients[0].last_write(lambda: innermost(self._clients[0]))
        self._begin = first.index
        await self._open()
        self.opened.set()
        await work(self._context, [partial(self._act, one) for one in self._clients], stopped)

    async def finish(self) -> None:
        """Make a last change that reaches all watchers, and wait for the findings."""
        client = self._clients[0]
        last = await client.last_write(lambda: self._change(len(REACHED) - 1, client))
        self._last = last.index
        for holder in self.holders:
            holder.send_last_index(last.index)
        async with asyncio.timeout(LAST_LIMIT_S + SLACK_S):
            await asyncio.gather(*self._listening)

    async def close(self) -> None:
        for task in self._listening:
            task.cancel()
        for holder in self.holders:
            await holder.close()

    def check(self) -> CheckResult:
        """Compare what the watchers received with the sessions of the recording watchers."""
        sessions = self._context.recorder.sessions
        seen = merge(sessions).events
        expected = {
            path.decode(): [
                index
                for index in sorted(seen)
                if self._begin < index <= self._last and below(path, seen[index].key)
            ]
            for path in paths()
        }
        total = len(expected[paths()[0].decode()])
        self.figures = {
            "changes": total,
            "events delivered": self.events,
            "watches resumed": self.breaks,
            "longest lag of an observer": f"{behind_s(sessions):.1f} s",  # faults included
        }
        text = f"{self.watchers} watchers received {self.events} events of {total} changes"
        return CheckResult.from_problems(self._problems(expected), text, self.events)

    # --- figures --------------------------------------------------------------------------

    @property
    def open(self) -> int:
        """The number of watchers with an open stream."""
        return sum(holder.status.open for holder in self.holders)

    @property
    def reports(self) -> int:
        """How many reports each process has sent."""
        return min(holder.reports for holder in self.holders)

    @property
    def events(self) -> int:
        return sum(holder.status.events for holder in self.holders)

    @property
    def breaks(self) -> int:
        """The number of reconnections of all watchers."""
        return sum(holder.status.breaks for holder in self.holders)

    def _problems(self, expected: Mapping[str, list[int]]) -> list[str]:
        problems = []
        for holder in self.holders:
            status = holder.status
            problems += status.problems
            if status.behind:
                problems.append(f"{status.behind} watchers did not receive {self._last}")
            for path, reported in (status.changes or {}).items():
                if reported != expected[path]:
                    wrong = sorted(set(reported).symmetric_difference(expected[path]))
                    problems.append(f"watchers of {path} received wrong changes: {wrong[:10]}")
        return problems

    # --- steps ----------------------------------------------------------------------------

    async def _open(self) -> None:
        """Start the processes, and wait until every watcher has an open stream."""
        addresses = [self._cluster.address(number) for number in self._cluster.observers]
        count = -(-self.watchers // EACH_HOLDS)
        for number in range(count):
            share = (self.watchers + number) // count
            holder = Holder()
            await holder.start(
                HolderSettings(addresses, spread(share), self._begin, str(self._rng.random()))
            )
            self.holders.append(holder)
            self._listening.append(asyncio.create_task(holder.listen()))
        deadline = Deadline(OPEN_LIMIT_S)
        while self.open < self.watchers:
            for task in self._listening:
                if task.done():
                    task.result()
            await deadline.wait(lambda: f"{self.open} of {self.watchers} watchers are open")

    async def _act(self, client: Client) -> None:
        weights = [1 / share for share in REACHED]
        (depth,) = self._rng.choices(range(len(REACHED)), weights)
        await client.write(self._change(depth, client))

    def _change(self, depth: int, client: Client) -> Request:
        return Request(Op.SET, paths()[depth] + b"/key", client.value())


def behind_s(sessions: Sequence[Session]) -> float:
    """The longest time from a change being seen anywhere to its being seen at each server."""
    first: dict[int, int] = {}
    sights = [seen for session in sessions for seen in session.events]
    for seen in sights:
        first[seen.change_index] = min(first.get(seen.change_index, seen.at_ns), seen.at_ns)
    longest_ns = max((seen.at_ns - first[seen.change_index] for seen in sights), default=0)
    return longest_ns / SECOND_NS

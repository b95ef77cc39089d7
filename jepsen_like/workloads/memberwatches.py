"""A watch through each member on one directory, for `consumers.py` and `ttl.py`."""

from __future__ import annotations

import asyncio
from typing import Final

from jepsen_like.check.coverage import Seen, Session
from jepsen_like.cluster.deadline import end_tasks
from jepsen_like.workloads.watchers import ServerWatcher, watch_all
from jepsen_like.workloads.workload import Context

LOOK_S: Final = 0.1


class MemberWatches:
    """Members that join later are watched as well."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._watchers: list[ServerWatcher] = []
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self._tasks.append(asyncio.create_task(self._watch_all()))

    async def _watch_all(self) -> None:
        cluster, root = self._context.cluster, self._context.root
        poll = not self._context.resuming_streams
        while True:
            known = self._context.recorder.highest_index
            for watcher in watch_all(cluster, self._watchers, known, root, poll=poll):
                self._tasks.append(asyncio.create_task(watcher.run()))
            await asyncio.sleep(LOOK_S)

    async def stop(self) -> None:
        """End all watches. Raises what one of them has found."""
        failures = await end_tasks(self._tasks)
        if failures:
            raise failures[0]

    def behind(self, index: int) -> list[int]:
        """Members of the cluster whose watch has not shown all up to an event's index."""
        present = self._context.cluster.servers()
        return [
            watcher.member
            for watcher in self._watchers
            if watcher.member in present and watcher.next_index <= index
        ]

    def sessions(self) -> list[Session]:
        return [session for watcher in self._watchers for session in watcher.sessions]

    def events(self) -> list[Seen]:
        """Everything that was shown, once for each member that showed it."""
        return [seen for session in self.sessions() for seen in session.events]

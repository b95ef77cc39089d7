"""What the scenes of `membership.py` consist of: an operator's changes, and faults meanwhile."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Final

from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.membership import RETRY_S, STEP_S, Changes, ask
from jepsen_like.faults.fault import Arena
from jepsen_like.faults.processes import names, pause, restore
from jepsen_like.faults.steps import a_leader, wait_until_all_vote

SMALLEST: Final = 3
LARGEST: Final = 6
REFUSALS: Final = 3
LATER_S: Final = (0.0, 0.005, 0.02, 0.05, 0.1, 0.3)
"""From the beginning of a change to the fault meanwhile."""


class Scene:
    def __init__(self, arena: Arena) -> None:
        self.arena = arena
        self.cluster = arena.cluster
        self.rng: random.Random = arena.rng
        self.changes = Changes(arena.cluster, arena.rng)

    def any_member(self) -> int:
        return self.cluster.pick(self.rng)

    @contextlib.asynccontextmanager
    async def meanwhile(
        self, happens: Callable[[], Coroutine[Any, Any, None]]
    ) -> AsyncIterator[None]:
        """Let something happen a moment after the change inside has begun, maybe after its end."""

        async def later() -> None:
            await asyncio.sleep(self.rng.choice(LATER_S))
            await happens()

        task = asyncio.create_task(later())
        try:
            yield
            await task
        finally:
            task.cancel()

    async def strike_the_leader(self) -> None:
        """Kill the leader and start it again, or pause it for a while."""
        leader = await a_leader(self.arena)
        if leader not in self.cluster.running():
            return
        if self.rng.random() < 0.25:
            await pause(self.arena, [leader])
            return
        await self.cluster.kill([leader])
        self.arena.note(f"killed {names([leader])}, the leader")
        await asyncio.sleep(self.rng.uniform(0.0, 2.0))
        self.cluster.start([leader])

    async def kill_all(self) -> None:
        """Kill all members, and start them one after the other."""
        numbers = self.cluster.running()
        await self.cluster.kill(numbers)
        self.arena.note("killed all")
        self.rng.shuffle(numbers)
        for number in numbers:
            await asyncio.sleep(self.rng.uniform(0.0, 0.5))
            self.cluster.start([number])

    async def nothing(self) -> None:
        """For once the change is left alone."""

    async def add(self) -> int:
        """Add a member, and start it."""
        number = await self.changes.added()
        self.cluster.start([number])
        self.arena.note(f"added {names([number])}")
        return number

    async def remove(self, number: int) -> None:
        """Remove a member; its process has to end."""
        await self.changes.removed(number)
        self.arena.note(f"removed {names([number])}")

    async def accepted(self, method: str, rest: str, body: dict[str, Any] | None) -> bool:
        """Ask for a change until the answer is clear; whether it was made.

        A refusal is status 500, its reason is in the server's log only. So it has to come again.
        """
        cluster = self.cluster
        deadline = Deadline(STEP_S, RETRY_S)
        last: object = None
        refusals = 0
        while refusals < REFUSALS:
            via = self.rng.choice([n for n in cluster.running() if n in cluster.present])
            try:
                status, text = await asyncio.to_thread(ask, cluster.member(via), method, rest, body)
            except OSError as error:
                last = error
            else:
                last = status, text
                if status in (200, 201, 204):
                    return True
                refusals += status == 500
                if method == "POST" and status == 409:
                    return True  # by an attempt whose answer was lost
            await deadline.wait(f"{method} {rest}: no definite answer; last: {last!r}")
        return False

    async def room_to_add(self) -> None:
        """Remove a member if there are very many."""
        if self.cluster.size >= LARGEST:
            await self.remove(self.any_member())
            await self.wait_until_whole()

    async def room_to_remove(self) -> None:
        """Add a member if there are very few."""
        if self.cluster.size <= SMALLEST:
            await self.add()
            await self.wait_until_whole()

    async def wait_until_whole(self) -> None:
        """Wait until the cluster is whole. Raises Violation if it does not become so."""
        cluster = self.cluster
        restore(cluster)
        deadline = Deadline(STEP_S, RETRY_S)
        goal = self.arena.acknowledged + 1
        while reasons := await self._reasons_to_wait(goal):
            await deadline.wait("; ".join(reasons))
        await wait_until_all_vote(cluster)

    async def _reasons_to_wait(self, goal: int) -> list[str]:
        cluster = self.cluster
        cluster.check_alive()
        reasons = []
        staying = sorted(cluster.leaving.intersection(cluster.running()))
        if staying:
            reasons.append(f"{names(staying)} do not end although removed")
        if self.arena.acknowledged < goal:
            reasons.append("no write is acknowledged")
        listed = await self.changes.members()
        if len(listed) != cluster.size or not all(one["name"] for one in listed):
            reasons.append(f"members: {listed}")
        return reasons

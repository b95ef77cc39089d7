"""Clients that contend for a lock, a claim and an election, under faults.

They take turns while they are killed and cut off, and while the store loses requests or is
unreachable. There are never two holders, each holder has a greater fencing index than the one
before, and no client waits for a killed holder longer than its TTL.
"""

from __future__ import annotations

import asyncio
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.sim.layers.fakes import Link, cut_links
from jepsen_like.sim.layers.run import BEGIN_S, LayerRun, wait_until_valid
from kvraft.client.claim import Claim
from kvraft.client.election import Election
from kvraft.client.errors import LockLost
from kvraft.client.lock import Lock
from kvraft.testing.fakekeys import LATE_S, FakeKeys
from kvraft.testing.virtual import now

KINDS: Final = ("lock", "claim", "election")
CONTENDERS: Final = 2  # of each kind
TTL_S: Final = 5
EVENTS: Final = 15
BETWEEN_S: Final = 4.0
WORK_S: Final = 3.0  # longest usual holding time
# Occasionally a holder works for up to this long, which exceeds the TTL.
OVERTIME_S: Final = 12.0
# There must be a new holder within the TTL plus this time.
FREE_S: Final = 5.0


class Contender:
    """Acquires one lock, claim or election repeatedly; a restart has a new object and link."""

    def __init__(self, sim: LocksSim, kind: str, name: str) -> None:
        self.name = name
        self.kind = kind
        self.inside = False
        self.link = Link(sim.store)
        self._sim = sim
        self._recipe = self._make()
        self.task = asyncio.create_task(self._work(), name=name)

    def _make(self) -> Lock | Claim | Election:
        if self.kind == "lock":
            return Lock(self.link, "disk", ttl=TTL_S, clock=now)
        if self.kind == "claim":
            return Claim(self.link, "/role", self.name, ttl=TTL_S, clock=now)
        return Election(self.link, "boss", self.name, ttl=TTL_S, clock=now)

    @property
    def holds(self) -> bool:
        """Whether it considers itself the holder, or is in the critical section."""
        return self._recipe.held or self.inside

    async def _work(self) -> None:
        rng = self._sim.run.rng
        while True:
            try:
                async with self._recipe as held:
                    self._sim.taken(self, held.fencing_index)
                    self.inside = True
                    try:
                        longest_s = OVERTIME_S if rng.random() < 0.1 else WORK_S
                        await asyncio.sleep(rng.uniform(0, longest_s))
                    finally:
                        self.inside = False
            except LockLost as error:
                self._sim.run.log(f"{self.name}: {error}")
            await self._sim.run.pause(0.5)

    async def end(self) -> None:
        """Stop working, and release what can be released."""
        self.task.cancel()
        await asyncio.wait((self.task,))


class LocksSim:
    def __init__(self, run: LayerRun) -> None:
        self.run = run
        self.store = FakeKeys(run.request_faults(50, 50_000))
        self.problems: list[str] = []
        self.taken_s = dict.fromkeys(KINDS, now())
        self._fences = dict.fromkeys(KINDS, 0)
        self.contenders = [
            Contender(self, kind, f"{kind}-{number}")
            for kind in KINDS
            for number in range(CONTENDERS)
        ]

    def taken(self, contender: Contender, fence: int) -> None:
        self.run.log(f"{contender.name} begins with fence {fence}")
        others = [
            other.name
            for other in self.contenders
            if other is not contender and other.kind == contender.kind and other.holds
        ]
        if others:
            self.problems.append(f"{contender.name} acquired what {others} still hold")
        if fence <= self._fences[contender.kind]:
            self.problems.append(f"{contender.name} has fence {fence} after {self._fences}")
        self._fences[contender.kind] = fence
        self.taken_s[contender.kind] = now()

    async def kill(self, place: int) -> None:
        """Kill a contender without releasing anything, and restart it."""
        contender = self.contenders[place]
        self.run.log(f"{contender.name} dies")
        contender.link.cut = True
        await contender.end()
        self.contenders[place] = Contender(self, contender.kind, contender.name)

    async def outage(self, links: list[Link], seconds: float) -> None:
        """Cut some contenders off from the store for a while."""
        self.run.log(f"{len(links)} programs are cut off for {seconds:.1f} s")
        await cut_links(links, seconds)


async def execute(run: LayerRun) -> list[str]:
    sim, rng = LocksSim(run), run.rng
    for _ in range(EVENTS):
        await run.pause(BETWEEN_S)
        links = [contender.link for contender in sim.contenders]
        fault = rng.choice(("kill", "kill", "cut", "cut", "away"))
        if fault == "kill":
            await sim.kill(rng.randrange(len(sim.contenders)))
        elif fault == "cut":
            await sim.outage([rng.choice(links)], rng.uniform(0, 3 * TTL_S))
        else:
            await sim.outage(links, rng.uniform(0, 3 * TTL_S))
    sim.store.faults = {}
    run.is_empty = min(sim.taken_s.values()) <= BEGIN_S
    run.log("all are well")
    healed_s = now()

    async def idle() -> list[str]:
        return [
            f"no contender acquires the {kind}" for kind in KINDS if sim.taken_s[kind] < healed_s
        ]

    await wait_until_valid(OVERTIME_S + TTL_S + FREE_S, idle)
    await asyncio.gather(*(contender.end() for contender in sim.contenders))
    await asyncio.sleep(max(TTL_S, LATE_S) + 1)
    if left := sim.store.keys():
        sim.problems.append(f"no contender remains, but the keys {left} do")
    if sim.problems:
        raise Violation("; ".join(sim.problems))
    return sim.store.calls

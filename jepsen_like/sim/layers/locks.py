"""Programs that share a lock, a claim and an election, under faults.

They work in turn, each for a moment, while they are killed and cut off, and while the store loses
requests or is away. At no time do two hold the same, each holder has a greater fence than the one
before, and no program waits for a killed one longer than its TTL.
"""

from __future__ import annotations

import asyncio
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.sim.layers.fakes import Link
from jepsen_like.sim.layers.run import LayerRun, wait_until_right
from kvraft.client.claim import Claim
from kvraft.client.election import Election
from kvraft.client.errors import LockLost
from kvraft.client.lock import Lock
from kvraft.testing.fakekeys import LATE_S, FakeKeys
from kvraft.testing.virtual import now

KINDS: Final = ("lock", "claim", "election")
PROGRAMS: Final = 2  # of each kind
TTL_S: Final = 5
EVENTS: Final = 15
BETWEEN_S: Final = 4.0
WORK_S: Final = 3.0  # that one holds it, at most
OVERTIME_S: Final = 12.0  # the same, now and then: longer than the TTL
FREE_S: Final = 5.0  # beside the TTL, until there is a new holder


class Program:
    """Takes one lock, claim or election again and again; a restart has a new object and link."""

    def __init__(self, trial: LocksTrial, kind: str, name: str) -> None:
        self.name = name
        self.kind = kind
        self.inside = False
        self.link = Link(trial.store)
        self._trial = trial
        self._thing = self._make()
        self.task = asyncio.create_task(self._work(), name=name)

    def _make(self) -> Lock | Claim | Election:
        if self.kind == "lock":
            return Lock(self.link, "disk", ttl=TTL_S, clock=now)
        if self.kind == "claim":
            return Claim(self.link, "/role", self.name, ttl=TTL_S, clock=now)
        return Election(self.link, "boss", self.name, ttl=TTL_S, clock=now)

    @property
    def holds(self) -> bool:
        """Whether it believes so, or works as if it did."""
        return self._thing.held or self.inside

    async def _work(self) -> None:
        rng = self._trial.run.rng
        while True:
            try:
                async with self._thing as held:
                    self._trial.taken(self, held.fencing_index)
                    self.inside = True
                    try:
                        longest_s = OVERTIME_S if rng.random() < 0.1 else WORK_S
                        await asyncio.sleep(rng.uniform(0, longest_s))
                    finally:
                        self.inside = False
            except LockLost as error:
                self._trial.run.tell(f"{self.name}: {error}")
            await self._trial.run.pause(0.5)

    async def end(self) -> None:
        """Stop working, and give back what can be given back."""
        self.task.cancel()
        await asyncio.wait((self.task,))


class LocksTrial:
    def __init__(self, run: LayerRun) -> None:
        self.run = run
        self.store = FakeKeys(run.request_faults(50, 50_000))
        self.wrong: list[str] = []
        self.taken_s = dict.fromkeys(KINDS, now())
        self._fences = dict.fromkeys(KINDS, 0)
        self.programs = [
            Program(self, kind, f"{kind}-{number}") for kind in KINDS for number in range(PROGRAMS)
        ]

    def taken(self, program: Program, fence: int) -> None:
        self.run.tell(f"{program.name} begins with fence {fence}")
        others = [
            other.name
            for other in self.programs
            if other is not program and other.kind == program.kind and other.holds
        ]
        if others:
            self.wrong.append(f"{program.name} got what {others} still hold")
        if fence <= self._fences[program.kind]:
            self.wrong.append(f"{program.name} has fence {fence} after {self._fences}")
        self._fences[program.kind] = fence
        self.taken_s[program.kind] = now()

    async def kill(self, place: int) -> None:
        """Kill a program, which gives nothing back; it restarts."""
        program = self.programs[place]
        self.run.tell(f"{program.name} dies")
        program.link.cut = True
        await program.end()
        self.programs[place] = Program(self, program.kind, program.name)

    async def outage(self, links: list[Link], seconds: float) -> None:
        """Take the store away from some programs for a while."""
        self.run.tell(f"{len(links)} programs are cut off for {seconds:.1f} s")
        for link in links:
            link.cut = True
        await asyncio.sleep(seconds)
        for link in links:
            link.cut = False


async def execute(run: LayerRun) -> list[str]:
    trial, rng = LocksTrial(run), run.rng
    for _ in range(EVENTS):
        await run.pause(BETWEEN_S)
        links = [program.link for program in trial.programs]
        fault = rng.choice(("kill", "kill", "cut", "cut", "away"))
        if fault == "kill":
            await trial.kill(rng.randrange(len(trial.programs)))
        elif fault == "cut":
            await trial.outage([rng.choice(links)], rng.uniform(0, 3 * TTL_S))
        else:
            await trial.outage(links, rng.uniform(0, 3 * TTL_S))
    trial.store.faults = {}
    run.tell("all are well")
    well_s = now()

    async def idle() -> list[str]:
        return [f"nobody gets the {kind}" for kind in KINDS if trial.taken_s[kind] < well_s]

    await wait_until_right(OVERTIME_S + TTL_S + FREE_S, idle)
    await asyncio.gather(*(program.end() for program in trial.programs))
    await asyncio.sleep(max(TTL_S, LATE_S) + 1)
    if left := trial.store.keys():
        trial.wrong.append(f"nobody is there, and {left} are left")
    if trial.wrong:
        raise Violation("; ".join(trial.wrong))
    return trial.store.calls

"""Clients that contend for a lock, a claim or an election, under faults.

They take turns, give up and preempt each other. Meanwhile they are killed and cut off, and the
store loses requests, stalls or is unreachable. There are never two holders, each holder has a
greater fencing index than the one before, and a dead holder's key expires with its TTL. An observer
of the election reports no leader twice.

In some runs, the store then loses data. Two holders may now overlap, but only until the next
refresh of one of them.
"""

import asyncio
from itertools import combinations
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.sim.excuses import Excuse
from jepsen_like.sim.layers.fakes import Link, RestorableKeys, cut_links
from jepsen_like.sim.layers.run import BEGIN_S, LayerRun, wait_until_valid
from kvraft.client.claim import Claim, outranks_none
from kvraft.client.election import Election
from kvraft.client.errors import ClientError
from kvraft.client.lock import Lock
from kvraft.testing.fakekeys import LATE_S, FakeKeys
from kvraft.testing.virtual import now

KINDS: Final = ("lock", "claim", "claim", "election")
CONTENDERS: Final = 3
TTLS_S: Final = (2, 5, 5, 10)
TTL_S: Final = max(TTLS_S)
EVENTS: Final = 15
DATA_LOSS_SHARE: Final = 0.5  # of the runs
DATA_LOSSES: Final = 3
# This is well below the shortest interval between two refreshes.
SAMPLE_S: Final = 0.1
BETWEEN_S: Final = 4.0
WORK_S: Final = 3.0  # longest usual holding time
# Occasionally a holder works for up to this long, which exceeds the TTL.
OVERTIME_S: Final = 12.0
# A preempting claim adds the holder's TTL to its own, and may itself be preempted.
LONGEST_TTL_S: Final = CONTENDERS * TTL_S
# There must be a new holder within the TTL plus this time.
FREE_S: Final = 5.0


class Contender:
    """Acquires one lock, claim or election repeatedly; a restart has a new object and link."""

    def __init__(self, sim: LocksSim, name: str, ttl_s: int) -> None:
        self.name = name
        self.ttl_s = ttl_s
        self.inside = False
        self.link = Link(sim.store)
        self._sim = sim
        self.recipe = self._make()
        self.task = asyncio.create_task(self._work(), name=name)

    def _make(self) -> Lock | Claim | Election:
        if self._sim.kind == "lock":
            return Lock(self.link, "disk", ttl=self.ttl_s, clock=now)
        if self._sim.kind == "claim":
            outranks = self.name.__gt__ if self._sim.has_ranks else outranks_none
            return Claim(
                self.link, "/role", self.name, ttl=self.ttl_s, outranks=outranks, clock=now
            )
        return Election(self.link, "boss", self.name, ttl=self.ttl_s, clock=now)

    @property
    def holds(self) -> bool:
        """Whether it considers itself the holder, or is in the critical section."""
        return self.recipe.held or self.inside

    @property
    def refreshed_s(self) -> float:
        """When the holder sent its last successful refresh."""
        return now() + self.recipe.remaining_s() - self.ttl_s

    async def _work(self) -> None:
        run = self._sim.run
        while True:
            longest_s = OVERTIME_S if run.rng.random() < 0.1 else WORK_S
            hold = self._hold_in_block if run.rng.random() < 0.5 else self._hold_with_timeout
            try:
                await hold(run.rng.uniform(0, longest_s))
            except ClientError as error:
                run.log(f"{self.name}: {error}")
            await run.pause(1.5)

    async def _hold_in_block(self, seconds: float) -> None:
        async with self.recipe:
            self._sim.taken(self)
            self.inside = True
            try:
                await asyncio.sleep(seconds)
            finally:
                self.inside = False

    async def _hold_with_timeout(self, seconds: float) -> None:
        """Nothing interrupts this holder, so it counts as one only while `held` is true."""
        rng, recipe = self._sim.run.rng, self.recipe
        acquire = recipe.campaign if isinstance(recipe, Election) else recipe.acquire
        release = recipe.resign if isinstance(recipe, Election) else recipe.release
        await acquire(timeout_s=rng.choice((0, rng.uniform(0, 0.1), rng.uniform(0, TTL_S))))
        try:
            self._sim.taken(self)
            await asyncio.sleep(seconds)
        finally:
            await release()

    async def end(self) -> None:
        """Stop working, and release what can be released."""
        self.task.cancel()
        await asyncio.wait((self.task,))


class LocksSim:
    def __init__(self, run: LayerRun) -> None:
        self.run = run
        self.store = RestorableKeys()
        self.store.faults = run.request_faults(50, 50_000)
        self.kind = run.rng.choice(KINDS)
        self.has_ranks = run.rng.random() < 0.7
        self.observer = Link(self.store)
        self.backups = [FakeKeys()]
        self.has_lost_data = False
        self.problems: list[str] = []
        self.taken_s = now()
        self._fence = 0
        self.contenders = [
            Contender(self, f"{self.kind}-{number}", run.rng.choice(TTLS_S))
            for number in range(CONTENDERS)
        ]

    def taken(self, contender: Contender) -> None:
        fence = contender.recipe.fencing_index
        self.run.log(f"{contender.name} begins with fence {fence}")
        if others := [one.name for one in self.contenders if one != contender and one.holds]:
            self._fail_unless_data_lost(f"{contender.name} acquired what {others} still hold")
        if fence <= self._fence:
            self._fail_unless_data_lost(f"{contender.name} has fence {fence} after {self._fence}")
        self._fence, self.taken_s = fence, now()
        self._check_ttl(contender)

    def _fail_unless_data_lost(self, problem: str) -> None:
        if self.has_lost_data:
            self.run.excuses.add(Excuse.LOCK_AFTER_DATA_LOSS)
        else:
            self.problems.append(problem)

    def _check_ttl(self, holder: Contender) -> None:
        """If the holder dies now, its key must expire within its TTL."""
        key = holder.recipe.key
        if key in self.store.nodes:
            node = self.store.tree(key)
            is_preempted = self.kind == "claim" and node.value != holder.name
            expires_s = self.store.nodes[key].expires_s
            if not is_preempted and (expires_s is None or expires_s > now() + holder.ttl_s):
                self.problems.append(f"the key of {holder.name} outlasts its TTL: {node}")

    async def observe(self) -> None:
        """Follow the election; a lost connection must not announce a leader again."""
        last = 0
        async for leader in Election(self.observer, "boss", clock=now).observe():
            if leader is not None:
                if leader.fencing_index <= last:
                    self._fail_unless_data_lost(f"{leader} was announced after the leader {last}")
                last = leader.fencing_index

    async def kill(self, place: int) -> None:
        """Kill a contender without releasing anything, and restart it."""
        contender = self.contenders[place]
        self.run.log(f"{contender.name} dies")
        if contender.recipe.held:
            self._check_ttl(contender)
        contender.link.cut = True
        await contender.end()
        self.contenders[place] = Contender(self, contender.name, contender.ttl_s)

    async def outage(self, links: list[Link], seconds: float) -> None:
        """Cut some contenders off from the store for a while."""
        self.run.log(f"{len(links)} programs are cut off for {seconds:.1f} s")
        await cut_links(self.run, links, seconds, self.run.rng.choice(TTLS_S))

    async def inject(self) -> None:
        """Inject one random fault, after a pause."""
        run, rng = self.run, self.run.rng
        await run.pause(BETWEEN_S)
        self.backups.append(self.store.backup())
        links = [contender.link for contender in self.contenders]
        fault = rng.choice(("kill", "kill", "cut", "cut", "away", "stall"))
        seconds = rng.uniform(0, 1.5 * TTL_S)
        if fault == "kill":
            await self.kill(rng.randrange(len(self.contenders)))
        elif fault == "cut":
            await self.outage(rng.sample(links, rng.randint(1, 2)), seconds)
        elif fault == "away":
            await self.outage([*links, self.observer], seconds)
        else:
            await self.store.stall(run, seconds)

    async def lose_data(self) -> None:
        """Return the store to an empty, an old or a recent state, while the contenders run."""
        run, recent = self.run, self.store.backup()
        await run.pause(BETWEEN_S)
        self.has_lost_data = True
        self.store.lose_data(run, run.rng.choice((run.rng.choice(self.backups), recent)))

    async def check_overlaps(self) -> None:
        """No two holders may both refresh their keys while they overlap."""
        began_s: dict[tuple[Contender, Contender], float] = {}
        while not self.problems:
            holders = [one for one in self.contenders if one.recipe.held]
            began_s = {pair: began_s.get(pair, now()) for pair in combinations(holders, 2)}
            for (one, other), since_s in began_s.items():
                if min(one.refreshed_s, other.refreshed_s) > since_s:
                    self.problems.append(f"{one.name} and {other.name} hold after their refreshes")
            await asyncio.sleep(SAMPLE_S)


async def execute(run: LayerRun) -> list[str]:
    sim = LocksSim(run)
    checkers = [asyncio.create_task(sim.observe())]
    for _ in range(EVENTS):
        await sim.inject()
    if run.rng.random() < DATA_LOSS_SHARE:
        checkers.append(asyncio.create_task(sim.check_overlaps()))
        for _ in range(DATA_LOSSES):
            await sim.lose_data()
            await sim.inject()
    sim.store.faults = {}
    run.is_empty = sim.taken_s <= BEGIN_S
    run.log("all are well")
    healed_s = now()

    async def idle() -> list[str]:
        return [f"no contender acquires the {sim.kind}"] if sim.taken_s < healed_s else []

    await wait_until_valid(OVERTIME_S + LONGEST_TTL_S + FREE_S, idle)
    await asyncio.gather(*(contender.end() for contender in sim.contenders))
    await asyncio.sleep(LONGEST_TTL_S + LATE_S)
    for checker in checkers:
        checker.cancel()
    if left := sim.store.keys():
        sim.problems.append(f"no contender remains, but the keys {left} do")
    if sim.problems:
        raise Violation("; ".join(sim.problems))
    return sim.store.calls

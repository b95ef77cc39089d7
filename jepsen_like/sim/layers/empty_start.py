"""Checks that a member that starts empty after a power failure hides no acknowledged write.

Three embedded nodes run with their real startup and peer ports. Each keeps its data in memory, so
the same object returns intact, and a new one returns empty. The empty member starts first. It is
either the *founder*, whose settings list only itself, or a member of a static cluster that has
acknowledged a write together with the member that starts last.
"""

import asyncio
from contextlib import suppress
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.sim.layers.hosts import HOST, Network, simulated
from jepsen_like.sim.layers.run import LayerRun, wait_until_valid
from kvraft.client.errors import ClientError, KeyNotFound
from kvraft.core.replica.outcomes import ChangeKind, MemberChange
from kvraft.embedded.node import Node
from kvraft.testing.virtual import now

PEER_URLS: Final = {name: f"http://{name}:2380" for name in ("m1", "m2", "m3")}
BYTES_PER_S: Final = 1_000_000
KEY: Final = "/order"
# A founder cannot notice its loss until a peer calls, which takes at most this long.
CALL_S: Final = 1.0
READ_GAP_S: Final = 0.3  # the mean, at each member
OUTAGE_S: Final = 10.0  # the longest time between two starts
RECOVERY_S: Final = 60


class EmptyStartSim:
    """The members and clients of one run."""

    def __init__(self, run: LayerRun) -> None:
        self.run, self.rng = run, run.rng
        self.network = Network(BYTES_PER_S)
        self.nodes: dict[str, Node] = {}
        self.running: list[str] = []
        self.calls: list[str] = []
        self.checked_from_s = float("inf")

    def create(self, name: str, listed: list[str], state: str = "new") -> None:
        self.nodes[name] = Node(
            name=name,
            peer_url=PEER_URLS[name],
            listen_peer_urls=PEER_URLS[name],
            initial_cluster={each: PEER_URLS[each] for each in listed},
            initial_cluster_state=state,
        )

    async def start(self, name: str) -> None:
        self.run.log(f"{name} starts")
        token = HOST.set(name)
        await self.nodes[name].start()
        HOST.reset(token)
        self.running.append(name)

    async def kill(self, *names: str) -> None:
        for name in names:
            self.run.log(f"{name} is killed")
            self.network.isolate(name)
        for name in names:
            self.running.remove(name)
            await self.nodes[name].kill()
        self.network.isolated.clear()

    async def unwritable(self, name: str, key: str) -> list[str]:
        try:
            await self.nodes[name].set(key, "paid")
        except ClientError as error:
            return [f"{name} takes no write: {error}"]
        return []

    async def write(self, name: str, key: str) -> None:
        await wait_until_valid(RECOVERY_S, lambda: self.unwritable(name, key))

    async def read(self, name: str) -> None:
        is_checked = now() >= self.checked_from_s
        try:
            with suppress(KeyNotFound):
                await self.nodes[name].get(KEY, quorum=self.rng.random() < 0.5)
                self.calls.append(f"{name} found")
                self.run.is_empty = False
                return
        except ClientError:
            return
        if is_checked:
            raise Violation(f"{name} has not found an acknowledged key")

    async def read_for(self, seconds: float) -> None:
        end_s, reads = now() + seconds, []
        while now() < end_s:
            reads.append(asyncio.create_task(self.read(self.rng.choice(self.running))))
            await self.run.pause(READ_GAP_S / len(self.running))
        for read in reads:
            read.cancel()
        for outcome in await asyncio.gather(*reads, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome

    async def emptied_founder(self) -> None:
        self.create("m1", ["m1"])
        await self.start("m1")
        for name in ("m2", "m3"):
            await self.write("m1", "/grown")
            await self.nodes["m1"].change_members(
                MemberChange(ChangeKind.ADD, 0, (PEER_URLS[name],))
            )
            self.create(name, [*self.running, name], "existing")
            await self.start(name)
            await self.nodes[name].wait_ready()
        await self.write("m1", KEY)
        await self.kill(*PEER_URLS)
        self.create("m1", ["m1"])
        await self.start("m1")
        for number in range(self.rng.choice((0, 1, 20))):
            await self.write("m1", f"/second-history/{number}")
        self.checked_from_s = now() + CALL_S
        await self.start_in_turn(self.rng.sample(["m2", "m3"], 2))

    async def emptied_voter(self) -> None:
        emptied, behind, last = self.rng.sample(list(PEER_URLS), 3)
        for name in PEER_URLS:
            self.create(name, list(PEER_URLS))
            await self.start(name)
        # The guarantee assumes that the intact members have recorded the others' starts.
        for name in (*PEER_URLS, behind):
            await self.write(name, "/started")
        await asyncio.sleep(1)
        await self.kill(behind)
        await self.write(last, KEY)
        await self.kill(emptied, last)
        self.create(emptied, list(PEER_URLS))
        self.checked_from_s = now()
        await self.start_in_turn([*self.rng.sample([emptied, behind], 2), last])

    async def start_in_turn(self, names: list[str]) -> None:
        for name in names:
            await self.start(name)
            await self.read_for(self.rng.uniform(0, OUTAGE_S))
        await self.write(names[-1], "/recovered")
        await self.read_for(OUTAGE_S)
        for name, node in self.nodes.items():
            if node.failed:
                raise Violation(f"{name} has stopped: {node.failed!r}")


async def execute(run: LayerRun) -> list[str]:
    sim = EmptyStartSim(run)
    with simulated(sim.network, run.seed, {}):
        try:
            await run.rng.choice((sim.emptied_founder, sim.emptied_voter))()
        finally:
            await sim.kill(*sim.running)
    return sim.calls

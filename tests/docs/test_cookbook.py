"""The cookbook's recipes keep their promises under faults, with the code that the page prints.

Four copies of a recipe run against three real members. Time is virtual, so the recipes keep their
TTLs and pauses, and a busy machine causes no timeout.
"""

import ast
import asyncio
import json
import random
import re
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from types import SimpleNamespace

import pytest

import kvraft
from kvraft.client.key_methods import KeyMethods
from kvraft.client.refresher import ClockOwner
from kvraft.server import running_member
from kvraft.testing.virtual import now
from tests.docs.runner import block_with
from tests.support.loops import LoopClock

pytestmark = [
    pytest.mark.asyncio(loop_factories=["virtual"]),
    pytest.mark.parametrize("kind", ["Client", "Node"]),
]

COPIES = 4
printed = partial(block_with, "cookbook.md")


@pytest.fixture(autouse=True)
def _virtual_members(monkeypatch):
    monkeypatch.setattr(running_member, "SystemClock", LoopClock)


async def eventually(reached):
    deadline_s = now() + 300
    while not reached():
        assert now() < deadline_s, "the recipe makes no progress"
        await asyncio.sleep(0.1)


class Process(KeyMethods, ClockOwner):
    """One copy of an application. Its `client` is this object, which adds faults to a real one."""

    def __init__(self, number, store):
        self.name, self.store = f"copy-{number}", store
        self.is_lossy = self.loses_next_response = self.is_killed = False
        self.lost_responses = 0
        self.task = None
        self.names = {"asyncio": asyncio, "kvraft": kvraft, "client": self}
        self._random = random.Random(number)

    def _ttl_clock(self):
        return now()

    async def _travel(self):
        await asyncio.sleep(self._random.uniform(0.01, 0.05))
        if self.is_killed:
            raise kvraft.DidNotHappen("a killed process sends nothing")

    async def _perform(self, request):
        await self._travel()
        if not (self.loses_next_response or (self.is_lossy and self._random.random() < 0.3)):
            return await self.store._perform(request)
        self.loses_next_response = False
        with suppress(kvraft.EtcdError):
            await self.store._perform(request)
        self.lost_responses += 1
        raise kvraft.OutcomeUnknown("the response was lost")

    async def get(self, key, **options):
        await self._travel()
        if self.is_lossy and self._random.random() < 0.1:
            raise kvraft.ReadFailed("the response was lost")
        return await self.store.get(key, **options)

    def watch(self, key, **options):
        return self.store.watch(key, **options)

    def function(self, source, name):
        """Return a function of a block, without running the block's demonstration."""
        module = ast.parse(source)
        kinds = ast.Import | ast.ImportFrom | ast.FunctionDef | ast.AsyncFunctionDef
        module.body = [each for each in module.body if isinstance(each, kinds)]
        exec(compile(module, "recipe", "exec"), self.names)
        return self.names[name]

    async def run(self, source, **names):
        self.names |= names
        await eval(compile(source, "recipe", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), self.names)

    def kill(self):
        self.is_killed = True
        self.task.cancel()

    async def stop(self):
        """Cancel the recipe, and raise its error if it has failed."""
        if self.task is not None:
            self.task.cancel()
            with suppress(asyncio.CancelledError):
                await self.task


class Site:
    """A cluster, the copies, and a `witness` whose client loses no response."""

    def __init__(self, cluster, copies, witness):
        self.cluster, self.copies, self.witness = cluster, copies, witness

    def start(self, main):
        for copy in self.copies:
            copy.task = asyncio.create_task(main(copy))

    async def read(self, key):
        return (await self.witness.get(key, quorum=True)).node

    async def inject_faults(self, candidates):
        """Lose responses, kill the leader, and then kill and return one of `candidates()`."""
        for copy in self.copies:
            copy.is_lossy = True
        await asyncio.sleep(5)
        leader = await self.cluster.wait_leader()
        await self.cluster.kill(leader)
        await asyncio.sleep(12)  # longer than the TTLs of the copies on that node
        await self.cluster.restart(leader)
        await self.cluster.wait_ready()
        await eventually(lambda: sum(copy.lost_responses for copy in self.copies) >= 10)
        await eventually(candidates)
        victim = next(iter(candidates()))
        victim.kill()
        for copy in self.copies:
            copy.is_lossy = False
        return victim


@asynccontextmanager
async def site_of(kind):
    async with kvraft.Cluster(3, sockets=False, tick_ms=200) as cluster, AsyncExitStack() as stack:
        processes = []
        for number in range(COPIES + 1):
            store = cluster.nodes[number % 3]
            if kind == "Client" or number == COPIES:
                store = await stack.enter_async_context(cluster.client())
            processes.append(Process(number, store))
            stack.push_async_callback(processes[-1].stop)
        yield Site(cluster, processes[:COPIES], processes[COPIES])


async def counter(site, source):
    """Each completed call counts once, and the value does not grow."""
    sold, is_open = [], True

    async def sell(copy):
        add = copy.function(source, "add")
        while is_open:
            await add("/sold", copy.name, 1)
            sold.append(copy)

    async def total_and_overhead():
        text = (await site.read("/sold")).value
        total = json.loads(text)["total"]
        return total, len(text) - len(str(total))

    # At first, all copies try to write the same total, and none receives the outcome.
    for copy in site.copies:
        copy.loses_next_response = True
    await asyncio.gather(*(c.function(source, "add")("/sold", c.name, 1) for c in site.copies))
    early_total, early_overhead = await total_and_overhead()
    assert early_total == COPIES, "the total is wrong"

    site.start(sell)
    victim = await site.inject_faults(lambda: site.copies)
    await eventually(lambda: len(sold) > 100)
    is_open = False
    await asyncio.gather(*(copy.task for copy in site.copies if copy is not victim))
    total, overhead = await total_and_overhead()
    # The killed writer's last operation may have counted.
    assert total - early_total - len(sold) in (0, 1), "the total is wrong"
    assert overhead == early_overhead
    assert [node.key for node in (await site.read("/")).nodes] == ["/sold"]


async def claim(site, source):
    """There is one holder at a time, and a killed holder has a successor."""
    holders, turns = set(), []

    async def hold(copy):
        holders.add(copy)
        turns.append(len(holders))
        try:
            await asyncio.sleep(4)
        finally:
            holders.remove(copy)

    async def compete(copy):
        working = re.sub(r"print\(.*", "await hold(client)", source)
        while True:
            with suppress(kvraft.LockLost):
                await copy.run(working, hold=hold)

    site.start(compete)
    await site.inject_faults(lambda: holders)
    before = len(turns)
    await eventually(lambda: len(turns) > before)
    assert max(turns) == 1, "there were several holders"


async def registration(site, source):
    """The balancer lists exactly the running instances."""
    balancer, lists = site.witness, [[]]
    balancer.function(source, "register")
    watching = printed('client.mapping("/web"').replace("break", "pass")
    balancer.task = asyncio.create_task(balancer.run(watching, print=lists.append))
    site.start(lambda copy: copy.function(source, "register")(f"/web/{copy.name}", copy.name))
    running = {"10.0.0.1:80", *(copy.name for copy in site.copies)}
    await eventually(lambda: set(lists[-1]) == running)

    victim = await site.inject_faults(lambda: [c for c in site.copies if c.name in lists[-1]])
    await asyncio.sleep(15)
    assert set(lists[-1]) == running - {victim.name}

    balancer.names["registration"].cancel()
    for copy in site.copies:
        await copy.stop()
    assert not (await site.read("/web")).nodes


async def queue(site, source):
    """Without faults, all workers are busy and repeat nothing. With faults, no job is lost."""
    busy, done = {}, []

    async def handle(copy, job):
        busy[copy] = job
        await asyncio.sleep(3)
        done.append(busy.pop(copy))

    def work(copy):
        results = SimpleNamespace(put=partial(handle, copy))
        copy.names |= {"jobs": copy.queue("jobs", attempts=100), "results": results}
        return copy.function(source, "work")()

    async def enqueue(jobs):
        for job in jobs:
            await site.witness.queue("jobs").put(job)

    site.start(work)
    await asyncio.sleep(2)  # the queue does not exist yet
    await enqueue(range(8))
    await eventually(lambda: len(set(busy.values())) == COPIES)
    await eventually(lambda: len(done) >= 8 and not busy)
    assert sorted(done) == list(range(8))

    await enqueue(range(8, 40))
    await site.inject_faults(lambda: [copy for copy in busy if busy[copy] not in done])
    await eventually(lambda: set(done) == set(range(40)))
    await asyncio.sleep(60)
    assert not (await site.read("/jobs/jobs")).nodes


MARKERS = {
    counter: "def add(",
    claim: "client.claim(",
    registration: "def register(",
    queue: "client.queue(",
}


@pytest.mark.parametrize("check", MARKERS)
async def test_recipe_keeps_its_promise(kind, check):
    async with site_of(kind) as site:
        await check(site, printed(MARKERS[check]))


# Two tempting recipes that are wrong. Both take "it has my value" for "my write was applied".
SHARED_VALUE = """
async with client.claim("/roles/scheduler", "host-1", ttl=10):
    print((await client.get("/roles/scheduler")).value)
"""
READ_BACK = """
import json
from contextlib import suppress

async def add(key, writer, amount):
    values = []

    def derive(old):
        values.append(json.dumps({"total": (json.loads(old)["total"] if old else 0) + amount}))
        return values[-1]

    is_unknown = False
    while True:
        with suppress(kvraft.DidNotHappen, kvraft.ReadFailed, kvraft.CompareFailed):
            if is_unknown and (await client.get(key, quorum=True)).value == values[-1]:
                return
            is_unknown = False
            try:
                return await client.rewrite(key, derive)
            except kvraft.OutcomeUnknown:
                is_unknown = True
"""


@pytest.mark.parametrize(
    ("check", "source", "text"),
    [(claim, SHARED_VALUE, "several holders"), (counter, READ_BACK, "total is wrong")],
    ids=["shared-value", "read-back"],
)
async def test_wrong_recipe_is_caught(kind, check, source, text):
    async with site_of(kind) as site:
        with pytest.raises(AssertionError, match=text):
            await check(site, source)

"""`FakeKeys` gives the results of a real store, except for the differences in docs/testing.md."""

import asyncio
import random
from dataclasses import replace

import pytest

from kvraft import Node
from kvraft.client.errors import EtcdError, KeyNotFound
from kvraft.client.lock import Lock
from kvraft.client.model import KeyNode, Result, Resync
from kvraft.client.requests import stored_key
from kvraft.lib.clock import ManualClock
from kvraft.testing import fakekeys
from kvraft.testing.fakekeys import FakeKeys
from kvraft.testing.virtual import now, run

# The fake does not check whether a key is a file or a directory, so each name has one role.
FILES = ("/a", "/web/a", "/web/ab", "/web/_hidden", "/web/eu/a", "/webs/ü %")
DIRECTORIES = ("/", "/web", "/web/eu", "/webs")
VALUES = ("", "1", "2", "ü &=+", b"1")
STEPS = 400
# Each step takes this long. The fraction is exact, and no two keys expire at the same time.
STEP_S = 129 / 512


def is_hidden(key, root):
    return "/_" in key[len(stored_key(root).rstrip("/")) :]


def comparable(item):
    """Remove the documented differences from a node, a result, an event or an error."""
    if item is None:
        return None
    if isinstance(item, EtcdError):
        # A server names the first missing directory, but the fake has none.
        cause = None if isinstance(item, KeyNotFound) else item.cause
        return type(item), item.code, item.message, cause, item.index
    if isinstance(item, KeyNode):
        if not item.dir:
            return replace(item, expiration=None)
        files = [node for node in item.walk() if not (node.dir or is_hidden(node.key, item.key))]
        return item.key, {node.key: comparable(node) for node in files}
    if isinstance(item, Result):
        item = replace(item, raft_index=0, raft_term=0)
    if not isinstance(item, Resync):
        item = replace(item, prev_node=comparable(item.prev_node))
    return replace(item, node=comparable(item.node))


async def outcome(call):
    try:
        return comparable(await call)
    except EtcdError as error:
        return comparable(error)


async def pending_events(watch, key):
    events = []
    try:
        while True:
            async with asyncio.timeout(1e-6):
                event = await anext(watch)
            if isinstance(event, Resync) or not is_hidden(event.key, key):
                events.append(comparable(event))
    except TimeoutError:
        return events


class Comparison:
    """Gives the same random calls to a fake and to a node."""

    def __init__(self, node, rng):
        self.fake, self.node, self.rng = FakeKeys(), node, rng
        self.fake.index = self.first_index = node.etcd_index
        self.watches = []

    def spell(self, key):
        return self.rng.choice((key, key, key[1:], f"{key}/", key.replace("/", "//")))

    def is_empty_directory(self, key):
        return key in DIRECTORIES and not self.fake.keys(key)

    async def operate(self):
        choice = self.rng.choice
        file, directory = choice(FILES), choice(DIRECTORIES)
        write = {"value": choice(VALUES), "ttl": choice((None, None, 1, 5))}
        current = self.fake.tree(file).modified_index if file in self.fake.nodes else 1
        by_index, by_value = {"prev_index": choice((current, 1))}, {"prev_value": choice(VALUES)}
        conditions = choice((by_index, by_value, by_index | by_value))
        calls = [
            *((name, file, write) for name in ("set", "set", "create", "update")),
            ("get", file, {"quorum": choice((False, True))}),
            ("delete", file, {"recursive": choice((False, True))}),
            ("compare_and_swap", file, write | conditions),
            ("compare_and_delete", file, conditions),
            ("refresh", file, {"ttl": 3} | choice(({}, by_index))),
            ("create_in_order", directory, write),
        ]
        if not self.is_empty_directory(directory):
            calls.append(("get", directory, {"recursive": True}))
            if directory != "/":
                calls += [("delete", directory, {"recursive": True}), ("delete_dir", directory, {})]
        name, key, options = choice(calls)
        # The deletion of a parent would reveal to a watch that a server keeps empty directories.
        if name == "delete" and key == "/web" and self.is_empty_directory("/web/eu"):
            return
        key = self.spell(key)
        found = await outcome(getattr(self.fake, name)(key, **options))
        assert found == await outcome(getattr(self.node, name)(key, **options)), (name, key)

    async def add_watch(self):
        key = self.rng.choice(FILES + DIRECTORIES)
        options = {"recursive": self.rng.random() < 0.7}
        starts = [{}, {"after_index": self.rng.randint(self.first_index, self.fake.index)}]
        if key in FILES or (options["recursive"] and not self.is_empty_directory(key)):
            starts.append({"initial": True})
        key, options = self.spell(key), options | self.rng.choice(starts)
        watches = (key, self.fake.watch(key, **options), self.node.watch(key, **options))
        self.watches.append(watches)
        await self.compare_events(*watches)

    async def compare_events(self, key, fake, real):
        assert await pending_events(fake, key) == await pending_events(real, key), key


def test_fake_agrees_with_a_node(seed, monkeypatch):
    # The TTLs of both stores follow one clock, which does not advance during a step.
    clock = ManualClock()
    monkeypatch.setattr(fakekeys, "LATENCY_S", 0)
    monkeypatch.setattr(fakekeys, "now", lambda: 10**6 + clock.monotonic_ns() / 10**9)

    async def main():
        async with Node(clock=clock) as node:
            await node.wait_ready()
            both = Comparison(node, random.Random(seed))
            for step in range(STEPS):
                clock.advance(int(STEP_S * 10**9))
                both.fake.expire()
                node.running_member.member.expire_now()
                await asyncio.sleep(0.001)
                await (both.operate() if step % 10 else both.add_watch())
            for watches in both.watches:
                await both.compare_events(*watches)

    run(main(), debug=False)


@pytest.mark.parametrize(
    "recipe",
    [
        lambda keys, _: keys.lock("a", ttl=30),
        lambda keys, _: Lock(keys, "a", ttl=30),
        lambda keys, name: keys.claim("/a", name, ttl=30),
        lambda keys, name: keys.election("a", name, ttl=30),
    ],
)
def test_recipe_has_one_holder_beyond_its_ttl(recipe):
    async def hold(mutex):
        async with mutex:
            await asyncio.sleep(60)

    async def main():
        keys, began_s = FakeKeys(), now()
        await asyncio.gather(*(hold(recipe(keys, name)) for name in "ab"))
        return now() - began_s

    assert run(main(), debug=False) >= 120


@pytest.mark.parametrize(("options", "left_s"), [({}, 25), ({"clock": lambda: 0.0}, 30)])
def test_lease_follows_the_loops_clock_unless_it_has_its_own(options, left_s):
    async def main():
        async with FakeKeys().lease(30, **options) as lease:
            await lease.set("/a", "1")
            await asyncio.sleep(5)
            return round(lease.remaining_s("/a"))

    assert run(main()) == left_s


def test_lock_can_be_created_before_the_loop_and_read_after_it():
    lock = FakeKeys().lock("a")
    assert not lock.held
    run(lock.acquire())
    assert lock.held


def test_put_accepts_a_relative_key_and_closing_ends_a_watch():
    async def main():
        keys = FakeKeys()
        async with keys.watch("color") as events:
            keys.put("set", "color", "red", None)
            assert (await anext(events)).node == keys.tree("color")
            reader = asyncio.ensure_future(anext(events, None))
            await asyncio.sleep(1)
        assert await reader is None

    run(main())


def test_listings_are_flat_and_no_key_is_hidden():
    async def main():
        keys = FakeKeys()
        written = await keys.set("/web/_eu/a", "1")
        assert (await keys.get("/web")).node.nodes == (written.node,)
        assert (await keys.wait("/web", recursive=True, after_index=0)).node == written.node

    run(main())

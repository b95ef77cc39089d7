"""Before `wait_ready`, a restarted node gives the results that a client of it gets."""

import asyncio
import inspect

import pytest

from kvraft import Cluster, Node, SyncNode
from kvraft.client.errors import EtcdError
from kvraft.client.key_methods import KeyMethods
from kvraft.client.model import Result
from kvraft.embedded.errors import NodeStopped
from kvraft.server.api.keys import START_WAIT_S
from kvraft.server.transport.memory import MemoryNetwork

virtual = pytest.mark.asyncio(loop_factories=["virtual"])


async def result(value):
    return await value if inspect.isawaitable(value) else value


async def inside(manager, use):
    if hasattr(manager, "__aenter__"):
        async with manager as entered:
            return await result(use(entered))
    with manager as entered:
        return await result(use(entered))


def first_event(keys):
    async def use(events):
        await result(keys.set("/gone", "new"))
        return (await anext(events) if hasattr(events, "__anext__") else next(events)).value

    return inside(keys.watch("/gone"), use)


CALLS = {
    "get": lambda keys: keys.get("/key"),
    "set": lambda keys: keys.set("/key", "3"),
    "create": lambda keys: keys.create("/key", "3"),
    "update": lambda keys: keys.update("/gone", "3"),
    "delete": lambda keys: keys.delete("/key"),
    "compare_and_swap": lambda keys: keys.compare_and_swap("/key", "3", prev_value="2"),
    "compare_and_delete": lambda keys: keys.compare_and_delete("/key", prev_value="1"),
    "create_in_order": lambda keys: keys.create_in_order("/key", "3"),
    "make_dir": lambda keys: keys.make_dir("/dir"),
    "set_dir": lambda keys: keys.set_dir("/dir"),
    "update_dir": lambda keys: keys.update_dir("/dir"),
    "delete_dir": lambda keys: keys.delete_dir("/dir"),
    "refresh": lambda keys: keys.refresh("/key", 600),
    "rewrite": lambda keys: keys.rewrite("/key", lambda old: f"{old}!"),
    "wait": lambda keys: keys.wait("/gone", timeout_s=0.2),
    "watch": first_event,
    "lock": lambda keys: keys.lock("dir", directory="/").try_acquire(),
    "claim": lambda keys: keys.claim("/key", "me").try_acquire(),
    "election": lambda keys: keys.election("dir", directory="/").leader(),
    "lease": lambda keys: inside(keys.lease(600), lambda lease: lease.create("/key", "3")),
    "mapping": lambda keys: inside(keys.mapping("/dir"), lambda shared: list(shared.values())),
    "queue": lambda keys: keys.queue("/key").put(1),
    "once_per": lambda keys: keys.once_per("key", 600, directory="/"),
}


async def restart_with_history(node):
    await result(node.wait_ready())
    await result(node.create_in_order("/dir", "7"))
    for key, value in (("/gone", "old"), ("/key", "1"), ("/key", "2")):
        await result(node.set(key, value))
    await result(node.delete("/gone"))
    await result(node.stop())
    await result(node.start())


async def outcome(call, keys):
    try:
        found = await result(call(keys))
    except (EtcdError, TimeoutError) as error:
        return type(error)
    if isinstance(found, Result):
        return found.action, found.key, found.value, found.prev_node and found.prev_node.value
    return getattr(found, "value", found)


def test_every_key_method_is_called():
    assert set(CALLS) == {name for name in dir(KeyMethods) if not name.startswith("_")}


@virtual
@pytest.mark.parametrize("kind", [Node, pytest.param(SyncNode, marks=pytest.mark.ci)])
@pytest.mark.parametrize("name", CALLS)
async def test_key_method_gives_the_result_of_a_client(kind, name):
    async def directly(node):
        await restart_with_history(node)
        return await outcome(CALLS[name], node)

    async with Node(network=MemoryNetwork()) as twin, twin.client() as client:
        await restart_with_history(twin)
        assert not twin.running_member.member.accepting()
        expected = await outcome(CALLS[name], client)
    assert await inside(kind(network=MemoryNetwork()), directly) == expected


@virtual
@pytest.mark.parametrize("how", ["set", "wait_ready", "read_barrier", "cluster"])
async def test_held_watch_sees_the_next_write_of_the_application(how):
    async with Cluster(3, sockets=False) as cluster:
        node = cluster["m3"]
        await restart_with_history(node)
        waiting = asyncio.create_task(node.wait("/gone", timeout_s=5))
        if how != "set":
            await (cluster.wait_ready() if how == "cluster" else getattr(node, how)())
        await (node if how == "set" else cluster.leader()).set("/gone", "new")
        assert (await waiting).value == "new"


@virtual
@pytest.mark.parametrize("end", ["resume", "close", "kill"])
async def test_held_watch_outlasts_the_timeout_of_requests(end):
    async with Node(network=MemoryNetwork()) as node:
        await restart_with_history(node)
        node.pause()
        watch = node.watch("/gone")
        waiting = asyncio.ensure_future(anext(watch, None))
        await asyncio.sleep(START_WAIT_S + 1)
        assert (waiting.done(), watch.index) == (False, 0)
        if end == "resume":
            await node.resume()
            await asyncio.sleep(1)
            assert watch.index == node.etcd_index
            await node.set("/gone", "new")
            assert (await waiting).value == "new"
        elif end == "close":
            await watch.aclose()
            assert await waiting is None
        else:
            await node.kill()
            with pytest.raises(NodeStopped):
                await waiting
        assert not node.held_watches


@virtual
async def test_cancelled_wait_leaves_no_watcher():
    async with Node(network=MemoryNetwork()) as node:
        await restart_with_history(node)
        with pytest.raises(TimeoutError):
            await node.wait("/gone", timeout_s=0)
        await asyncio.sleep(1)
        assert node.running_member.member.store.hub.count == 0

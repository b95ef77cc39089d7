"""The recipes of the Python guide and the cookbook, each as one job of a service.

A recipe awaits `work()` where a service does its work, and deletes what the manual calls the
application's own. `test_service.py` runs this text for `Client`, and without `async` and `await`
for `SyncClient`, as the guide tells its readers to.
"""

from contextlib import suppress

import kvraft
from kvraft.client.tree import Tree


async def compare_and_swap(client, name, ttl, work):
    seen = await client.set(key := f"/app/{name}", "10")
    await work()
    await client.compare_and_swap(key, "9", prev_index=seen.node.modified_index)
    await client.rewrite(key, lambda old: str(int(old) - 3))
    assert (await client.get(key, quorum=True)).value == "6"
    await remove(client, key)


async def watch(client, name, ttl, work):
    async with client.watch(root := f"/app/{name}", recursive=True, initial=True) as events:
        tree = Tree(root)
        tree.take(await anext(events))
        await work()
        await client.set(f"{root}/web", "10.0.0.7")
        while not tree.files:
            tree.take(await anext(events))
    await remove(client, root)


async def lock(client, name, ttl, work):
    async with client.lock(f"{name}/report", ttl=ttl) as held:
        await work()
        held.check()
        assert not await client.lock(f"{name}/report").try_acquire()


async def one_lock_for_all(client, name, ttl, work):
    await work()
    async with client.lock(name.rpartition("-")[0], ttl=ttl) as held:
        held.check()


async def fencing(client, name, ttl, work):
    async with client.lock(name, ttl=ttl) as first:
        stale = first.fencing_index
        await work()
    async with client.lock(name, ttl=ttl) as second:
        assert stale < second.fencing_index


async def election(client, name, ttl, work):
    leaders = client.election(name).observe()
    try:
        async with client.election(name, "host-1", ttl=ttl):
            while await anext(leaders) is None:
                pass
            await work()
            assert (await client.election(name).leader()).value == "host-1"
        while await anext(leaders) is not None:
            pass
    finally:
        await leaders.aclose()


async def claim(client, name, ttl, work):
    async with client.claim(key := f"/app/{name}", "host-1", ttl=ttl):
        await work()
        assert (await client.get(key, quorum=True)).value == "host-1"


async def service_discovery(client, name, ttl, work):
    services = Tree(f"/app/{name}")
    async with client.watch(services.root, recursive=True, initial=True) as events:
        services.take(await anext(events))
        async with client.lease(ttl) as lease:
            await lease.set(f"{services.root}/a", "10.0.0.1:80")
            while not services.files:
                services.take(await anext(events))
            await work()
            lease.check()
        while services.files:
            services.take(await anext(events))
    await remove(client, services.root)


async def mapping(client, name, ttl, work):
    async with client.mapping(f"/app/{name}") as settings:
        await work()
        await settings.setdefault("color", {"r": 1})
        assert settings["color"] == {"r": 1}
    await remove(client, f"/app/{name}")


async def work_queue(client, name, ttl, work):
    queue = client.queue(root := f"/app/{name}", ttl=ttl)
    await queue.put("first")
    held = False
    async with queue.take() as job:
        await work()
        held = job.held
    assert held
    await remove(client, root)


async def remove(client, key):
    with suppress(kvraft.KeyNotFound):
        await client.delete(key, recursive=True)


async def run(recipe, client, name, ttl, work, retried):
    """Start again after one of these errors, which the client leaves to the application."""
    for _ in range(4):
        with suppress(*retried):
            return await recipe(client, name, ttl, work)
    return await recipe(client, name, ttl, work)


RECIPES = (
    *(compare_and_swap, watch, lock, one_lock_for_all, fencing, election, claim),
    *(service_discovery, mapping, work_queue),
)

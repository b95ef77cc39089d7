"""The manual's long-running recipes resume or raise after an outage; none fails silently.

The recipes are read from their pages, and keep their TTLs. An example ends at once, so its `print`
is followed by endless work, or its `break` is removed. All recipes share each outage, to save time.
Each function in `RECIPES` starts one recipe, yields during the outage, and then checks the result.
"""

import ast
import asyncio
import os
import re
import signal
import subprocess
import sys
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path

import pytest

import kvraft
from kvraft.client.backlog import JobRecord
from kvraft.testing import Cluster
from tests.docs.runner import ROOT, block_with
from tests.support.loops import until

pytestmark = [pytest.mark.slow, pytest.mark.linux, pytest.mark.asyncio, pytest.mark.timeout(600)]

COOKBOOK, GUIDE, COMMANDS = "cookbook.md", "guide/python.md", "commands/keys.md"
PRINTED_URL = "http://127.0.0.1:2379"
# This outlasts 60 s, the longest TTL of a recipe.
OUTAGE_S = 62
EXIT_LOCK_LOST = 76


def snippet(page, start):
    """The command or inline code of a page that begins with `start`."""
    return re.search(rf"{re.escape(start)}[^`\n]*", (ROOT / "docs" / page).read_text("utf-8"))[0]


def with_endless_work(source):
    """Continue after the `print` in an `async with` block."""
    return re.sub(r"(?m)^    print.*", r"\g<0>\n    await asyncio.Future()", source)


class Reader:
    """Runs recipes against the member m1. `other` is a second client, which knows all members."""

    def __init__(self, cluster, stack, directory):
        self.stack, self.directory = stack, directory
        self.url = cluster.url("m1")
        self.client, self.other = kvraft.Client(self.url), cluster.async_client(timeout_s=60)
        stack.push_async_callback(self.client.close)
        stack.push_async_callback(self.other.close)
        self.printed = []
        self.names = {"asyncio": asyncio, "kvraft": kvraft, "client": self.client}
        self.names["print"] = lambda *words: self.printed.append(" ".join(map(str, words)))
        self.keys_expired = self.lost_quorum = False
        directory.mkdir()

    def python(self, source):
        source += "\nawait asyncio.sleep(0)"  # so that every block is a coroutine
        code = compile(source, "recipe", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        return self.cancel_at_end(asyncio.create_task(eval(code, self.names)))

    def cancel_at_end(self, task):
        self.stack.push_async_callback(asyncio.wait, [task])
        self.stack.callback(task.cancel)
        return task

    def shell(self, command, output="output"):
        path = f"{self.directory}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        with (self.directory / output).open("w") as file:
            process = subprocess.Popen(
                ["sh", "-c", f"exec {command.replace(PRINTED_URL, self.url)}"],
                cwd=self.directory,
                env={"PATH": path, "ETCDCTL_ENDPOINT": self.url},
                stdout=file,
                start_new_session=True,
            )
        self.stack.enter_context(process)
        self.stack.callback(
            lambda: process.poll() is None and os.killpg(process.pid, signal.SIGTERM)
        )
        return process

    def write(self, name, text):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)

    def read(self, name="output"):
        path = self.directory / name
        return path.read_text() if path.exists() else ""

    async def set(self, key, value):
        """Write a key, although members may still be electing a leader."""
        while True:
            with suppress(kvraft.DidNotHappen, kvraft.OutcomeUnknown):
                return await self.other.set(key, value)

    async def next_write(self, key):
        """Wait until the recipe writes or refreshes a key at or below `key`."""
        index = (await self.set("/now", "")).etcd_index
        while True:
            with suppress(kvraft.KeyNotFound):
                tree = (await self.other.get(key, recursive=True)).node
                if any(not node.dir and node.modified_index > index for node in tree.walk()):
                    return
            await asyncio.sleep(0.1)


async def service_discovery(reader):
    await reader.python(block_with(COOKBOOK, "client.lease("))
    reader.python(block_with(COOKBOOK, 'client.mapping("/web"').replace("break", "pass"))
    await until(lambda: reader.printed)
    reader.cancel_at_end(reader.names["registration"])
    yield
    await reader.next_write("/web")
    await reader.set("/web/b", "after")
    await until(lambda: set(reader.names["services"].values()) == {"10.0.0.1:80", "after"})


async def watcher(reader):
    reader.python(block_with(GUIDE, "client.watch(").replace("break", "pass"))
    await until(lambda: len(reader.printed) > 1)
    yield
    await reader.set("/services/db", "after")
    await until(lambda: any("after" in line for line in reader.printed))


async def holder(page, marker, key, reader):
    task = reader.python(with_endless_work(block_with(page, marker)))
    await until(lambda: reader.printed)
    if standby := reader.names.get("other"):
        reader.cancel_at_end(standby)
    yield
    if not reader.keys_expired:
        # On a busy machine, even a quick restart can outlast the TTL.
        refresh = reader.cancel_at_end(asyncio.create_task(reader.next_write(key)))
        await asyncio.wait([task, refresh], return_when=asyncio.FIRST_COMPLETED)
        if not task.done():
            await refresh
            return

    with pytest.raises(kvraft.LockLost):
        await task
    if standby:
        await standby
        assert "elected: host-2" in reader.printed


async def blocking_holder(reader):
    await reader.set("/greeting", "hello")
    source = block_with("../README.md", "client.lock(").replace(PRINTED_URL, reader.url)
    # The guide's recipe holds a lock of the same name.
    source = source.replace("nightly-report", "blocking")
    reader.write("job.py", f"{source}\n        open('finish').read()\n")
    os.mkfifo(reader.directory / "finish")
    process = reader.shell("python -u job.py 2>&1")
    await until(reader.read)
    yield
    reader.shell("true > finish", output="unused")
    await until(lambda: process.poll() is not None)
    assert ("LockLost" in reader.read()) == bool(process.returncode) == reader.keys_expired


async def leader_observer(reader):
    leaders = snippet(COOKBOOK, "client.election(name)")
    reader.python(f"name = 'observed'\nasync for leader in {leaders}: print(leader)")
    await until(lambda: reader.printed)
    yield
    async with reader.other.election("observed", "successor"):
        await until(lambda: "successor" in reader.printed[-1])


async def mapping(reader):
    reader.python(with_endless_work(block_with(COOKBOOK, "dark-mode")))
    await until(lambda: reader.printed)
    yield
    await reader.set("/flags/size", "2")
    await until(lambda: dict(reader.names["flags"]) == {"beta": True, "size": 2})


async def queue_worker(reader):
    await reader.python(block_with(COOKBOOK, "client.queue(").replace("worker.cancel()", ""))
    reader.cancel_at_end(reader.names["worker"])
    yield
    await reader.set("/jobs/jobs/later", JobRecord('"second"').text())
    while await reader.names["results"].get() != "second":
        pass  # the outage may have repeated the first job


async def schedule(reader):
    loop = snippet(COOKBOOK, "while await client.once_per(").replace("3600", "5")
    reader.python(f"{loop} print('due')")
    await until(lambda: reader.printed)
    yield
    before = len(reader.printed)
    await until(lambda: len(reader.printed) > before)


async def lock_command(reader):
    reader.write("mailer", "#!/bin/sh\necho $$; exec sleep 600\n")
    process = reader.shell(snippet(COMMANDS, "kvraftctl lock mailer"))
    await until(reader.read)
    yield
    # Unlike the Python recipes, kvraftctl finds the other members, and refreshes its lock there.
    if reader.lost_quorum:
        await until(lambda: process.poll() is not None)
        assert process.returncode == EXIT_LOCK_LOST
        with pytest.raises(ProcessLookupError):
            os.kill(int(reader.read()), 0)
    else:
        await reader.next_write("/_locks/mailer")


async def watch_command(page, start, key, reader):
    reader.shell(snippet(page, start))
    while "before" not in reader.read():
        await reader.set(key, "before")
        await asyncio.sleep(0.1)
    yield
    await reader.set(key, "after")
    await until(lambda: "after" in reader.read())


async def confd(reader):
    reader.write("web/conf.d/sites.toml", block_with("confd.md", "site.conf.j2"))
    reader.write("web/templates/site.conf.j2", block_with("confd.md", "server_name"))
    (reader.directory / "enabled").mkdir()
    await reader.set("/sites/shop/port", "8001")
    command = snippet("confd.md", "kvraft-confd -onetime -confdir web")
    reader.shell(command.replace("-onetime", "-watch"))
    await until(lambda: "8001" in reader.read("enabled/shop.conf"))
    yield
    await reader.set("/sites/shop/port", "8002")
    await until(lambda: "8002" in reader.read("enabled/shop.conf"))


async def sidekick(reader):
    command = snippet("fleet.md", '/bin/sh -c "while')
    # A shorter pause between the writes ensures that one falls into the outage.
    reader.write("sleep", "#!/bin/sh\nexec /bin/sleep 1\n")
    reader.shell(command.replace("%i", "1").replace("%m", "machine"))
    await reader.next_write("/announced/web-1")
    yield
    await reader.next_write("/announced/web-1")


async def sync_from_cluster(reader):
    target = await reader.stack.enter_async_context(kvraft.Node(client_url="http://127.0.0.1:0"))
    copies = await reader.stack.enter_async_context(target.mapping("/synced"))
    await reader.set("/synced/before", "1")
    reader.shell(sync_command(reader.url, target.client_url))
    await until(lambda: "before" in copies)
    yield
    await reader.set("/synced/after", "2")
    await until(lambda: dict(copies) == {"before": 1, "after": 2})


async def sync_to_cluster(reader):
    source = await reader.stack.enter_async_context(kvraft.Node(client_url="http://127.0.0.1:0"))
    lease = await reader.stack.enter_async_context(source.lease(10))
    await lease.set("/copied/leased", "")
    # The target also has the keys of the other recipes.
    reader.shell(f"{sync_command(source.client_url, reader.url)} --merge")
    await reader.next_write("/copied/leased")
    yield
    await reader.next_write("/copied/leased")


def sync_command(source, target):
    command = snippet("operations/moving-from-etcd.md", "kvraftctl sync $OLD")
    return command.replace("$OLD", source).replace("$NEW", target)


RECIPES = {
    "service discovery": service_discovery,
    "watch": watcher,
    "lock": partial(holder, GUIDE, "client.lock(", "/_locks/nightly-report"),
    "fenced lock": partial(holder, COOKBOOK, "client.lock(", "/_locks/disk"),
    "claim": partial(holder, COOKBOOK, "client.claim(", "/roles/scheduler"),
    "election": partial(holder, GUIDE, "client.election(", "/_elections/scheduler"),
    "blocking lock": blocking_holder,
    "leader observer": leader_observer,
    "mapping": mapping,
    "queue": queue_worker,
    "schedule": schedule,
    "kvraftctl lock": lock_command,
    "kvraftctl watch": partial(
        watch_command, "guide/getting-started.md", "kvraftctl watch --recursive", "/config/a"
    ),
    "kvraftctl exec-watch": partial(
        watch_command, COMMANDS, "kvraftctl exec-watch --recursive", "/sites/a/port"
    ),
    "confd": confd,
    "sidekick": sidekick,
    "kvraftctl sync, source": sync_from_cluster,
    "kvraftctl sync, target": sync_to_cluster,
}


async def advance_all(runs):
    """Run each recipe to its `yield` or its end, and name all that fail."""

    async def advance(name):
        try:
            async with asyncio.timeout(120):
                await anext(runs[name], None)
        except Exception as error:
            error.add_note(f"recipe: {name}")
            raise

    results = await asyncio.gather(*map(advance, runs), return_exceptions=True)
    if errors := [result for result in results if result]:
        raise BaseExceptionGroup("recipes failed", errors)


@pytest.mark.parametrize(
    ("killed", "outage_s"),
    [(["m1"], 0), (["m1"], OUTAGE_S), (["m2", "m3"], OUTAGE_S)],
    ids=["restart", "slow-restart", "no-quorum"],
)
async def test_recipes_resume_or_raise(killed, outage_s, tmp_path):
    async with AsyncExitStack() as stack:
        cluster = stack.enter_context(Cluster(3, tick_ms=100))
        readers = {name: Reader(cluster, stack, tmp_path / name) for name in RECIPES}
        runs = {name: recipe(readers[name]) for name, recipe in RECIPES.items()}
        await advance_all(runs)

        for member in killed:
            await cluster.aio.kill(member)
        await asyncio.sleep(outage_s)
        for member in killed:
            await cluster.aio.restart(member)
        await cluster.aio.wait_leader(60)

        for reader in readers.values():
            reader.keys_expired = bool(outage_s)
            reader.lost_quorum = len(killed) > 1
        await advance_all(runs)

"""A dry run changes nothing, and the real run then makes exactly the changes that it has listed."""

import asyncio
import random
import re
from contextlib import nullcontext, suppress
from typing import NamedTuple

import pytest

from kvraft import Client
from kvraft.client.errors import NotADirectory, NotAFile
from kvraft.core.mvcc import messages as m
from kvraft.core.store.node import File
from kvraft.tools.admin.changes import walk
from kvraft.tools.admin.commands import COMMANDS
from kvraft_cli.mirror.tree import parents_of
from tests.cli.conftest import kvraftctl
from tests.server.v3.services import serving

ROUNDS = 30
# There are few names, so that values, TTLs, files and directories often collide.
KEYS = ("/a", "/a/a", "/a/b", "/a/a/a", "/a/a/b", "/b", "/b/a", "/_locks/a", "/_own/a")
PREFIXES = ("/", "/", "/", "/a", "/a/a")
# Each run takes one choice from each group.
OPTIONS = {
    "sync": [("", "--delete"), ("", "--hidden /_own"), ("", "--no-auto-hidden")],
    "import-json": [("", "--overwrite", "--if-absent"), ("", "--ttl drop"), ("", "", "--to /b/a")],
    "restore-keys": [("", "--overwrite"), ("", "--ttl drop"), ("", "--api v2", "--api v3")],
}
PLAN_LINE = re.compile(r"^(?:create|replace|remove|set TTL|would) .*", re.MULTILINE)


class State(NamedTuple):
    """A key, in the words of a preview. Any write changes the version."""

    value: str
    ttl: str
    version: object


async def read_keys(server):
    keys = {}
    for path, node in walk(b"/", server.member.replica.store.root):
        value = f'"{node.value.decode()}"' if type(node) is File else "directory"
        ttl = "N s" if node.expiration_ns else "never"
        keys["v2", path.decode()] = State(value, ttl, (node.modified, node.expiration_ns))
    for record in (await server.call("KV/Range", m.RangeRequest(b"/", b"0"))).kvs:
        keys["v3", record.key.decode()] = State(record.value.decode(), "never", record.mod_revision)
    return keys


async def replace_keys(server, rng, ttl_s):
    async with Client(server.member.url) as client:
        for api, key in await read_keys(server):
            if api == "v2" and re.fullmatch("/[^/]+", key):
                await client.delete(key, recursive=True)
        for key in rng.sample(KEYS, rng.randint(2, len(KEYS))):
            value, ttl = rng.choice(("1", "", None)), rng.choice((None, ttl_s))
            with suppress(NotADirectory, NotAFile):
                if value is None:
                    await client.set_dir(key, ttl=ttl)
                else:
                    await client.set(key, value, ttl=ttl)
    await server.call("KV/DeleteRange", m.DeleteRangeRequest(b"/", b"0"))
    for key in rng.sample(KEYS, 3):
        await server.put(key.encode(), rng.choice((b"1", b"2")), 0)


def describe(command, api, key, old, new):
    """Return the line with which the command should have announced a change."""
    if new is None:
        return f"remove {key} {old.value}"
    if command == "restore-keys":
        slash = "/" if new.value == "directory" else ""
        return f"would {'overwrite' if old else 'create'} {api} {key}{slash}"
    if old is None:
        return f"create {key} {new.value}"
    if old.value == new.value:
        return f"set TTL {key} {old.ttl} -> {new.ttl}"
    return f"replace {key} {old.value} -> {new.value}"


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize("command", OPTIONS)
async def test_real_run_makes_exactly_the_changes_of_the_dry_run(
    command, seed, tmp_path, capsys, monkeypatch
):
    # `sync` handles signals, which only the main thread can do.
    monkeypatch.setattr("kvraft.lib.system.loops.handling_signals", lambda *_: nullcontext())
    rng, changes = random.Random(seed), 0

    async def run(name, *words):
        if name not in COMMANDS:
            return (await asyncio.to_thread(kvraftctl, name, *words)).out
        await asyncio.to_thread(COMMANDS[name], list(words))
        return capsys.readouterr().out

    async def prepare(file, prefix, source_url, target_url):
        if command == "sync":
            return [command, "--same-ids", "--merge", "--prefix", prefix, source_url, target_url]
        if command == "import-json":
            await run("-C", source_url, "export", "-o", file)
            return ["-C", target_url, command, "--prefix", prefix, file]
        await run("backup", "-C", source_url, "--out", file)
        return [command, file, prefix, "-C", target_url]

    async with serving(tmp_path / "source") as (source,), serving(tmp_path / "target") as (target,):
        for number in range(ROUNDS):
            # The TTLs are far apart, so that no delay can affect their comparison.
            await replace_keys(source, rng, ttl_s=9000)
            await replace_keys(target, rng, ttl_s=3000)
            urls = source.member.url, target.member.url
            words = await prepare(f"{tmp_path}/{number}", rng.choice(PREFIXES), *urls)
            words += " ".join(map(rng.choice, OPTIONS[command])).split()
            original, before = await read_keys(source), await read_keys(target)

            preview = await run(*words, "--dry-run")
            assert await read_keys(target) == before, words
            output = await run(*words, *["--once"] * (command == "sync"))
            assert await read_keys(source) == original, words

            after = await read_keys(target)
            lines = PLAN_LINE.findall(re.sub(r"\d+ s\b", "N s", preview))
            listed = {" ".join(line.split()) for line in lines}
            made = {
                describe(command, *key, before.get(key), after.get(key))
                for key in before | after
                if before.get(key) != after.get(key)
            }
            # A write creates its missing parent directories, which a preview need not list.
            implied = {
                describe(command, "v2", parent, None, State("directory", "never", 0))
                for _, key in after.keys() - before.keys()
                for parent in parents_of(key)
            }
            assert listed <= made <= listed | implied, f"{words}\n{original}\n{before}\n{output}"
            changes += len(listed)
    assert changes

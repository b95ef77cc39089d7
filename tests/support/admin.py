"""Runs the operators' commands, and inspects the data directories that they write."""

import asyncio
import contextlib
import io
import re

from kvraft.core.storage import PosixFiles, datadir_status
from kvraft.core.store.store import Store
from kvraft.tools.admin import commands

THREE = "a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3"
URLS = dict(part.split("=") for part in THREE.split(","))

ROOT = ("--user", "root:secret")


def store_of(path):
    """The store in the snapshot that a directory begins with."""
    files = PosixFiles()
    found = datadir_status.read(files, str(path))
    return Store.restore(
        datadir_status.read_snapshot(files, str(path), found.identity, found.snapshot)
    )


def row(output, name):
    """The value of the last row of this name in the output of `kvraft verify`."""
    return re.findall(rf"^  {name}  +(.*)", output, re.MULTILINE)[-1]


def flipped(data, place):
    return data[:place] + bytes([data[place] ^ 0x40]) + data[place + 1 :]


def run(name, *words):
    with contextlib.redirect_stdout(io.TextIOWrapper(io.BytesIO())) as out:
        assert commands.COMMANDS[name]([*map(str, words)]) == 0
    return out.buffer.getvalue().decode()


def back_up(client, file, *words):
    return asyncio.to_thread(run, "backup", "--endpoint", client.member.url, "--out", file, *words)


def nodes_of(directory):
    found, waiting = {}, [(b"", store_of(directory).get(b"/"))]
    for path, node in waiting:
        waiting += [(path + b"/" + name, child) for name, child in node.children.items()]
        found[path] = node
    return {path: node for path, node in found.items() if path}


def values_of(directory):
    return {
        path: node.value for path, node in nodes_of(directory).items() if hasattr(node, "value")
    }


def contents(directory):
    return {p: (p.stat().st_mtime_ns, p.is_file() and p.read_bytes()) for p in directory.rglob("*")}


def restore_cluster(run, source, cluster, *words):
    for member in cluster.members:
        done = run(
            *("restore", source, "--data-dir", member.data_dir, "--name", member.name, *words),
            *("--initial-cluster", member.initial_cluster),
            *("--initial-advertise-peer-urls", member.peer_url),
        )
        assert done.code == 0, done.err
    return done

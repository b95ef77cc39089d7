"""How long members take to start, and to restart with a million keys.

The time runs from the start of the processes to the first acknowledged write, for a new single
member and for a new cluster of three; and from the restart of a stopped member to its first
response for one of its keys. kvraft and a real etcd alternate; the table shows medians.
The CPU time of a start is also given in starts of the Python that runs this benchmark.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.firstwrite import POLL_S, first_write_s
from benchmarks.load import key_path, load_keys
from benchmarks.runner import (
    FLAGS_MANY_KEYS,
    SETTLE_S,
    Option,
    Report,
    Servers,
    describe_machine,
    in_rounds,
    machine,
    progress,
    require,
    run_as_command,
    table,
)
from jepsen_like.cluster.members import Member, wait_until

SIZES: Final = {1: "first write, a new member", 3: "first write, a new cluster of three"}
RESPONSE_TIMEOUT_S: Final = 300.0  # a million keys on a machine with other work

CPU_GOAL: Final = 7.0  # in starts of Python
# The last one is the floor for a member: it only imports the libraries.
SCRIPTS: Final = {
    "Python": "pass",
    "Python with kvraft's libraries": "import gc, os; gc.disable(); import asyncio, hashlib, "
    "httptools, json, msgpack, random, urllib.parse, uvloop; os._exit(0)",
}

OPTIONS: Final = {
    "keys": Option(1_000_000, "number of keys in the restarted member; 0 skips the restarts"),
    "runs": Option(5, "number of measurements of the first write"),
    "restarts": Option(
        3, "number of measurements of the restart, which may take many seconds each"
    ),
}


def first_writes(servers: Servers, server: str) -> Iterator[tuple[str, float]]:
    for size, what in SIZES.items():
        with servers.prepared(server, size) as cluster:
            yield what, first_write_s(cluster.members)[0]


def start_cpu_ms(servers: Servers, _server: str) -> Iterator[tuple[str, float]]:
    """The CPU time of each script, and of a new member until it has acknowledged a write."""
    for what, script in SCRIPTS.items():
        pid = os.posix_spawn(sys.executable, [sys.executable, "-c", script], os.environ)
        usage = os.wait4(pid, 0)[2]
        yield what, (usage.ru_utime + usage.ru_stime) * 1e3
    with servers.cluster("kvraft", 1) as cluster:
        (member,) = cluster.members
        assert member.call("PUT", "/v2/keys/first", {"value": "1"}).status == 201
        threads = Path(f"/proc/{member.pid}/task").glob("*/schedstat")  # finer than clock ticks
        yield "a new member", sum(int(path.read_text().split()[0]) for path in threads) / 1e6


def cpu_table(samples: dict[str, dict[str, list[float]]]) -> str:
    cpu_ms = {what: statistics.median(taken["kvraft"]) for what, taken in samples.items()}
    rows = [(what, f"{ms:.0f} ms", f"{ms / cpu_ms['Python']:.1f}") for what, ms in cpu_ms.items()]
    return table(("CPU time of a start", "median", f"ratio (goal {CPU_GOAL:g})"), rows, 1)


def restart_s(member: Member, keys: int) -> float:
    """Stop a member gracefully, start it, and time the first successful read of its last key."""

    def responds() -> bool:
        assert member.running, member.log_tail()
        return member.call("GET", key_path(keys), timeout_s=RESPONSE_TIMEOUT_S).status == 200

    with contextlib.suppress(subprocess.TimeoutExpired):  # then it was killed, which will do
        member.terminate()
    began_s = time.monotonic()
    member.start()
    wait_until(f"{member.name} responds", responds, RESPONSE_TIMEOUT_S, POLL_S)
    return time.monotonic() - began_s


def restarts(servers: Servers, server: str, keys: int, runs: int) -> list[float]:
    progress(f"restart: {server}, {keys} keys")
    with servers._replace(flags=FLAGS_MANY_KEYS).cluster(server, 1) as cluster:
        (member,) = cluster.members
        load_keys(member.client_url, keys)
        time.sleep(SETTLE_S)
        return [restart_s(member, keys) for _ in range(runs)]


def run(options: argparse.Namespace, servers: Servers) -> Report:
    require(servers, "etcd")
    times = in_rounds(servers.commands, options.runs, partial(first_writes, servers))
    if options.keys:
        times[f"restart with {options.keys} keys"] = {
            server: restarts(servers, server, options.keys, options.restarts)
            for server in servers.commands
        }
    rows = []
    for what, taken in times.items():
        ours, theirs = (statistics.median(taken[server]) for server in ("kvraft", "etcd"))
        rows.append((what, f"{ours:.2f} s", f"{theirs:.2f} s", f"{ours / theirs:.2f}"))
    facts = machine(servers)
    shown = table(("startup time", "kvraft", "etcd", "ratio"), rows, 1)
    cpu_ms = in_rounds(["kvraft"], options.runs, partial(start_cpu_ms, servers))
    return Report(
        f"{describe_machine(facts)}.\n\n{shown}\n\n{cpu_table(cpu_ms)}",
        {"machine": facts, "seconds": times, "cpu_ms": cpu_ms},
    )


if __name__ == "__main__":
    run_as_command(__file__)

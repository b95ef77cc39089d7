"""Throughput through kvraft's proxy and etcd's, in front of the same kvraft member.

Each round loads kvraft's proxy, etcd's proxy and the member itself; the next round reverses the
order. The table shows medians. CPU time is that of the process under load. Needs a quiet machine.
Fails if kvraft's proxy serves fewer requests than etcd's.
"""

from __future__ import annotations

import argparse
import platform
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import Final

from benchmarks.load import run_wrk
from benchmarks.runner import (
    SETTLE_S,
    Option,
    Report,
    Servers,
    in_rounds,
    medians,
    require,
    run_as_command,
    table,
)
from jepsen_like.cluster.members import Member, Proxy

CONNECTIONS: Final = 32
KINDS: Final = {"get": "GET", "put": "PUT"}
OURS, THEIRS, DIRECT = "kvraft's proxy", "etcd's proxy", "no proxy"


OPTIONS: Final = {
    "rounds": Option(5, "number of runs of each case"),
    "seconds": Option(3, "duration of one run in seconds"),
}


def sample(
    targets: dict[str, Member], kind: str, seconds: int, name: str
) -> Iterator[tuple[str, dict[str, float]]]:
    target = targets[name]
    before_s = target.cpu_seconds()
    seen = run_wrk(target.client_url, kind, CONNECTIONS, seconds)
    cpu_ms = 1000 * (target.cpu_seconds() - before_s) / max(1, seen.requests)  # per request
    yield kind, {"requests_per_s": seen.per_s, "cpu_ms": cpu_ms, "failed": seen.failed}


def measure(servers: Servers, rounds: int, seconds: int) -> dict[str, dict[str, dict[str, float]]]:
    """Medians by kind of request and by target."""
    with servers.loaded("kvraft", 1) as cluster, ExitStack() as stack:
        (member,) = cluster.members
        directory, peers = member.data_dir.parent, member.initial_cluster
        targets: dict[str, Member] = {}
        for name, server in ((OURS, "kvraft"), (THEIRS, "etcd")):
            proxy = Proxy(directory, peers, command=servers.commands[server], name=server)
            proxy.start()
            stack.callback(proxy.kill)
            proxy.wait_ready()
            targets[name] = proxy
        targets[DIRECT] = member
        time.sleep(SETTLE_S)
        found = {}
        for kind in KINDS:
            samples = in_rounds(targets, rounds, partial(sample, targets, kind, seconds))
            found[kind] = {name: medians(values) for name, values in samples[kind].items()}
        return found


def run(options: argparse.Namespace, servers: Servers) -> Report:
    require(servers, "etcd", "wrk")
    found = measure(servers, options.rounds, options.seconds)
    rows, failures = [], []
    for kind, method in KINDS.items():
        targets = found[kind]
        rows.append((f"{method}/s", *(f"{x['requests_per_s']:.0f}" for x in targets.values())))
        times = (f"{x['cpu_ms']:.3f} ms" for x in targets.values())
        rows.append((f"CPU time per {method}", *times))
        failures += [f"requests failed: {name}" for name in targets if targets[name]["failed"]]
        if targets[OURS]["requests_per_s"] < targets[THEIRS]["requests_per_s"]:
            failures.append(f"kvraft's proxy is slower than etcd's: {method}")
    figures = {"python": platform.python_version(), "kernel": platform.release(), **found}
    return Report(table(("", OURS, THEIRS, DIRECT), rows), figures, failures)


if __name__ == "__main__":
    run_as_command(__file__)

"""Throughput, latency and memory of kvraft and a real etcd under the same load, with ratios.

The servers alternate in each round, so the comparison is fair on a shared machine; the table shows
medians. Both start on empty directories on the same disk, with the same flags, and serve the same
1000 keys of 100 bytes to the same wrk.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from benchmarks.load import KEYS, load_keys, run_wrk
from benchmarks.runner import (
    SETTLE_S,
    Option,
    Report,
    Servers,
    describe_machine,
    in_rounds,
    machine,
    medians,
    progress,
    require,
    run_as_command,
    table,
)
from jepsen_like.cluster.members import Cluster

CONNECTIONS: Final = (1, 32, 256)
KINDS: Final = ("get", "quorum", "put")


KIND_NAMES: Final = {"get": "GET", "quorum": "quorum GET", "put": "PUT"}
HEADER: Final = (
    *("members", "request", "conns", "kvraft/s", "etcd/s", "ratio"),
    *("p50 ms", "etcd", "p99 ms", "etcd", "ratio", "CPU s/1000", "etcd"),
)
# Each bar is (kind, minimum ratio to etcd, cluster sizes).
# One connection is disk-bound, so it has no bar.
BARS: Final = (("get", 1.0, (1, 3)), ("quorum", 1.0, (3,)), ("put", 0.8, (1, 3)))
BAR_CONNECTIONS: Final = (32, 256)

OPTIONS: Final = {
    # Together with the starts, the defaults take about 8 minutes on two cores.
    "seconds": Option(1, "duration of one run in seconds"),
    "rounds": Option(5, "number of runs of each case"),
    "quick": Option(False, "run each case once, for one second"),
    "only": Option(
        "",
        "run only cases whose name contains all of these comma-separated parts, such as "
        "put,3/leader,32",
    ),
    "connections": Option(CONNECTIONS, "numbers of connections to measure"),
    "sizes": Option((1, 3), "cluster sizes to measure"),
    "keys": Option(200_000, "number of keys for measuring memory per key; 0 skips this"),
    "check": Option(False, "fail if a case is below its minimum ratio to etcd"),
}


class Case(NamedTuple):
    members: int
    at: str  # the member under load: "leader" or "follower"
    kind: str
    connections: int

    def name(self) -> str:
        where = f"{self.members}" if self.members == 1 else f"{self.members}/{self.at}"
        return f"{self.kind}:{where}:{self.connections}"


def all_cases(sizes: Sequence[int], connections: Sequence[int], only: str) -> list[Case]:
    cases = [
        Case(size, at, kind, count)
        for size in sizes
        for at in (("leader",) if size == 1 else ("leader", "follower"))
        for kind in KINDS
        for count in connections
    ]
    words = only.split(",")
    return [case for case in cases if all(word in case.name().split(":") for word in words if word)]


def measure(cluster: Cluster, case: Case, seconds: int, among: int = KEYS) -> dict[str, float]:
    """Run one case, with its keys spread evenly over the stored keys."""
    member = cluster.leader() if case.at == "leader" else cluster.followers()[0]
    cpu_before = cluster.cpu_seconds()
    seen = run_wrk(member.client_url, case.kind, case.connections, seconds, among)
    cpu_s = cluster.cpu_seconds() - cpu_before  # of all members
    return {
        "requests_per_s": seen.per_s,
        "p50_ms": seen.p50_ms,
        "p99_ms": seen.p99_ms,
        "cpu_s_per_1000": 1000 * cpu_s / max(1, seen.requests),
        "failed": seen.failed,
    }


def sample(
    servers: Servers, cases: Sequence[Case], seconds: int, server: str
) -> Iterator[tuple[Case, dict[str, float]]]:
    """Measure all cases once on one server."""
    for size in sorted({case.members for case in cases}):
        with servers.loaded(server, size) as cluster:
            for case in cases:
                if case.members == size:
                    yield case, measure(cluster, case, seconds)


def memory_per_key(servers: Servers, server: str, keys: int) -> float:
    """Growth of a single member's resident memory per key, when so many keys are loaded."""
    progress(f"memory: {server}, {keys} keys")
    with servers.loaded(server, 1) as cluster:  # buffers and pools are allocated by now
        (member,) = cluster.members
        before = member.resident_bytes()
        load_keys(member.client_url, keys)
        time.sleep(SETTLE_S)
        return (member.resident_bytes() - before) / (keys - KEYS)


def run(options: argparse.Namespace, servers: Servers) -> Report:
    if options.quick:
        options.seconds, options.rounds, options.keys = 1, 1, min(options.keys, 50_000)
    require(servers, "etcd", "wrk")
    cases = all_cases(options.sizes, options.connections, options.only)
    if not cases:
        raise argparse.ArgumentTypeError(f"no case name contains all parts of {options.only!r}")
    names = list(servers.commands)
    samples = in_rounds(names, options.rounds, partial(sample, servers, cases, options.seconds))
    memory = {name: memory_per_key(servers, name, options.keys) for name in names if options.keys}
    lines = []
    for case in cases:
        figures = {name: medians(samples[case][name]) for name in names}
        ratio = figures["kvraft"]["requests_per_s"] / figures["etcd"]["requests_per_s"]
        lines.append({"name": case.name(), **case._asdict(), **figures, "ratio": ratio})
    result = {
        "machine": machine(servers),
        "rounds": options.rounds,
        "seconds": options.seconds,
        "cases": lines,
        "memory_bytes_per_key": memory,
    }
    text, missed = [as_table(result)], missed_bars(result)
    if missed and not options.check:
        text += ["", *missed]
    return Report("\n".join(text), result, missed if options.check else ())


def as_table(result: Mapping[str, Any]) -> str:
    how = (
        f"{describe_machine(result['machine'])}, median of {result['rounds']} runs of "
        f"{result['seconds']} s. CPU time is the sum over all members."
    )
    lines = [how, "", table(HEADER, map(row, result["cases"]))]
    memory = result["memory_bytes_per_key"]
    if memory:
        figures = ", ".join(f"{server} {value:.0f} bytes" for server, value in memory.items())
        lines += ["", f"Memory per key (100-byte values, one member): {figures}."]
    failed = [
        f"{case['name']}: {case[server]['failed']} failed requests at {server}"
        for case in result["cases"]
        for server in ("kvraft", "etcd")
        if case[server]["failed"]
    ]
    if failed:
        lines += ["", *failed]
    return "\n".join(lines)


def row(case: Mapping[str, Any]) -> tuple[str, ...]:
    ours, theirs = case["kvraft"], case["etcd"]
    return (
        "1" if case["members"] == 1 else f"{case['members']}, at {case['at']}",
        KIND_NAMES[case["kind"]],
        str(case["connections"]),
        f"{ours['requests_per_s']:.0f}",
        f"{theirs['requests_per_s']:.0f}",
        f"{case['ratio']:.2f}",
        f"{ours['p50_ms']:.2f}",
        f"{theirs['p50_ms']:.2f}",
        f"{ours['p99_ms']:.2f}",
        f"{theirs['p99_ms']:.2f}",
        f"{ours['p99_ms'] / theirs['p99_ms']:.2f}",
        f"{ours['cpu_s_per_1000']:.3f}",
        f"{theirs['cpu_s_per_1000']:.3f}",
    )


def missed_bars(result: Mapping[str, Any]) -> list[str]:
    return [
        f"below the minimum of {least:.1f} x etcd: {case['name']} ({case['ratio']:.2f})"
        for case in result["cases"]
        for kind, least, sizes in BARS
        if case["kind"] == kind
        and case["members"] in sizes
        and case["connections"] in BAR_CONNECTIONS
        and case["ratio"] < least
    ]


if __name__ == "__main__":
    run_as_command(__file__)

"""``make bench``: kvraft and a real etcd under the same load, in turn, with ratios.

Fair on a machine that others use as well: each round runs both servers, in the order A B, then
B A, and so on; what is printed is the median over the rounds. Both start on empty directories on
the same disk, with the same flags, and serve the same 1000 keys of 100 bytes to the same wrk.

Knows the servers by their command line and their HTTP API only.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from benchmarks.load import KEYS, Measured, load_keys, run_wrk
from benchmarks.report import as_table, missed_bars, missed_goals
from benchmarks.runner import (
    MISSING,
    SETTLE_S,
    Servers,
    add_server_options,
    in_turn,
    lacks_programs,
    machine,
    middles,
    progress,
    servers_of,
)
from jepsen_like.cluster.members import Cluster

CONNECTIONS: Final = (1, 32, 256)
KINDS: Final = ("get", "quorum", "put")
# Together with the starts this is some 8 minutes on two cores.
SECONDS: Final = 1
ROUNDS: Final = 5


class Case(NamedTuple):
    members: int
    at: str  # the member under load: "leader" or "follower"
    kind: str
    connections: int

    def name(self) -> str:
        where = f"{self.members}" if self.members == 1 else f"{self.members}/{self.at}"
        return f"{self.kind}:{where}:{self.connections}"


class Sample(NamedTuple):
    requests_per_s: float
    p50_ms: float
    p99_ms: float
    cpu_s_per_1000: float  # over all members
    failed: int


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


def measure(cluster: Cluster, case: Case, seconds: int, among: int = KEYS) -> Sample:
    """One run; what is read and written lies spread among so many keys."""
    member = cluster.leader() if case.at == "leader" else cluster.followers()[0]
    cpu_before = cluster.cpu_seconds()
    seen: Measured = run_wrk(member.client_url, case.kind, case.connections, seconds, among)
    cpu = cluster.cpu_seconds() - cpu_before
    return Sample(
        requests_per_s=(seen.requests - seen.failed) / seen.seconds,
        p50_ms=seen.p50_ms,
        p99_ms=seen.p99_ms,
        cpu_s_per_1000=1000 * cpu / max(1, seen.requests),
        failed=seen.failed,
    )


def run_round(
    servers: Servers, server: str, cases: Sequence[Case], seconds: int
) -> Iterator[tuple[Case, Sample]]:
    """All cases once, on one server."""
    for size in sorted({case.members for case in cases}):
        with servers.cluster(server, size) as cluster:
            load_keys(cluster.leader().client_url, KEYS)
            time.sleep(SETTLE_S)
            for case in cases:
                if case.members == size:
                    yield case, measure(cluster, case, seconds)


def memory_per_key(servers: Servers, server: str, keys: int) -> float:
    """Growth of the resident memory of a lone member, by loading so many keys."""
    with servers.cluster(server, 1) as cluster:
        member = cluster.members[0]
        load_keys(member.client_url, KEYS)  # buffers and pools are there from now on
        time.sleep(SETTLE_S)
        before = member.resident_bytes()
        load_keys(member.client_url, keys)
        time.sleep(SETTLE_S)
        return (member.resident_bytes() - before) / (keys - KEYS)


def medians(samples: Sequence[Sample]) -> Sample:
    return Sample._make(middles(samples))


def compare(servers: Servers, cases: Sequence[Case], options: argparse.Namespace) -> dict[str, Any]:
    samples: dict[tuple[str, Case], list[Sample]] = {}
    names = list(servers.commands)
    for number in range(options.rounds):
        for server in in_turn(names, number):
            progress(f"round {number + 1} of {options.rounds}: {server}")
            for case, sample in run_round(servers, server, cases, options.seconds):
                samples.setdefault((server, case), []).append(sample)
    memory = {}
    if options.keys:
        for server in names:
            progress(f"memory: {server}, {options.keys} keys")
            memory[server] = memory_per_key(servers, server, options.keys)
    lines = []
    for case in cases:
        line: dict[str, Any] = {"name": case.name(), **case._asdict()}
        for server in names:
            line[server] = medians(samples[server, case])._asdict()
        line["ratio"] = line["kvraft"]["requests_per_s"] / line["etcd"]["requests_per_s"]
        lines.append(line)
    return {
        "machine": machine(servers),
        "rounds": options.rounds,
        "seconds": options.seconds,
        "cases": lines,
        "memory_bytes_per_key": memory,
    }


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.compare",
        description="kvraft against a real etcd, under the same load. Prints a Markdown table.",
    )
    parser.add_argument(
        "--seconds", type=int, default=SECONDS, help="length of one run (default: 1)"
    )
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="runs of each case (default: 5)")
    parser.add_argument("--quick", action="store_true", help="one round of runs of one second")
    parser.add_argument(
        "--only",
        default="",
        metavar="WORDS",
        help="cases whose name has all of these comma separated parts, as in put:3/leader:32",
    )
    parser.add_argument(
        "--connections", type=int, nargs="+", default=CONNECTIONS, help="default: 1 32 256"
    )
    parser.add_argument("--sizes", type=int, nargs="+", default=(1, 3), help="default: 1 3")
    parser.add_argument(
        "--keys", type=int, default=200_000, help="keys for memory per key; 0 leaves it out"
    )
    add_server_options(parser)
    parser.add_argument("--check", action="store_true", help="fail if a bar is missed")
    options = parser.parse_args(arguments)
    if options.quick:
        options.seconds, options.rounds, options.keys = 1, 1, min(options.keys, 50_000)
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse(arguments)
    servers = servers_of(options)
    if lacks_programs(servers, wrk=True):
        return MISSING
    cases = all_cases(options.sizes, options.connections, options.only)
    if not cases:
        print(f"no case has all the parts of {options.only!r}", file=sys.stderr)
        return 2
    result = compare(servers, cases, options)
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    print(as_table(result), *missed_goals(result), sep="\n")
    missed = missed_bars(result)
    if missed:
        print("", *missed, sep="\n")
    return 1 if options.check and missed else 0


if __name__ == "__main__":
    sys.exit(main())

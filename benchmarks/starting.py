"""``make starting``: how long members take to start, and to restart with a million keys.

    python -m benchmarks.starting [--keys 1000000] [--json FILE]

From the start of the processes to the first acknowledged write, for a new lone member and for a new
cluster of three; and from the start of a member that was stopped to its first answer about one of
its keys. kvraft and a real etcd in turn; medians.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from typing import Any, Final

from benchmarks.first_write import POLL_S, first_write_s
from benchmarks.load import key_path, load_keys
from benchmarks.report import aligned, describe_machine
from benchmarks.runner import (
    FLAGS_MANY_KEYS,
    MISSING,
    SETTLE_S,
    Servers,
    add_server_options,
    in_turn,
    lacks_programs,
    machine,
    progress,
    servers_of,
)
from jepsen_like.cluster.members import Member, wait_until

KEYS: Final = 1_000_000
RUNS: Final = 5
RESTARTS: Final = 3  # each may take many seconds
SIZES: Final = {1: "first write, a new member", 3: "first write, a new cluster of three"}
RESPONSE_TIMEOUT_S: Final = 300.0  # a million keys on a machine with other work

Times = dict[str, dict[str, list[float]]]
"""Seconds, by what was measured and by server."""


def first_writes(servers: Servers, runs: int) -> Times:
    times: Times = {what: {name: [] for name in servers.commands} for what in SIZES.values()}
    for number in range(runs):
        progress(f"first writes: {number + 1} of {runs}")
        for server in in_turn(list(servers.commands), number):
            for size, what in SIZES.items():
                with servers.prepared(server, size) as cluster:
                    times[what][server].append(first_write_s(cluster.members)[0])
    return times


def restart_s(member: Member, keys: int) -> float:
    """Stop a member in order, start it, and ask for its last key."""

    def responses() -> bool:
        assert member.running, member.log_tail()
        return member.call("GET", key_path(keys), timeout_s=RESPONSE_TIMEOUT_S).status == 200

    with contextlib.suppress(subprocess.TimeoutExpired):  # then it was killed, which will do
        member.terminate()
    began_s = time.monotonic()
    member.start()
    wait_until(f"{member.name} answers", responses, RESPONSE_TIMEOUT_S, POLL_S)
    return time.monotonic() - began_s


def restarts(servers: Servers, keys: int, runs: int) -> Times:
    times: dict[str, list[float]] = {}
    for server in servers.commands:
        progress(f"restart: {server}, {keys} keys")
        with servers._replace(flags=FLAGS_MANY_KEYS).cluster(server, 1) as cluster:
            (member,) = cluster.members
            load_keys(member.client_url, keys)
            time.sleep(SETTLE_S)
            times[server] = [restart_s(member, keys) for _ in range(runs)]
    return {f"restart with {keys} keys": times}


def table(times: Times) -> str:
    rows = []
    for what, taken in times.items():
        ours, theirs = (statistics.median(taken[server]) for server in ("kvraft", "etcd"))
        rows.append((what, f"{ours:.2f} s", f"{theirs:.2f} s", f"{ours / theirs:.2f}"))
    return "\n".join(aligned([("from the start to", "kvraft", "etcd", "ratio"), *rows], left=1))


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.starting",
        description="How long members take to start, beside a real etcd.",
    )
    parser.add_argument("--keys", type=int, default=KEYS, help="default: 1000000; 0: no restart")
    parser.add_argument("--runs", type=int, default=RUNS, help="first writes (default: 5)")
    parser.add_argument("--restarts", type=int, default=RESTARTS, help="default: 3")
    add_server_options(parser)
    options = parser.parse_args(arguments)
    servers = servers_of(options)
    if lacks_programs(servers):
        return MISSING
    times = first_writes(servers, options.runs)
    if options.keys:
        times |= restarts(servers, options.keys, options.restarts)
    where = machine(servers)
    if options.json:
        result: dict[str, Any] = {"machine": where, "seconds": times}
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    print(f"{describe_machine(where)}.\n\n{table(times)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())

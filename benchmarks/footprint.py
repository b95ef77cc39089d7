"""The time to start, and the memory and restart of a member with many v2 keys, beside etcd 3.5.

A start lasts from the launch of new members to the first acknowledged write. A restart lasts from
the launch of a stopped member to its first response for a key. Memory per key is the growth of
resident memory, including a value of 100 bytes.
"""

import argparse
import time
from collections.abc import Iterator, Sequence
from functools import partial
from statistics import median
from typing import Final

from benchmarks.load import KEYS, key_path, load_keys
from benchmarks.runner import (
    SETTLE_S,
    Option,
    Report,
    Servers,
    describe_machine,
    in_rounds,
    machine,
    table,
)
from benchmarks.v3 import SERVER_OPTIONS, side_by_side, sides
from jepsen_like.cluster.members import Member, wait_until

OPTIONS: Final = {
    **SERVER_OPTIONS,
    "keys": Option(100_000, f"number of keys, in addition to the first {KEYS:,}"),
    "rounds": Option(3, "number of runs"),
}
STARTS: Final = {1: "first write, a new member (ms)", 3: "first write, a new cluster of three (ms)"}
TIMEOUT_S: Final = 300.0
POLL_S: Final = 0.002  # a lone member takes its first write after some 100 ms


def start_ms(members: Sequence[Member], method: str, form: dict[str, str] | None = None) -> float:
    """Start the members, and return the time until a request for the first key succeeds."""

    def succeeds() -> bool:
        assert all(member.running for member in members), [m.log_tail() for m in members]
        return members[0].call(method, key_path(1), form, 1).status in (200, 201)

    began_s = time.monotonic()
    for member in members:
        member.start()
    wait_until(f"a {method} succeeds", succeeds, TIMEOUT_S, POLL_S)
    return 1000 * (time.monotonic() - began_s)


def sample(servers: Servers, keys: int, server: str) -> Iterator[tuple[str, float]]:
    for size, name in STARTS.items():
        with servers.prepared(server, size) as cluster:
            yield name, start_ms(cluster.members, "PUT", {"value": "1"})
    with servers.loaded(server, 1) as cluster:  # buffers and pools are allocated by now
        (member,) = cluster.members
        before_bytes = member.resident_bytes()
        load_keys(member.client_url, KEYS + keys)
        time.sleep(SETTLE_S)
        yield "memory per key (bytes)", (member.resident_bytes() - before_bytes) / keys
        member.terminate()
        yield f"restart with {keys:,} keys (ms)", start_ms([member], "GET")


def run(options: argparse.Namespace, servers: Servers) -> Report:
    names = sides(options, servers)
    samples = in_rounds(names, options.rounds, partial(sample, servers, options.keys))
    rows = []
    for name, by_server in samples.items():
        figures = {server: median(each) for server, each in by_server.items()}
        rows.append([name, *side_by_side(figures, 0, lower_is_better=True)])
    facts = machine(servers)
    shown = table((f"median of {options.rounds} runs", "kvraft", "etcd", "ratio"), rows, left=1)
    return Report(f"{describe_machine(facts)}\n\n{shown}", {"machine": facts, "cases": samples})

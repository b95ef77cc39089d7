"""How many connections, watchers and keys one member holds.

Idle connections, watchers and keys are added in steps, each kind to a new single member. The table
shows its memory at each step, the cost per item, and for watchers the changes per second that reach
all. A kind ends early when the member accepts no more, or file descriptors run out.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from typing import Final, NamedTuple

import uvloop

from benchmarks.connections import ConnectionGroup, Writer, get, watch
from benchmarks.load import KEYS, load_keys
from benchmarks.runner import (
    FLAGS_MANY_KEYS,
    SETTLE_S,
    Option,
    Report,
    Servers,
    describe_machine,
    machine,
    progress,
    require,
    run_as_command,
    table,
)
from benchmarks.watchers import KEY, changes_per_s
from jepsen_like.cluster.members import Member, raise_file_limit

MIB: Final = 1 << 20
OPTIONS: Final = {
    "server": Option("kvraft", "server to measure", ("kvraft", "etcd")),
    # kvraft accepts 16,384 clients, and closes idle connections early above 80% of that.
    "connections": Option(
        (1_000, 4_000, 13_000), "numbers of idle connections to measure; an empty list skips this"
    ),
    "watchers": Option(
        (100, 1_000, 4_000, 16_000), "numbers of watchers to measure; an empty list skips this"
    ),
    "keys": Option(
        (100_000, 300_000, 1_000_000), "numbers of keys to measure; an empty list skips this"
    ),
    "seconds": Option(2.0, "seconds of writes for each number of watchers"),
}


class Step(NamedTuple):
    what: str
    held: int
    member_bytes: int
    bytes_each: float
    changes_per_s: float | None = None


def with_memory(what: str, held: int, member: Member, before: int, already: int = 0) -> Step:
    """Measure the memory after a step; `already` items existed before the first step."""
    now = member.resident_bytes()
    return Step(what, held, now, (now - before) / max(1, held - already))


async def add_connections(member: Member, counts: Sequence[int], steps: list[Step]) -> None:
    """Open connections that get one response each and then stay idle."""
    before = member.resident_bytes()
    async with ConnectionGroup(
        [(member.host, member.ports[0])], 0, get(member.host, "/version")
    ) as group:
        for count in counts:
            await group.grow(count)
            if group.lost:
                raise ConnectionError(f"{group.lost} of {count} connections were closed")
            steps.append(with_memory("idle connections", count, member, before))


async def add_watchers(
    member: Member, counts: Sequence[int], seconds: float, steps: list[Step]
) -> None:
    """All follow one key, each with a streaming request."""
    address = member.host, member.ports[0]
    before = member.resident_bytes()
    async with ConnectionGroup([address], 0, watch(member.host, KEY)) as group:
        for count in counts:
            await group.grow(count)
            group.expect(1)
            # a new writer each time: a full member closes idle connections
            async with Writer(*address) as writer:
                await writer.change(KEY)
            await group.arrived()
            step = with_memory("watchers", count, member, before)
            rate = await changes_per_s(group, member, seconds)
            steps.append(step._replace(changes_per_s=rate))


def add_keys(member: Member, counts: Sequence[int], steps: list[Step]) -> None:
    load_keys(member.client_url, KEYS)  # buffers and pools are allocated by now
    time.sleep(SETTLE_S)
    before = member.resident_bytes()
    for count in counts:
        load_keys(member.client_url, count)
        time.sleep(SETTLE_S)
        steps.append(with_memory("keys", count, member, before, KEYS))


def measure(options: argparse.Namespace, servers: Servers) -> list[Step]:
    """Run the steps of all kinds, each kind on its own member."""
    steps: list[Step] = []
    for what in ("connections", "watchers", "keys"):
        counts = vars(options)[what]
        if not counts:
            continue
        progress(f"{options.server}: {what}")
        with servers._replace(flags=FLAGS_MANY_KEYS).cluster(options.server, 1) as cluster:
            (member,) = cluster.members
            time.sleep(SETTLE_S)
            try:
                if what == "connections":
                    uvloop.run(add_connections(member, counts, steps))
                elif what == "watchers":
                    uvloop.run(add_watchers(member, counts, options.seconds, steps))
                else:
                    add_keys(member, counts, steps)
            except OSError as error:  # reaching the member's limit is a result, too
                progress(f"no more {what}: {error}")
    return steps


def run(options: argparse.Namespace, servers: Servers) -> Report:
    if options.server == "etcd":
        require(servers, "etcd")
    raise_file_limit()
    steps, facts = measure(options, servers), machine(servers)
    rows = [
        (what, str(held), f"{size / MIB:.0f}", f"{each:.0f}", f"{rate:.1f}" if rate else "")
        for what, held, size, each, rate in steps
    ]
    shown = table(("one member with", "held", "MiB", "bytes each", "changes/s to all"), rows, 1)
    return Report(
        f"{describe_machine(facts)}.\n\nOne member of {options.server}:\n\n{shown}",
        {"machine": facts, "server": options.server, "steps": [step._asdict() for step in steps]},
    )


if __name__ == "__main__":
    run_as_command(__file__)

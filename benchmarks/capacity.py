"""``make capacity``: how far one member goes with connections, watchers and keys.

    python -m benchmarks.capacity [--server etcd] [--json FILE]

Idle connections, watchers and keys are added in steps, each kind to a new lone member. Shown is its
memory at each step, what each of them costs, and for watchers the changes a second that reach all.
A kind ends early where the member takes no more of it, or the system opens no more files.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Sequence
from typing import Final, NamedTuple

import uvloop

from benchmarks.connections import ConnectionGroup, Writer, get, watch
from benchmarks.load import KEYS, load_keys
from benchmarks.report import aligned, describe_machine
from benchmarks.runner import (
    FLAGS_MANY_KEYS,
    MISSING,
    SETTLE_S,
    Servers,
    add_scale_options,
    add_server_options,
    lacks_programs,
    machine,
    progress,
    servers_of,
)
from benchmarks.watchers import KEY, changes_per_s
from jepsen_like.cluster.members import Member, raise_file_limit

# kvraft takes 16 384 clients, and closes idle connections early from four fifths of that on.
CONNECTIONS: Final = (1_000, 4_000, 13_000)
WATCHERS: Final = (100, 1_000, 4_000, 16_000)
KEYS_HELD: Final = (100_000, 300_000, 1_000_000)
SECONDS: Final = 2.0  # of changes at each number of watchers
MIB: Final = 1 << 20


class Step(NamedTuple):
    what: str
    held: int
    member_bytes: int
    bytes_each: float
    changes_per_s: float | None = None


class Scales(NamedTuple):
    connections: Sequence[int] = CONNECTIONS
    watchers: Sequence[int] = WATCHERS
    keys: Sequence[int] = KEYS_HELD


def with_memory(what: str, held: int, member: Member, before: int, already: int = 0) -> Step:
    """A step that has settled; `already` so many were there before."""
    now = member.resident_bytes()
    return Step(what, held, now, (now - before) / max(1, held - already))


async def add_connections(member: Member, counts: Sequence[int], steps: list[Step]) -> None:
    """Each has had one answer, and is kept."""
    before = member.resident_bytes()
    async with ConnectionGroup(
        [(member.host, member.ports[0])], 0, get(member.host, "/version")
    ) as group:
        for count in counts:
            await group.grow(count)
            if group.lost:
                raise ConnectionError(f"{group.lost} of {count} were closed")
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
            async with Writer(
                *address
            ) as writer:  # a new one: a full member closes idle connections
                await writer.change(KEY)
            await group.arrived()
            step = with_memory("watchers", count, member, before)
            rate = await changes_per_s(group, member, seconds)
            steps.append(step._replace(changes_per_s=rate))


def add_keys(member: Member, counts: Sequence[int], steps: list[Step]) -> None:
    load_keys(member.client_url, KEYS)  # buffers and pools are there from now on
    time.sleep(SETTLE_S)
    before = member.resident_bytes()
    for count in counts:
        load_keys(member.client_url, count)
        time.sleep(SETTLE_S)
        steps.append(with_memory("keys", count, member, before, KEYS))


def add(what: str, member: Member, scales: Scales, seconds: float, steps: list[Step]) -> None:
    """Go through all steps of one kind. Raises OSError where the member takes no more."""
    if what == "connections":
        uvloop.run(add_connections(member, scales.connections, steps))
    elif what == "watchers":
        uvloop.run(add_watchers(member, scales.watchers, seconds, steps))
    else:
        add_keys(member, scales.keys, steps)


def measure(servers: Servers, server: str, scales: Scales, seconds: float) -> list[Step]:
    """All kinds, each on a member of its own."""
    steps: list[Step] = []
    for what, counts in scales._asdict().items():
        if not counts:
            continue
        progress(f"{server}: {what}")
        with servers._replace(flags=FLAGS_MANY_KEYS).cluster(server, 1) as cluster:
            time.sleep(SETTLE_S)
            try:
                add(what, cluster.members[0], scales, seconds, steps)
            except OSError as error:  # the end of what it carries is a result, too
                progress(f"no more {what}: {error}")
    return steps


def table(steps: Sequence[Step]) -> str:
    rows = [
        (
            step.what,
            str(step.held),
            f"{step.member_bytes / MIB:.0f}",
            f"{step.bytes_each:.0f}",
            "" if step.changes_per_s is None else f"{step.changes_per_s:.1f}",
        )
        for step in steps
    ]
    head = ("one member with", "held", "MiB", "bytes each", "changes/s to all")
    return "\n".join(aligned([head, *rows], left=1))


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.capacity",
        description="How far one member goes with connections, watchers and keys.",
    )
    parser.add_argument("--server", choices=("kvraft", "etcd"), default="kvraft")
    add_scale_options(parser, Scales()._asdict())
    parser.add_argument(
        "--seconds", type=float, default=SECONDS, help="of changes at each step (default: 2)"
    )
    add_server_options(parser)
    options = parser.parse_args(arguments)
    servers = servers_of(options)
    if options.server == "etcd" and lacks_programs(servers):
        return MISSING
    raise_file_limit()
    scales = Scales(options.connections, options.watchers, options.keys)
    steps = measure(servers, options.server, scales, options.seconds)
    where = machine(servers)
    if options.json:
        record = {"machine": where, "server": options.server}
        text = json.dumps({**record, "steps": [step._asdict() for step in steps]}, indent=1)
        options.json.write_text(f"{text}\n")
    print(f"{describe_machine(where)}.\n\nOne member of {options.server}:\n\n{table(steps)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())

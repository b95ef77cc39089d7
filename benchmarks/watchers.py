"""Delivery of one change to 10,000 watchers, in kvraft and in a real etcd.

All watchers follow one key of a single member, each with a streaming request. The table shows the
time from sending a change until the first, the median and the last watcher has it, the changes per
second that reach all, and the member's memory; also with the watchers at one and two proxies. The
client that holds the watchers runs on the same machine and costs both servers the same.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import statistics
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import uvloop

from benchmarks.connections import ConnectionGroup, Writer, watch
from benchmarks.runner import (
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
from jepsen_like.cluster.members import Member, Proxy, raise_file_limit

PROXY_WATCHERS: Final = 8_000  # a proxy accepts 8192 clients, each with an upstream connection
# Thousands connect within seconds, so a proxy on the same two cores may need more than a second for
# an upstream connection.
PROXY_FLAGS: Final = ("--proxy-dial-timeout", "60000")
SPARE_FILES: Final = 1_000  # descriptors needed in addition to the measured connections
KEY: Final = "/watched"
CHANGES: Final = 5  # single changes, for measuring latency
# Writes at the same time, for the changes a second; then all have to arrive. Both servers give up
# on a watcher that is 100 events behind, and etcd on a write that has to wait for seconds.
WRITERS: Final = 10
MIB: Final = 1 << 20


OPTIONS: Final = {
    "watchers": Option(10_000, "number of watchers"),
    "seconds": Option(3.0, "duration of the continuous writes in seconds"),
}


class Topology(NamedTuple):
    server: str
    proxies: int = 0

    def name(self) -> str:
        if not self.proxies:
            return self.server
        return f"{self.server}, {self.proxies} prox{'y' if self.proxies == 1 else 'ies'}"


TOPOLOGIES: Final = (
    Topology("kvraft"),
    Topology("etcd"),
    Topology("kvraft", 1),
    Topology("kvraft", 2),
)


class Delivery(NamedTuple):
    """How changes reach watchers; times from the moment before a change is sent."""

    watchers: int
    first_ms: float
    median_ms: float
    last_ms: float
    changes_per_s: float
    member_bytes: int  # with all watchers
    bytes_each: float  # member memory per watcher


def max_watchers(wanted: int, proxies: int, files: int) -> int:
    """How many watchers a topology can hold if a process may open so many files."""
    room = files - SPARE_FILES
    if proxies:
        return min(wanted, room, proxies * min(PROXY_WATCHERS, room // 2))
    return min(wanted, room)


async def one_change(group: ConnectionGroup, writer: Writer) -> tuple[float, float, float]:
    """Milliseconds until the first, the median and the last watcher has a change."""
    group.expect(1)
    sent_s = time.monotonic()
    await writer.change(KEY)
    arrivals_s = await group.arrived()
    taken = arrivals_s[0], statistics.median(arrivals_s), arrivals_s[-1]
    first, median, last = (1000 * (arrived_s - sent_s) for arrived_s in taken)
    return first, median, last


async def changes_per_s(group: ConnectionGroup, member: Member, seconds: float) -> float:
    """Changes a second that reach every watcher."""
    async with contextlib.AsyncExitStack() as stack:
        writers = [
            await stack.enter_async_context(Writer(member.host, member.ports[0]))
            for _ in range(WRITERS)
        ]
        began_s = time.monotonic()
        count, took_s = 0, 0.0
        while not count or took_s < seconds:
            group.expect(WRITERS)
            await asyncio.gather(*(writer.change(KEY) for writer in writers))
            await group.arrived()
            count += WRITERS
            took_s = time.monotonic() - began_s
    return count / took_s


async def measure(
    member: Member, frontends: Sequence[Member], watchers: int, seconds: float
) -> Delivery:
    """Watchers connect to the `frontends`; changes are written to the member itself."""
    addresses = [(frontend.host, frontend.ports[0]) for frontend in frontends]
    before = member.resident_bytes()
    async with (
        ConnectionGroup(addresses, watchers, watch(member.host, KEY)) as group,
        Writer(member.host, member.ports[0]) as writer,
    ):
        await one_change(group, writer)  # whatever the first event allocates exists from now on
        held = member.resident_bytes()
        times = [await one_change(group, writer) for _ in range(CHANGES)]
        rate = await changes_per_s(group, member, seconds)
    first, median, last = (statistics.median(column) for column in zip(*times, strict=True))
    return Delivery(watchers, first, median, last, rate, held, (held - before) / watchers)


@contextlib.contextmanager
def frontends(member: Member, proxies: int, directory: Path) -> Iterator[list[Member]]:
    """What watchers connect to: the member itself, or proxies in front of it."""
    started: list[Member] = []
    try:
        for number in range(proxies):
            place = directory / f"proxy{number}"
            place.mkdir()
            started.append(Proxy(place, member.initial_cluster, *PROXY_FLAGS))
            started[-1].start()
        for proxy in started:
            proxy.wait_ready()
        yield started or [member]
    finally:
        for proxy in started:
            proxy.kill()


def measure_topology(
    servers: Servers, topology: Topology, watchers: int, seconds: float
) -> Delivery:
    with servers.cluster(topology.server, 1) as cluster:
        (member,) = cluster.members
        with frontends(member, topology.proxies, member.data_dir.parent) as targets:
            time.sleep(SETTLE_S)
            return uvloop.run(measure(member, targets, watchers, seconds))


def run(options: argparse.Namespace, servers: Servers) -> Report:
    require(servers, "etcd")
    files = raise_file_limit()
    rows, failures, figures = [], [], {}
    for topology in TOPOLOGIES:
        name, watchers = topology.name(), max_watchers(options.watchers, topology.proxies, files)
        progress(f"{name}: {watchers} watchers")
        try:
            seen = measure_topology(servers, topology, watchers, options.seconds)
        except OSError as error:  # a small machine may not hold so many in every topology
            failures.append(f"skipping {name}: {error}")
            continue
        figures[name] = seen._asdict()
        speeds = seen.first_ms, seen.median_ms, seen.last_ms, seen.changes_per_s
        memory = f"{seen.member_bytes / MIB:.0f}", f"{seen.bytes_each / 1024:.1f}"
        rows.append((name, str(watchers), *(f"{value:.1f}" for value in speeds), *memory))
    header = ("to all watchers", "watchers", "first ms", "median ms", "last ms", "changes/s")
    facts, shown = machine(servers), table((*header, "member MiB", "KiB each"), rows, 1)
    text = f"{describe_machine(facts)}.\n\n{shown}"
    return Report(text, {"machine": facts, "ways": figures}, failures)


if __name__ == "__main__":
    run_as_command(__file__)

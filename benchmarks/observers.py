"""``make observers``: what observers cost the members, and how soon they know.

    python -m benchmarks.observers [--counts 0 1 4 16 64] [--watchers 10000] [--keys 1000000]

Three members, and so many observers in a tree: each process feeds four at most. Processor time is
that of one member for a write, with all its observers up to date. An event is timed at the observer
that started last, from the moment its change was sent to the leader. Then watchers at four
observers, and an observer that starts beside many keys.

For quiet moments.
"""

from __future__ import annotations

import argparse
import asyncio
import shlex
import statistics
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import uvloop

from benchmarks.connections import ConnectionGroup, Writer, watch
from benchmarks.load import KEYS, load_keys, run_wrk
from benchmarks.report import aligned
from benchmarks.runner import FLAGS_MANY_KEYS, progress
from jepsen_like.cluster.members import (
    KVRAFT,
    Cluster,
    Member,
    Observer,
    free_ports,
    raise_file_limit,
)

COUNTS: Final = (0, 1, 4, 16, 64)
WATCHERS: Final = 10_000
MANY_KEYS: Final = 1_000_000
WRITES: Final = 4000
CHANGES: Final = 50  # of the key that is watched
PACE_S: Final = 0.3  # from one to the next; two cores need most of it for ten thousand watchers
MAX_OBSERVERS: Final = 4  # observers at each process
EVENTS: Final = 50
READERS: Final = 32


class Sample(NamedTuple):
    observers: int
    most_ms: float  # processor time of the busiest member for a write
    least_ms: float
    event_ms: float
    reads_per_s: float


@contextmanager
def started(
    command: Sequence[str], count: int, *flags: str
) -> Iterator[tuple[Cluster, list[Observer]]]:
    """A new cluster with so many observers that are up to date."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        cluster = stack.enter_context(Cluster(command, 3, directory))
        for member in cluster.members:
            member.extra_flags = (f"--max-observers={MAX_OBSERVERS}", *flags)
        cluster.start()
        observers = []
        for number in range(count):
            observers.append(start_observer(directory, cluster, number))
            stack.callback(observers[-1].kill)
        yield cluster, observers


def start_observer(directory: Path, cluster: Cluster, number: int) -> Observer:
    """One more, which is up to date when this returns."""
    client_port, peer_port = free_ports(2)
    member = cluster.members[0]
    observer = Observer(member.command, f"observer{number}", directory, (client_port, peer_port))
    observer.initial_cluster = member.initial_cluster
    observer.extra_flags = (f"--max-observers={MAX_OBSERVERS}",)
    observer.start()
    observer.wait_ready()
    return observer


def event_s(leader: Member, observer: Member) -> float:
    """From a change to its event; the median of some."""
    times = []
    url = f"{observer.client_url}/v2/keys/event?wait=true&stream=true"
    with urllib.request.urlopen(url, timeout=60) as events:
        for number in range(EVENTS):
            began_s = time.perf_counter()
            leader.call("PUT", "/v2/keys/event", {"value": str(number)})
            events.readline()
            times.append(time.perf_counter() - began_s)
    return statistics.median(times)


def measure(command: Sequence[str], count: int) -> Sample:
    """A new cluster with so many observers."""
    with started(command, count) as (cluster, observers):
        leader = cluster.leader()
        target: Member = observers[-1] if observers else leader
        load_keys(leader.client_url, KEYS)
        before = cpu_s(cluster)
        load_keys(leader.client_url, WRITES)
        spent = spent_ms(cluster, before, WRITES)
        reads = run_wrk(target.client_url, "get", READERS, 2)
        event_ms = 1000 * event_s(leader, target)
        per_s = (reads.requests - reads.failed) / reads.seconds
        return Sample(count, max(spent), min(spent), event_ms, per_s)


def cpu_s(cluster: Cluster) -> list[float]:
    """Processor time of each member so far."""
    return [member.cpu_seconds() for member in cluster.members]


def spent_ms(cluster: Cluster, before: Sequence[float], changes: int) -> list[float]:
    """Processor time of each member since then, for each of so many changes."""
    return [1000 * (s - b) / changes for s, b in zip(cpu_s(cluster), before, strict=True)]


async def busy_percent(cluster: Cluster, frontends: Sequence[Member], watchers: int) -> float:
    """How busy a core is with the busiest member while so many watchers hear of each change."""
    leader = cluster.leader()
    addresses = [(frontend.host, frontend.ports[0]) for frontend in frontends]
    async with (
        ConnectionGroup(addresses, watchers, watch(leader.host, "/watched")) as group,
        Writer(leader.host, leader.ports[0]) as writer,
    ):
        began_s, before = time.monotonic(), cpu_s(cluster)
        for number in range(1, CHANGES + 1):
            group.expect(1)
            await writer.change("/watched")
            await group.arrived()
            await asyncio.sleep(began_s + number * PACE_S - time.monotonic())
        return max(spent_ms(cluster, before, CHANGES)) / PACE_S / 10


def start_s(command: Sequence[str], keys: int) -> float:
    """From the start of an observer until it holds so many keys."""
    with started(command, 0, *FLAGS_MANY_KEYS) as (cluster, _):
        load_keys(cluster.leader().client_url, keys)
        began_s = time.monotonic()
        observer = start_observer(cluster.members[0].data_dir.parent, cluster, 0)
        taken_s = time.monotonic() - began_s
        observer.kill()
        return taken_s


def table(samples: Sequence[Sample]) -> str:
    rows = [("observers", "busiest member, ms/write", "idlest", "event after ms", "GET/s at one")]
    for sample in samples:
        figures = (f"{sample.most_ms:.3f}", f"{sample.least_ms:.3f}", f"{sample.event_ms:.1f}")
        rows.append((str(sample.observers), *figures, f"{sample.reads_per_s:.0f}"))
    return "\n".join(aligned(rows))


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.observers", description=(__doc__ or "").split("\n")[0]
    )
    shown = " ".join(map(str, COUNTS))
    parser.add_argument("--counts", type=int, nargs="+", default=COUNTS, help=f"default: {shown}")
    parser.add_argument(
        "--watchers", type=int, default=WATCHERS, help="default: 10000; 0: leave this out"
    )
    parser.add_argument(
        "--keys", type=int, default=MANY_KEYS, help="default: 1000000; 0: leave this out"
    )
    parser.add_argument("--kvraft", default=shlex.join(KVRAFT), help="how to start kvraft")
    options = parser.parse_args(arguments)
    command = shlex.split(options.kvraft)
    samples = []
    for count in options.counts:
        progress(f"{count} observers")
        samples.append(measure(command, count))
    print(table(samples))
    if options.watchers:
        progress(f"{options.watchers} watchers")
        raise_file_limit()
        with started(command, MAX_OBSERVERS) as (cluster, observers):
            few, many = (
                uvloop.run(busy_percent(cluster, observers, count))
                for count in (MAX_OBSERVERS, options.watchers)
            )
        print(
            f"\n{MAX_OBSERVERS} observers with {MAX_OBSERVERS} watchers in all, {1 / PACE_S:.1f} changes a second: "
            f"the busiest member takes {few:.1f} % of a core; "
            f"with {options.watchers} watchers: {many:.1f} %"
        )
    if options.keys:
        progress(f"{options.keys} keys")
        print(
            f"\nan observer holds {options.keys} keys after {start_s(command, options.keys):.1f} s"
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""What observers cost the members, and how soon they see a change.

Three members feed a tree of observers in which each process feeds at most four. CPU time is that of
one member per write, with all observers up to date. An event is timed at the observer that started
last, from the moment its change was sent to the leader. Then v2 and v3 watchers at four
observers are measured, and an observer that starts with many keys. Needs a quiet machine.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final, NamedTuple

import uvloop

from benchmarks.connections import ConnectionGroup, Writer, watch
from benchmarks.load import KEYS, load_keys, run_wrk
from benchmarks.runner import (
    FLAGS_MANY_KEYS,
    Option,
    Report,
    Servers,
    progress,
    run_as_command,
    table,
)
from jepsen_like.cluster.members import (
    Cluster,
    Member,
    Observer,
    free_ports,
    raise_file_limit,
)

WRITES: Final = 4000
CHANGES: Final = 50  # of the key that is watched
PACE_S: Final = 0.3  # between changes; 10,000 watchers need most of it on two cores
MAX_OBSERVERS: Final = 4  # observers at each process
EVENTS: Final = 50
READERS: Final = 32
V3_WATCH: Final = '{"create_request": {"key": "aw=="}}'
V3_PUT: Final = b'{"key": "aw==", "value": "dg=="}'


OPTIONS: Final = {
    "counts": Option((0, 1, 4, 16, 64), "numbers of observers to measure"),
    "watchers": Option(10_000, "number of watchers, spread over four observers; 0 skips this"),
    "keys": Option(1_000_000, "number of keys that a new observer loads; 0 skips this"),
}


class Sample(NamedTuple):
    observers: int
    most_ms: float  # CPU time of the busiest member per write
    least_ms: float
    event_ms: float
    reads_per_s: float


@contextmanager
def started(servers: Servers, count: int, *flags: str) -> Iterator[tuple[Cluster, list[Observer]]]:
    """A new cluster with so many observers, all up to date."""
    servers = servers._replace(flags=(f"--max-observers={MAX_OBSERVERS}", *flags))
    with servers.cluster("kvraft", 3) as cluster, ExitStack() as stack:
        observers = []
        for number in range(count):
            observers.append(start_observer(cluster, number))
            stack.callback(observers[-1].kill)
        yield cluster, observers


def start_observer(cluster: Cluster, number: int) -> Observer:
    """Start another observer and wait until it is up to date."""
    client_port, peer_port = free_ports(2)
    member = cluster.members[0]
    directory = member.data_dir.parent
    observer = Observer(member.command, f"observer{number}", directory, (client_port, peer_port))
    observer.initial_cluster = member.initial_cluster
    observer.extra_flags = member.extra_flags
    observer.start()
    observer.wait_ready()
    return observer


def event_s(leader: Member, observer: Member) -> float:
    """The median time from a change to its event."""
    times = []
    url = f"{observer.client_url}/v2/keys/event?wait=true&stream=true"
    with urllib.request.urlopen(url, timeout=60) as events:
        for number in range(EVENTS):
            began_s = time.perf_counter()
            leader.call("PUT", "/v2/keys/event", {"value": str(number)})
            events.readline()
            times.append(time.perf_counter() - began_s)
    return statistics.median(times)


def measure(servers: Servers, count: int) -> Sample:
    progress(f"{count} observers")
    with started(servers, count) as (cluster, observers):
        leader = cluster.leader()
        target: Member = observers[-1] if observers else leader
        load_keys(leader.client_url, KEYS)
        before = cpu_s(cluster)
        load_keys(leader.client_url, WRITES)
        spent = spent_ms(cluster, before, WRITES)
        reads = run_wrk(target.client_url, "get", READERS, 2)
        event_ms = 1000 * event_s(leader, target)
        return Sample(count, max(spent), min(spent), event_ms, reads.per_s)


def cpu_s(cluster: Cluster) -> list[float]:
    """CPU time of each member so far."""
    return [member.cpu_seconds() for member in cluster.members]


def spent_ms(cluster: Cluster, before: Sequence[float], changes: int) -> list[float]:
    """CPU time of each member since `before`, per change."""
    return [1000 * (s - b) / changes for s, b in zip(cpu_s(cluster), before, strict=True)]


async def busy_percent(
    cluster: Cluster, frontends: Sequence[Member], watchers: int, api: str
) -> float:
    """CPU usage of the busiest member while so many watchers receive each change."""
    leader = cluster.leader()
    addresses = [(frontend.host, frontend.ports[0]) for frontend in frontends]
    request = watch(leader.host, "/watched")
    if api == "v3":
        headers = f"Host: {leader.host}\r\nContent-Length: {len(V3_WATCH)}"
        request = f"POST /v3/watch HTTP/1.1\r\n{headers}\r\n\r\n{V3_WATCH}".encode()
    async with (
        ConnectionGroup(addresses, watchers, request) as group,
        Writer(leader.host, leader.ports[0]) as writer,
    ):
        began_s, before = time.monotonic(), cpu_s(cluster)
        for number in range(1, CHANGES + 1):
            group.expect(1)
            await (asyncio.to_thread(put_v3, leader) if api == "v3" else writer.change("/watched"))
            await group.arrived()
            await asyncio.sleep(began_s + number * PACE_S - time.monotonic())
        return max(spent_ms(cluster, before, 1)) / (time.monotonic() - began_s) / 10


def put_v3(member: Member) -> None:
    urllib.request.urlopen(f"{member.client_url}/v3/kv/put", V3_PUT, timeout=60).close()


def start_s(servers: Servers, keys: int) -> float:
    """Seconds from the start of an observer until it has loaded all keys."""
    with started(servers, 0, *FLAGS_MANY_KEYS) as (cluster, _):
        load_keys(cluster.leader().client_url, keys)
        began_s = time.monotonic()
        observer = start_observer(cluster, 0)
        taken_s = time.monotonic() - began_s
        observer.kill()
        return taken_s


def run(options: argparse.Namespace, servers: Servers) -> Report:
    samples = [measure(servers, count) for count in options.counts]
    header = ("observers", "busiest member, ms/write", "idlest", "event latency ms", "GET/s at one")
    rows = [
        (str(count), f"{most_ms:.3f}", f"{least_ms:.3f}", f"{event_ms:.1f}", f"{reads:.0f}")
        for count, most_ms, least_ms, event_ms, reads in samples
    ]
    text = table(header, rows)
    figures: dict[str, object] = {"samples": [sample._asdict() for sample in samples]}
    for api, flags in (("v2", ()), ("v3", ("--enable-v3",))) if options.watchers else ():
        progress(f"{options.watchers} {api} watchers")
        raise_file_limit()
        counts = MAX_OBSERVERS, options.watchers
        with started(servers, MAX_OBSERVERS, *flags) as (cluster, observers):
            few, many = (uvloop.run(busy_percent(cluster, observers, n, api)) for n in counts)
        figures["busy_percent" if api == "v2" else "busy_percent_v3"] = few, many
        text += (
            f"\n\n{MAX_OBSERVERS} observers with {MAX_OBSERVERS} {api} watchers in total, "
            f"up to {1 / PACE_S:.1f} changes/s: the busiest member uses {few:.1f}% of a core; "
            f"with {options.watchers} watchers: {many:.1f}%"
        )
    if options.keys:
        progress(f"{options.keys} keys")
        figures["start_s"] = seconds = start_s(servers, options.keys)
        text += f"\n\na new observer loads {options.keys} keys in {seconds:.1f} s"
    return Report(text, figures)


if __name__ == "__main__":
    run_as_command(__file__)

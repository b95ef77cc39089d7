"""Watches of the v3 API, in kvraft and in etcd 3.5: fanout, and watchers that resume.

Each watcher has its own stream, and the streams share four connections to the leader. The client
counts events without decoding them, which leaves most of the CPU to the servers.

Fanout: all watchers follow one prefix. The next put follows when all have received the last one.

Resume: each watcher follows its own prefix from the first revision, as after a restart. The history
has one put per revision, spread evenly over the prefixes. The time ends with the last event.
"""

import argparse
import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Final

import uvloop

from benchmarks.grpc_client import Channel
from benchmarks.runner import (
    Option,
    Report,
    Servers,
    describe_machine,
    in_rounds,
    machine,
    medians,
    progress,
    table,
)
from benchmarks.v3 import KV, SERVER_OPTIONS, side_by_side, sides, v3_cluster
from jepsen_like.cluster.members import Cluster
from kvraft.core.mvcc.messages import PutRequest, WatchCreateRequest, WatchRequest
from kvraft.lib.protobuf import encode

OPTIONS: Final = {
    **SERVER_OPTIONS,
    "rounds": Option(3, "number of runs of each case"),
    "seconds": Option(1.0, "duration of one fanout run in seconds"),
    "watchers": Option(256, "number of watchers for fanout on three members"),
    "resuming": Option(500, "number of watchers that resume on one member"),
    "revisions": Option(50_000, "length of the history that they resume over"),
}
WATCH: Final = "/etcdserverpb.Watch/Watch"
WARM_UP_S: Final = 0.15
CONNECTIONS: Final = 4
WRITERS: Final = 128  # that write the history
TIMEOUT_S: Final = 120.0  # for expected events; a canceled watch would otherwise hang the run
MARKER: Final = b"<event>"  # occurs once in each value, and nowhere else in a response
VALUE: Final = MARKER.ljust(100, b"v")


class Countdown:
    """Waits for a number of events."""

    def __init__(self) -> None:
        self._missing = 0
        self._done = asyncio.Event()

    def add(self, count: int) -> None:
        """Expect `count` more events; a negative count says that they have arrived."""
        self._missing += count
        if self._missing == 0:
            self._done.set()

    async def wait(self) -> None:
        """Return once all expected events have arrived. Raises TimeoutError."""
        async with asyncio.timeout(TIMEOUT_S):
            while self._missing:
                self._done.clear()
                await self._done.wait()


class Watcher:
    """Counts the responses of one stream: the confirmation of its watch, and each event."""

    def __init__(self, countdown: Countdown) -> None:
        self._countdown = countdown
        self._unconfirmed = 1
        self._tail = b""  # a marker may be split between two frames
        countdown.add(1)

    def on_data(self, payload: bytes) -> None:
        data = self._tail + payload
        self._tail = data[1 - len(MARKER) :]
        self._countdown.add(-data.count(MARKER) - self._unconfirmed)
        self._unconfirmed = 0


def prefix_of(number: int) -> bytes:
    return b"/watched/%06d/" % number


def watch_request(prefix: bytes, start_revision: int = 0) -> bytes:
    return encode(WatchRequest(WatchCreateRequest(prefix, prefix[:-1] + b"0", start_revision)))


@contextlib.asynccontextmanager
async def connections(cluster: Cluster) -> AsyncIterator[list[Channel]]:
    url = cluster.leader().client_url
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(contextlib.closing(await Channel.open(url)))
            for _ in range(CONNECTIONS)
        ]


def open_watches(channels: Sequence[Channel], requests: Sequence[bytes]) -> Countdown:
    """Start one stream for each request. The result expects their confirmations."""
    countdown = Countdown()
    for number, request in enumerate(requests):
        _ = channels[number % len(channels)].call(WATCH, request, Watcher(countdown).on_data)
    return countdown


async def fanout(cluster: Cluster, watchers: int, seconds: float) -> dict[str, float]:
    """Return the events per second, and the CPU time per event of members and client."""
    put = encode(PutRequest(prefix_of(0) + b"key", VALUE))
    async with connections(cluster) as channels:
        countdown = open_watches(channels, [watch_request(prefix_of(0))] * watchers)
        await countdown.wait()

        async def deliver(until_s: float) -> int:
            events = 0
            while not events or time.monotonic() < until_s:
                countdown.add(watchers)
                await channels[0].call(KV + "Put", put)
                await countdown.wait()
                events += watchers
            return events

        await deliver(time.monotonic() + WARM_UP_S)
        began_s, cpu_s, client_s = time.monotonic(), cluster.cpu_seconds(), time.process_time()
        events = await deliver(began_s + seconds)
        return {
            "events/s": events / (time.monotonic() - began_s),
            "members' CPU µs per event": 1e6 * (cluster.cpu_seconds() - cpu_s) / events,
            "client's CPU µs per event": 1e6 * (time.process_time() - client_s) / events,
        }


async def write_history(cluster: Cluster, prefixes: int, revisions: int) -> None:
    puts = [encode(PutRequest(prefix_of(number) + b"key", VALUE)) for number in range(prefixes)]
    numbers = iter(range(revisions))

    async def write(channel: Channel) -> None:
        for number in numbers:
            await channel.call(KV + "Put", puts[number % prefixes])

    async with connections(cluster) as channels:
        await asyncio.gather(*(write(channels[0]) for _ in range(WRITERS)))


async def resume(cluster: Cluster, watchers: int, revisions: int) -> dict[str, float]:
    """Return the time until the watchers have the whole history, and the member's CPU time."""
    requests = [watch_request(prefix_of(number), start_revision=1) for number in range(watchers)]
    async with connections(cluster) as channels:
        began_s, cpu_s = time.monotonic(), cluster.cpu_seconds()
        countdown = open_watches(channels, requests)
        countdown.add(revisions)
        await countdown.wait()
        return {
            "ms": 1000 * (time.monotonic() - began_s),
            "member's CPU ms": 1000 * (cluster.cpu_seconds() - cpu_s),
        }


def run(options: argparse.Namespace, servers: Servers) -> Report:
    names = sides(options, servers)

    def reported(case: str, figures: dict[str, float]) -> tuple[str, dict[str, float]]:
        progress(f"{case}: " + ", ".join(f"{value:,.1f} {unit}" for unit, value in figures.items()))
        return case, figures

    def sample_fanout(server: str) -> Iterator[tuple[str, dict[str, float]]]:
        with v3_cluster(servers, server, 3) as cluster:
            figures = uvloop.run(fanout(cluster, options.watchers, options.seconds))
        yield reported(f"{options.watchers} watchers of one prefix", figures)

    samples = in_rounds(names, options.rounds, sample_fanout)
    # Writing the history takes much longer than reading it, so all rounds use the same member.
    for server in names:
        progress(f"{server}: writing the history")
        with v3_cluster(servers, server, 1) as cluster:
            uvloop.run(write_history(cluster, options.resuming, options.revisions))
            for _ in range(options.rounds):
                case, figures = reported(
                    f"{options.resuming} watchers resume over {options.revisions:,} revisions",
                    uvloop.run(resume(cluster, options.resuming, options.revisions)),
                )
                samples.setdefault(case, {}).setdefault(server, []).append(figures)
    rows = []
    for case, by_server in samples.items():
        results = {server: medians(each) for server, each in by_server.items()}
        for unit in results["kvraft"]:
            values = {server: result[unit] for server, result in results.items()}
            rows.append([case, unit, *side_by_side(values, 1, lower_is_better=unit != "events/s")])
    facts = machine(servers)
    shown = table(("case", f"median of {options.rounds} runs", "kvraft", "etcd", "ratio"), rows)
    return Report(f"{describe_machine(facts)}\n\n{shown}", {"machine": facts, "cases": samples})

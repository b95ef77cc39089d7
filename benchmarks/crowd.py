"""Many quiet clients, as in service discovery, in kvraft and in etcd: their cost, and a failover.

Three members have TLS and default timeouts. Each client registers a key under a lease, renews the
lease every third of its TTL, and watches one shared key. It has its own connection, and moves to
another member at once if that fails. With `--v2`, it refreshes the TTL of its key on one
connection, and long-polls on another.

The phases are: only renewals; changes of the shared key; the leader's death. Then a storm of
clients connects to one member of a new cluster at the same moment.
"""

import argparse
import asyncio
import contextlib
import itertools
import random
import statistics
import time
from collections.abc import Callable, Iterator
from typing import Final

import uvloop

from benchmarks.crowd_clients import RETRY_S, TTL_S, Api, Client, V2Api, V3Api
from benchmarks.large_store import disk_bytes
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
from benchmarks.v3 import SERVER_OPTIONS, side_by_side, sides
from benchmarks.workloads import tls_cluster
from jepsen_like.cluster.members import Cluster, Member, raise_file_limit

OPTIONS: Final = {
    **SERVER_OPTIONS,
    "v2": Option(False, "use the v2 API: TTL refreshes and long polls"),
    "clients": Option(2000, "number of quiet clients"),
    "storm": Option(3000, "number of clients that connect at the same moment; 0 skips this"),
    "seconds": Option(15.0, "duration of the phase with only renewals in seconds"),
    "rounds": Option(1, "number of runs"),
}
JOINING: Final = 16  # clients at once, so that the start is not a storm
CHANGES: Final = 5  # of the shared key; the report has their median
CHANGE_INTERVAL_S: Final = 0.5  # so that one change does not delay the next
TIMEOUT_S: Final = 60.0  # of each wait for all clients
POLL_S: Final = 0.05  # does not limit the precision, since clients note their own times
EXPIRY_S: Final = 2.0  # beyond the TTL, until both servers have deleted an expired key
SERVED: Final = "storm: clients served"  # the only figure of which more is better

type Figures = dict[str, float]


async def until(condition: Callable[[], bool], what: str) -> None:
    """Wait for a condition of the clients. Raises TimeoutError."""
    end_s = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > end_s:
            raise TimeoutError(f"timed out after {TIMEOUT_S:g} s: {what}")
        await asyncio.sleep(POLL_S)


class Crowd:
    """The clients of one cluster, and the phases of a run."""

    def __init__(self, api: Api, cluster: Cluster, size: int) -> None:
        self._api = api
        self._cluster = cluster
        self._clients = [Client(number + 1, number / size) for number in range(size)]

    async def measure(self, seconds: float) -> Figures:
        """Run all phases. Raises TimeoutError or OSError if a server fails its clients."""
        members, joining = itertools.cycle(self._cluster.members), asyncio.Semaphore(JOINING)
        async with asyncio.TaskGroup() as group:
            tasks = []
            for client, member in zip(self._clients, members, strict=False):
                await joining.acquire()
                tasks.append(group.create_task(self._live(client, member, joining)))
            await until(self._all_watch, "all clients watch")
            progress(f"{len(tasks):,} clients only renew")
            figures = await self._only_renewals(seconds)
            progress("changing the shared key")
            figures |= await self._changes()
            progress("killing the leader")
            figures |= await self._failover()
            for task in tasks:
                task.cancel()
        return figures

    async def _live(self, client: Client, home: Member, joining: asyncio.Semaphore) -> None:
        async with asyncio.timeout(TIMEOUT_S):
            await self._api.register(client, home)
        joining.release()
        others = [member for member in self._cluster.members if member is not home]
        random.Random(client.number).shuffle(others)
        members, task = itertools.cycle((home, *others)), asyncio.current_task()
        while task and not task.cancelling():  # a failing connection can replace the cancellation
            client.member = next(members)
            with contextlib.suppress(OSError):
                await self._api.attend(client, client.member)
            client.is_watching = False
            if client.member is others[-1]:
                await asyncio.sleep(RETRY_S)

    def _all_watch(self) -> bool:
        return all(client.is_watching for client in self._clients)

    async def _only_renewals(self, seconds: float) -> Figures:
        cluster, members = self._cluster, self._cluster.members
        await asyncio.sleep(min(seconds, TTL_S / 3))  # the registrations reach the disks
        began_s, cpu_s = time.monotonic(), cluster.cpu_seconds()
        before = sum(map(disk_bytes, members))
        await asyncio.sleep(seconds)
        took_s, written = time.monotonic() - began_s, sum(map(disk_bytes, members)) - before
        return {
            "only renewals: GB written per member and day": (
                written / len(members) / took_s * 86_400 / 1e9
            ),
            "only renewals: CPU, % of a core": 100 * (cluster.cpu_seconds() - cpu_s) / took_s,
            "memory, MB": sum(member.resident_bytes() for member in members) / 1e6,
        }

    async def _changes(self) -> Figures:
        follower = self._cluster.followers()[0]
        times_s = [await self._change(follower) for _ in range(CHANGES)]
        return {"a change reaches the last watcher, ms": 1000 * statistics.median(times_s)}

    async def _change(self, member: Member) -> float:
        await until(self._all_watch, "all clients watch")
        await asyncio.sleep(CHANGE_INTERVAL_S)
        began_s = await self._api.change(member)
        clients = self._clients
        await until(lambda: all(each.notified_s > began_s for each in clients), "an event arrives")
        return max(client.notified_s for client in clients) - began_s

    async def _failover(self) -> Figures:
        await until(self._all_watch, "all clients watch")
        leader = self._cluster.leader()
        moved = [client for client in self._clients if client.member is leader]
        began_s = time.monotonic()
        leader.kill()

        def are_back() -> bool:
            return all(min(each.watching_s, each.renewing_s) > began_s for each in moved)

        await until(are_back, "all clients are back")
        watching_s = max((client.watching_s for client in moved), default=began_s)
        renewing_s = max((client.renewing_s for client in moved), default=began_s)
        await asyncio.sleep(TTL_S + EXPIRY_S)
        registered = await self._api.count_registered(self._cluster.leader())
        return {
            "leader killed: all watch again, s": watching_s - began_s,
            "leader killed: all renew again, s": renewing_s - began_s,
            "leader killed: leases lost": len(self._clients) - registered,
        }


async def storm(api: Api, member: Member, size: int) -> Figures:
    """Connect all clients at once. Each sends one read, stays connected, and does not retry."""
    began_s, served_s = time.monotonic(), []

    async def visit(connections: contextlib.ExitStack) -> None:
        with contextlib.suppress(OSError):  # which includes a timeout
            async with asyncio.timeout(TIMEOUT_S):
                await api.visit(member, connections)
            served_s.append(time.monotonic() - began_s)

    with contextlib.ExitStack() as connections:
        await asyncio.gather(*(visit(connections) for _ in range(size)))
    return {SERVED: len(served_s), "storm: last response, s": max(served_s, default=0)}


def run(options: argparse.Namespace, servers: Servers) -> Report:
    if min(options.clients, options.rounds) < 1 or options.seconds <= 0:
        raise argparse.ArgumentTypeError("--clients, --rounds and --seconds must be positive")
    if (needed := max(2 * options.clients, options.storm) + 100) > raise_file_limit():
        raise argparse.ArgumentTypeError(f"too many clients; raise `ulimit -Hn` to {needed}")
    api: Api = V2Api() if options.v2 else V3Api()

    def sample(server: str) -> Iterator[tuple[str, Figures]]:
        flags = () if options.v2 or server == "etcd" else ("--enable-v3",)
        with tls_cluster(servers, server, *flags) as cluster:
            figures = uvloop.run(Crowd(api, cluster, options.clients).measure(options.seconds))
        if options.storm:
            progress(f"{options.storm:,} clients connect at once")
            with tls_cluster(servers, server, *flags) as cluster:
                figures |= uvloop.run(storm(api, cluster.leader(), options.storm))
        progress("; ".join(f"{name} {value:,.2f}" for name, value in figures.items()))
        yield "crowd", figures

    samples = in_rounds(sides(options, servers), options.rounds, sample)["crowd"]
    results = {server: medians(each) for server, each in samples.items()}
    rows = []
    for name in results["kvraft"]:
        values = {server: result[name] for server, result in results.items()}
        places = 2 if name.endswith((", s", "day")) else 0
        rows.append([name, *side_by_side(values, places, lower_is_better=name != SERVED)])
    facts = machine(servers)
    title = f"{options.clients:,} {'v2' if options.v2 else 'v3'} clients"
    shown = table((title, "kvraft", "etcd", "ratio"), rows, left=1)
    how = f"{describe_machine(facts)}. Medians of {options.rounds} runs."
    return Report(f"{how}\n\n{shown}", {"machine": facts, "runs": samples})

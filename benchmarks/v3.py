"""The v3 API over gRPC, in kvraft and in a real etcd: throughput, then a large key space.

Throughput: callers on four connections send one request after another, with values of 100 bytes.
Txn is Kubernetes' update: compare a revision, put, else get. Large key space: while one member
works, another process sends `GET /version` in a loop; its longest wait shows how long the member
was unresponsive. Needs a quiet machine.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import http.client
import multiprocessing
import time
import urllib.request
from collections.abc import Awaitable, Callable, Iterator
from itertools import cycle
from multiprocessing.connection import Connection
from typing import Any, Final
from urllib.parse import urlsplit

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
    require,
    table,
)
from jepsen_like.cluster.members import Cluster, Member
from kvraft.core.mvcc import messages
from kvraft.core.mvcc.messages import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
)
from kvraft.lib.protobuf import decode, encode

OPTIONS: Final = {
    "rounds": Option(3, "number of runs of each case; 0 skips throughput"),
    "seconds": Option(2.0, "duration of one run in seconds"),
    "callers": Option(32, "number of concurrent callers"),
    "sizes": Option((1, 3), "numbers of members"),
    "keys": Option(1_000_000, "size of the large key space; 0 skips it"),
}

KV: Final = "/etcdserverpb.KV/"
CONNECTIONS: Final = 4
HOT_KEYS: Final = 1000
VALUE: Final = b"v" * 100
TXN_PUTS: Final = 100  # when loading; fits into one frame
PAGE_KEYS: Final = 500  # as Kubernetes
PAGES: Final = 100
EVERYTHING: Final = RangeRequest(b"/key/", b"/key0")


def key_of(number: int) -> bytes:
    return b"/key/%015d" % number


def update(key: bytes) -> TxnRequest:
    exists = Compare(messages.GREATER, messages.MOD, key, mod_revision=0)
    return TxnRequest(
        [exists], [RequestOp(request_put=PutRequest(key, VALUE))], [RequestOp(RangeRequest(key))]
    )


CASES: Final[dict[str, Callable[[bytes], tuple[Any, ...]]]] = {
    "Put": lambda key: PutRequest(key, VALUE),
    "Range": RangeRequest,
    "Txn": update,
}


@contextlib.contextmanager
def v3_cluster(servers: Servers, server: str, size: int) -> Iterator[Cluster]:
    """etcd keeps its default snapshot count."""
    flags = ("--enable-v3",) if server == "kvraft" else ()
    with servers._replace(flags=flags).cluster(server, size) as cluster:
        yield cluster


async def throughput(
    cluster: Cluster, method: str, callers: int, seconds: float
) -> dict[str, float]:
    url = cluster.leader().client_url
    channels = [await Channel.open(url) for _ in range(CONNECTIONS)]
    requests = cycle([encode(CASES[method](key_of(number))) for number in range(HOT_KEYS)])

    async def call_until(channel: Channel, end_s: float) -> int:
        calls = 0
        while time.monotonic() < end_s:
            await channel.call(KV + method, next(requests))
            calls += 1
        return calls

    await channels[0].call(KV + method, next(requests))
    cpu_s, began_s = cluster.cpu_seconds(), time.monotonic()
    loops = (call_until(channels[n % CONNECTIONS], began_s + seconds) for n in range(callers))
    calls = sum(await asyncio.gather(*loops))
    rate = calls / (time.monotonic() - began_s)
    for channel in channels:
        channel.transport.close()
    return {"per_s": rate, "cpu_us": 1e6 * (cluster.cpu_seconds() - cpu_s) / calls}


def probe(url: str, pipe: Connection) -> None:
    """Send the longest wait since the last request through the pipe, each time it asks."""
    connection = http.client.HTTPConnection(urlsplit(url).netloc)
    longest_s = 0.0
    while True:
        began_s = time.perf_counter()
        connection.request("GET", "/version")
        connection.getresponse().read()
        longest_s = max(longest_s, time.perf_counter() - began_s)
        if pipe.poll(0.002):
            pipe.recv()
            pipe.send(longest_s)
            longest_s = 0.0


class LargeKeySpace:
    """The operations on one member with many keys, in the order in which they must run."""

    def __init__(self, member: Member, channel: Channel, keys: int) -> None:
        self._member = member
        self._channel = channel
        self._keys = keys
        self._revision = 0

    async def _range(self, request: RangeRequest) -> RangeResponse:
        return decode(
            RangeResponse, await self._channel.call(KV + "Range", encode(request)), 1 << 30
        )

    async def load(self) -> None:
        starts = iter(range(0, self._keys, TXN_PUTS))

        async def put_batches() -> None:
            for start in starts:
                numbers = range(start, min(start + TXN_PUTS, self._keys))
                puts = [RequestOp(request_put=PutRequest(key_of(n), VALUE)) for n in numbers]
                await self._channel.call(KV + "Txn", encode(TxnRequest(success=puts)))

        await asyncio.gather(*(put_batches() for _ in range(CONNECTIONS)))

    async def count(self) -> None:
        response = await self._range(EVERYTHING._replace(count_only=True))
        if response.total != self._keys or response.header is None:
            raise RuntimeError(f"counted {response.total} keys instead of {self._keys}")
        self._revision = response.header.revision

    async def page(self) -> None:
        for start in range(0, min(self._keys, PAGES * PAGE_KEYS), PAGE_KEYS):
            page = RangeRequest(key_of(start), EVERYTHING.range_end, PAGE_KEYS, self._revision)
            await self._channel.call(KV + "Range", encode(page))

    async def snapshot(self) -> None:
        def download() -> None:
            with urllib.request.urlopen(f"{self._member.client_url}/v2/admin/backup") as backup:
                while backup.read(1 << 20):
                    pass

        if "--enable-v3" in self._member.extra_flags:
            await asyncio.to_thread(download)
        else:
            await self._channel.call("/etcdserverpb.Maintenance/Snapshot", b"")

    async def delete(self) -> None:
        await self._channel.call(KV + "DeleteRange", encode(DeleteRangeRequest(*EVERYTHING[:2])))

    async def compact(self) -> None:
        await self._channel.call(KV + "Put", encode(PutRequest(b"last")))
        await self._channel.call(
            KV + "Compact", encode(CompactionRequest(self._revision + 2, True))
        )


async def large_key_space(member: Member, keys: int) -> dict[str, float | tuple[float, float]]:
    """Return the bytes per key, and for each operation its seconds and the probe's longest wait."""
    channel = await Channel.open(member.client_url)
    work = LargeKeySpace(member, channel, keys)
    steps: dict[str, Callable[[], Awaitable[None]]] = {
        "load": work.load,
        "count": work.count,
        f"{PAGES} pages of {PAGE_KEYS}": work.page,
        "snapshot": work.snapshot,
        "delete all": work.delete,
        "compact": work.compact,
    }
    ours, theirs = multiprocessing.Pipe()
    context = multiprocessing.get_context("spawn")
    prober = context.Process(target=probe, args=(member.client_url, theirs), daemon=True)
    prober.start()

    def longest_wait_s() -> float:
        ours.send(None)
        return float(ours.recv())

    figures: dict[str, float | tuple[float, float]] = {}
    empty_bytes = member.resident_bytes()
    try:
        for name, step in steps.items():
            progress(name)
            longest_wait_s()
            began_s = time.monotonic()
            await step()
            figures[name] = time.monotonic() - began_s, longest_wait_s()
            figures.setdefault("bytes per key", (member.resident_bytes() - empty_bytes) / keys)
    finally:
        prober.kill()
        prober.join()
        channel.transport.close()
    return figures


def run(options: argparse.Namespace, servers: Servers) -> Report:
    require(servers, "etcd")

    def sample(server: str) -> Iterator[tuple[str, dict[str, float]]]:
        for size in options.sizes:
            with v3_cluster(servers, server, size) as cluster:
                for method in CASES:
                    load = throughput(cluster, method, options.callers, options.seconds)
                    yield f"{method}, {size} member{'s' * (size > 1)}", uvloop.run(load)

    samples = in_rounds(servers.commands, options.rounds, sample)
    rows, failures = [], []
    for case, by_server in samples.items():
        ours, theirs = medians(by_server["kvraft"]), medians(by_server["etcd"])
        rates = f"{ours['per_s']:,.0f}", f"{theirs['per_s']:,.0f}"
        cpu = f"{ours['cpu_us']:.0f}", f"{theirs['cpu_us']:.0f}"
        rows.append((case, *rates, f"{ours['per_s'] / theirs['per_s']:.2f}", *cpu))
        if ours["per_s"] < theirs["per_s"]:
            failures.append(f"{case}: throughput is lower than etcd's")
    header = ("request", "kvraft /s", "etcd /s", "ratio", "kvraft CPU µs", "etcd CPU µs")
    parts = [describe_machine(machine(servers)), table(header, rows, left=1)]
    large = {}
    for server in servers.commands if options.keys else ():
        with v3_cluster(servers, server, 1) as cluster:
            large[server] = uvloop.run(large_key_space(cluster.members[0], options.keys))
    if large:
        cells = [(name, *(_cell(each[name]) for each in large.values())) for name in large["etcd"]]
        parts.append(table((f"{options.keys:,} keys: time, longest wait", *large), cells, left=1))
    return Report("\n\n".join(parts), {"throughput": samples, "large": large}, failures)


def _cell(figure: float | tuple[float, float]) -> str:
    if isinstance(figure, tuple):
        return f"{figure[0]:.2f} s, {1000 * figure[1]:.0f} ms"
    return f"{figure:.0f}"

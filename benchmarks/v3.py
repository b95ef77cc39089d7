"""A million v3 keys in one member of kvraft and of etcd 3.5: memory per key, times and pauses.

While the member works, another process sends `GET /version` in a loop; its longest wait shows how
long the member was unresponsive. The other benchmarks share this module's helpers.
"""

import argparse
import asyncio
import contextlib
import http.client
import multiprocessing
import time
import urllib.request
from collections.abc import Awaitable, Callable, Iterator, Mapping
from multiprocessing.connection import Connection
from typing import Final
from urllib.parse import urlsplit

import uvloop

from benchmarks.grpc_client import Channel
from benchmarks.runner import (
    Option,
    Report,
    Servers,
    describe_machine,
    machine,
    progress,
    require_etcd,
    table,
)
from jepsen_like.cluster.members import Cluster, Member
from kvraft.core.mvcc.messages import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
)
from kvraft.lib.protobuf import decode, encode

SERVER_OPTIONS: Final = {"alone": Option(False, "measure kvraft only")}
OPTIONS: Final = {**SERVER_OPTIONS, "keys": Option(1_000_000, "number of keys")}

KV: Final = "/etcdserverpb.KV/"
LOADERS: Final = 4
VALUE: Final = b"v" * 100
TXN_PUTS: Final = 100  # when loading; fits into one frame
PAGE_KEYS: Final = 500  # as Kubernetes
PAGES: Final = 100
EVERYTHING: Final = RangeRequest(b"/key/", b"/key0")


def key_of(number: int) -> bytes:
    return b"/key/%015d" % number


def sides(options: argparse.Namespace, servers: Servers) -> tuple[str, ...]:
    """Return the names of the servers to measure, kvraft first. Raises MissingProgram."""
    if options.alone:
        return ("kvraft",)
    require_etcd(servers)
    return ("kvraft", "etcd")


@contextlib.contextmanager
def v3_cluster(servers: Servers, server: str, size: int, *flags: str) -> Iterator[Cluster]:
    """A running cluster that serves the v3 API; both servers keep their default snapshot count."""
    if server == "kvraft":
        flags = ("--enable-v3", *flags)
    with servers._replace(flags=flags).cluster(server, size) as cluster:
        yield cluster


def side_by_side(
    figures: Mapping[str, float], places: int, *, lower_is_better: bool = False
) -> list[str]:
    """Return the cells for kvraft, etcd and their ratio, which exceeds 1 if kvraft is better."""
    ours, theirs = figures.get("kvraft"), figures.get("etcd")
    cells = ["" if figure is None else f"{figure:,.{places}f}" for figure in (ours, theirs)]
    if not ours or not theirs:
        return [*cells, ""]
    return [*cells, f"{theirs / ours if lower_is_better else ours / theirs:.2f}"]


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


@contextlib.contextmanager
def probing(member: Member) -> Iterator[Callable[[], float]]:
    """Yield a function that returns the probe's longest wait, in seconds, since its last call."""
    ours, theirs = multiprocessing.Pipe()
    context = multiprocessing.get_context("spawn")
    prober = context.Process(target=probe, args=(member.client_url, theirs), daemon=True)
    prober.start()

    def longest_wait_s() -> float:
        ours.send(None)
        return float(ours.recv())

    try:
        yield longest_wait_s
    finally:
        prober.kill()
        prober.join()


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

        await asyncio.gather(*(put_batches() for _ in range(LOADERS)))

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
    figures: dict[str, float | tuple[float, float]] = {}
    empty_bytes = member.resident_bytes()
    with contextlib.closing(channel), probing(member) as longest_wait_s:
        for name, step in steps.items():
            progress(name)
            longest_wait_s()
            began_s = time.monotonic()
            await step()
            figures[name] = time.monotonic() - began_s, longest_wait_s()
            figures.setdefault("bytes per key", (member.resident_bytes() - empty_bytes) / keys)
    return figures


def run(options: argparse.Namespace, servers: Servers) -> Report:
    large = {}
    for server in sides(options, servers):
        # On a slow CPU, etcd's deletion of all keys would time out.
        with v3_cluster(servers, server, 1, "--election-timeout=10000") as cluster:
            large[server] = uvloop.run(large_key_space(cluster.members[0], options.keys))
    cells = [(row, *(_cell(each[row]) for each in large.values())) for row in large["kvraft"]]
    shown = table((f"{options.keys:,} keys: time, longest wait", *large), cells, left=1)
    facts = machine(servers)
    return Report(f"{describe_machine(facts)}\n\n{shown}", {"machine": facts, "large": large})


def _cell(figure: float | tuple[float, float]) -> str:
    if isinstance(figure, tuple):
        return f"{figure[0]:.2f} s, {1000 * figure[1]:.0f} ms"
    return f"{figure:.0f}"

"""The v3 API over gRPC, in kvraft and in etcd 3.5: throughput, then a large key space.

Throughput: callers send one request after another to the leader, on one key with a value of 100
bytes. They share one connection, except in the case `put-connections`. The client is h2load, which
leaves most of the CPU to the servers. Range is linearizable. Txn is Kubernetes' update: compare a
revision, put, else get.

Large key space: while one member works, another process sends `GET /version` in a loop; its longest
wait shows how long the member was unresponsive. Needs a quiet machine.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import http.client
import multiprocessing
import re
import shlex
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import uvloop

from benchmarks.grpc_client import Channel, prefixed
from benchmarks.runner import (
    MissingProgram,
    Option,
    Report,
    Servers,
    describe_machine,
    in_rounds,
    machine,
    medians,
    percentile,
    progress,
    require,
    table,
)
from jepsen_like.cluster import etcd35
from jepsen_like.cluster.members import Cluster, Member
from kvraft.core.mvcc.messages import (
    GREATER,
    MOD,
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

SERVER_OPTIONS: Final = {
    "etcd": Option(shlex.join(etcd35.COMMAND), "command that starts etcd"),
    "alone": Option(False, "measure kvraft only"),
}
OPTIONS: Final = {
    **SERVER_OPTIONS,
    # The defaults take about four minutes on two cores, two of them for the large key space.
    "rounds": Option(3, "number of runs of each case; 0 skips throughput"),
    "seconds": Option(0.7, "duration of one run in seconds"),
    "only": Option(
        "",
        "run only cases whose name (kind:members:callers) contains all of these comma-separated "
        "parts, such as txn,32; skips the large key space",
    ),
    "callers": Option((1, 32), "numbers of concurrent callers"),
    "sizes": Option((1, 3), "numbers of members"),
    "keys": Option(1_000_000, "size of the large key space; 0 skips it"),
}

HEADER: Final = (
    *("members", "request", "callers", "kvraft/s", "etcd/s", "ratio"),
    *("p99 ms", "etcd", "CPU µs", "etcd"),
)
WARM_UP_S: Final = 0.15
KV: Final = "/etcdserverpb.KV/"
LOADERS: Final = 4
VALUE: Final = b"v" * 100
TXN_PUTS: Final = 100  # when loading; fits into one frame
PAGE_KEYS: Final = 500  # as Kubernetes
PAGES: Final = 100
EVERYTHING: Final = RangeRequest(b"/key/", b"/key0")
KEY: Final = b"/key/1"
PUT: Final = PutRequest(KEY, VALUE)
UPDATE: Final = TxnRequest(
    compare=[Compare(GREATER, MOD, KEY)],
    success=[RequestOp(request_put=PUT)],
    failure=[RequestOp(request_range=RangeRequest(KEY))],
)


class Kind(NamedTuple):
    """A request, and whether each of its callers has its own connection."""

    method: str
    request: bytes
    separate_connections: bool = False


# Range is first, because etcd's reads stay slower after a burst of writes.
KINDS: Final = {
    "range": Kind("Range", encode(RangeRequest(KEY))),
    "txn": Kind("Txn", encode(UPDATE)),
    "put": Kind("Put", encode(PUT)),
    "put-connections": Kind("Put", encode(PUT), separate_connections=True),
}


def key_of(number: int) -> bytes:
    return b"/key/%015d" % number


class Case(NamedTuple):
    kind: str
    members: int
    callers: int

    def name(self) -> str:
        return ":".join(map(str, self))


def sides(options: argparse.Namespace, servers: Servers) -> tuple[str, ...]:
    """Return the names of the servers to measure, kvraft first. Raises MissingProgram."""
    if options.alone:
        return ("kvraft",)
    if servers.commands["etcd"] == etcd35.COMMAND and (reason := etcd35.missing()):
        raise MissingProgram(reason)
    require(servers, "etcd")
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


async def response_bytes(url: str, kind: Kind) -> int:
    """Create the key, and return the size of a successful response to this kind of request."""
    with contextlib.closing(await Channel.open(url)) as channel:
        await channel.call(KV + "Put", encode(PUT))
        return len(prefixed(await channel.call(KV + kind.method, kind.request)))


def h2load(url: str, case: Case, seconds: float, least_bytes: int) -> list[int]:
    """Return the latency of each call in µs. Raises RuntimeError if calls have failed."""
    kind = KINDS[case.kind]
    connections = case.callers if kind.separate_connections else 1
    with tempfile.TemporaryDirectory() as directory:
        body, log = Path(directory, "body"), Path(directory, "log")
        body.write_bytes(prefixed(kind.request))
        command = [
            *("h2load", f"--duration={round(1000 * seconds)}ms", f"--clients={connections}"),
            f"--max-concurrent-streams={case.callers // connections}",
            *("--header=content-type: application/grpc", "--header=te: trailers"),
            *(f"--data={body}", f"--log-file={log}", url + KV + kind.method),
        ]
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        latencies_us = [int(line.split()[2]) for line in log.read_text().splitlines()]
    # A failed gRPC call has status 200, too; only its missing message reveals it to h2load.
    data = re.search(r"\((\d+)\) data", output)
    if data is None or int(data[1]) < least_bytes * len(latencies_us):
        raise RuntimeError(f"calls failed in case {case.name()}:\n{output}")
    return latencies_us


def measure(cluster: Cluster, case: Case, seconds: float) -> dict[str, float]:
    url = cluster.leader().client_url
    least_bytes = uvloop.run(response_bytes(url, KINDS[case.kind]))
    h2load(url, case, WARM_UP_S, least_bytes)
    cpu_s = cluster.cpu_seconds()
    latencies_us = h2load(url, case, seconds, least_bytes)
    cpu_s = cluster.cpu_seconds() - cpu_s
    if not latencies_us:
        raise RuntimeError(f"no call of case {case.name()} finished; increase --seconds")
    progress(f"{case.name()}: {len(latencies_us) / seconds:,.0f}/s")
    return {
        "per_s": len(latencies_us) / seconds,
        "p99_ms": percentile(latencies_us, 0.99) / 1000,
        "cpu_us": 1e6 * cpu_s / len(latencies_us),
    }


def select_cases(options: argparse.Namespace) -> list[Case]:
    parts = set(options.only.split(",")) - {""}
    every = (
        Case(name, size, callers)
        for size in options.sizes
        for name, kind in KINDS.items()
        for callers in options.callers
        if callers > 1 or not kind.separate_connections
    )
    cases = [case for case in every if parts <= set(case.name().split(":"))]
    if not cases:
        raise argparse.ArgumentTypeError(f"no case name contains all parts of {options.only!r}")
    return cases


def throughput(options: argparse.Namespace, servers: Servers, names: Sequence[str]) -> Report:
    require(servers, "h2load")
    cases = select_cases(options)

    def sample(server: str) -> Iterator[tuple[str, dict[str, float]]]:
        for size in sorted({case.members for case in cases}):
            with v3_cluster(servers, server, size) as cluster:
                for case in cases:
                    if case.members == size:
                        yield case.name(), measure(cluster, case, options.seconds)

    samples = in_rounds(names, options.rounds, sample)
    rows, failures = [], []
    for case in cases:
        results = {server: medians(samples[case.name()][server]) for server in names}
        rate, p99_ms, cpu_us = (
            {server: result[figure] for server, result in results.items()}
            for figure in ("per_s", "p99_ms", "cpu_us")
        )
        row = [str(case.members), case.kind, str(case.callers), *side_by_side(rate, 0)]
        rows.append([*row, *side_by_side(p99_ms, 2)[:2], *side_by_side(cpu_us, 0)[:2]])
        if rate["kvraft"] < rate.get("etcd", 0):
            failures.append(f"{case.name()}: throughput is lower than etcd's")
    how = (
        f"Median of {options.rounds} runs of {options.seconds:g} s. "
        "CPU time is per operation, and the sum over all members."
    )
    return Report(f"{how}\n\n{table(HEADER, rows)}", samples, failures)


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
    names = sides(options, servers)
    rates = throughput(options, servers, names) if options.rounds else Report("", {})
    facts = machine(servers)
    parts = [describe_machine(facts), rates.text]
    large = {}
    for server in names if options.keys and not options.only else ():
        with v3_cluster(servers, server, 1) as cluster:
            large[server] = uvloop.run(large_key_space(cluster.members[0], options.keys))
    if large:
        cells = [(row, *(_cell(each[row]) for each in large.values())) for row in large["kvraft"]]
        parts.append(table((f"{options.keys:,} keys: time, longest wait", *large), cells, left=1))
    figures = {"machine": facts, "throughput": rates.figures, "large": large}
    return Report("\n\n".join(filter(None, parts)), figures, rates.failures)


def _cell(figure: float | tuple[float, float]) -> str:
    if isinstance(figure, tuple):
        return f"{figure[0]:.2f} s, {1000 * figure[1]:.0f} ms"
    return f"{figure:.0f}"

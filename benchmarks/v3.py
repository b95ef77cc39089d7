"""The v3 API over gRPC, in kvraft and in etcd 3.5: throughput, then a large key space.

Throughput: callers of etcd's Go client send one request after another to the leader, over at most
four connections, with values of 100 bytes. Range is linearizable. Txn is Kubernetes' update:
compare a revision, put, else get. Watch counts the events that reach the callers, each on its own
stream; the next put follows when all have received the last one.

Large key space: while one member works, another process sends `GET /version` in a loop; its longest
wait shows how long the member was unresponsive. Needs a quiet machine.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import http.client
import json
import multiprocessing
import shlex
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Awaitable, Callable, Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import uvloop

from benchmarks import clientv3
from benchmarks.grpc_client import Channel
from benchmarks.runner import (
    MissingProgram,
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
from jepsen_like.cluster import etcd35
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

OPTIONS: Final = {
    "etcd": Option(shlex.join(etcd35.COMMAND), "command that starts etcd"),
    # The defaults take about five minutes on two cores, two of them for the large key space.
    "rounds": Option(3, "number of runs of each case; 0 skips throughput"),
    "seconds": Option(0.7, "duration of one run in seconds"),
    "only": Option(
        "",
        "run only cases whose name (kind:members:callers) contains all of these comma-separated "
        "parts, such as txn,32; skips the large key space",
    ),
    "callers": Option((1, 32, 256), "numbers of concurrent callers"),
    "sizes": Option((1, 3), "numbers of members"),
    "keys": Option(1_000_000, "size of the large key space; 0 skips it"),
}

# Range is first, because etcd's reads stay slower after a burst of writes.
KINDS: Final = ("range", "txn", "put", "watch")
# Target throughput relative to etcd, by kind and callers; 1 for the others. It is only reported.
GOALS: Final = {("put", 32): 1.5, ("range", 32): 3.0, ("txn", 32): 1.5}
HEADER: Final = (
    *("members", "request", "callers", "kvraft/s", "etcd/s", "ratio", "goal"),
    *("p99 ms", "etcd", "CPU µs", "etcd", "client's µs", "etcd"),
)
KV: Final = "/etcdserverpb.KV/"
LOADERS: Final = 4
VALUE: Final = b"v" * 100
TXN_PUTS: Final = 100  # when loading; fits into one frame
PAGE_KEYS: Final = 500  # as Kubernetes
PAGES: Final = 100
EVERYTHING: Final = RangeRequest(b"/key/", b"/key0")


def key_of(number: int) -> bytes:
    return b"/key/%015d" % number


class Case(NamedTuple):
    kind: str
    members: int
    callers: int

    def name(self) -> str:
        return ":".join(map(str, self))


@contextlib.contextmanager
def v3_cluster(servers: Servers, server: str, size: int) -> Iterator[Cluster]:
    """etcd keeps its default snapshot count."""
    flags = ("--enable-v3",) if server == "kvraft" else ()
    with servers._replace(flags=flags).cluster(server, size) as cluster:
        yield cluster


def measure(program: Path, cluster: Cluster, case: Case, seconds: float) -> dict[str, float]:
    url = cluster.leader().client_url
    command = [str(program), url, case.kind, str(case.callers), f"{seconds}s"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as client:
        assert client.stdout is not None
        client.stdout.readline()
        cpu_s = cluster.cpu_seconds()
        line = client.stdout.readline()
        cpu_s = cluster.cpu_seconds() - cpu_s
    if client.returncode:
        raise RuntimeError(f"the client failed in case {case.name()}")
    figures: dict[str, float] = json.loads(line)
    return {**figures, "cpu_us": 1e6 * cpu_s / figures["operations"]}


def throughput(options: argparse.Namespace, servers: Servers) -> Report:
    parts = set(options.only.split(",")) - {""}
    every = (Case(k, size, n) for size in options.sizes for k in KINDS for n in options.callers)
    cases = [case for case in every if parts <= set(case.name().split(":"))]
    if not cases:
        raise argparse.ArgumentTypeError(f"no case name contains all parts of {options.only!r}")

    def sample(server: str) -> Iterator[tuple[str, dict[str, float]]]:
        for size in sorted({case.members for case in cases}):
            with v3_cluster(servers, server, size) as cluster:
                for case in cases:
                    if case.members == size:
                        yield case.name(), measure(program, cluster, case, options.seconds)

    with tempfile.TemporaryDirectory() as directory:
        program = clientv3.build(Path(__file__).with_name("v3_load.go"), Path(directory))
        samples = in_rounds(servers.commands, options.rounds, sample)
    rows, missed, failures = [], [], []
    for case in cases:
        both = [medians(samples[case.name()][server]) for server in ("kvraft", "etcd")]
        ratio, goal = both[0]["per_s"] / both[1]["per_s"], GOALS.get((case.kind, case.callers), 1)
        row = [str(case.members), case.kind.title(), str(case.callers)]
        row += [*(f"{each['per_s']:,.0f}" for each in both), f"{ratio:.2f}", f"{goal:.1f}"]
        row += [f"{each['p99_ms']:.2f}" for each in both]
        row += [f"{each[name]:.0f}" for name in ("cpu_us", "client_cpu_us") for each in both]
        rows.append(row)
        if ratio < goal:
            missed.append(f"{case.name()} ({ratio:.2f})")
        if ratio < 1:
            failures.append(f"{case.name()}: throughput is lower than etcd's")
    how = (
        f"Median of {options.rounds} runs of {options.seconds:g} s. "
        "CPU time is per operation, and the sum over all members."
    )
    verdict = f"Missed goals: {', '.join(missed)}." if missed else "All goals are met."
    return Report("\n\n".join((how, table(HEADER, rows), verdict)), samples, failures)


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
    if servers.commands["etcd"] == etcd35.COMMAND and (reason := etcd35.missing()):
        raise MissingProgram(reason)
    require(servers, "etcd")

    rates = throughput(options, servers) if options.rounds else Report("", {})
    facts = machine(servers)
    parts = [describe_machine(facts), rates.text]
    large = {}
    for server in servers.commands if options.keys and not options.only else ():
        with v3_cluster(servers, server, 1) as cluster:
            large[server] = uvloop.run(large_key_space(cluster.members[0], options.keys))
    if large:
        cells = [(name, *(_cell(each[name]) for each in large.values())) for name in large["etcd"]]
        parts.append(table((f"{options.keys:,} keys: time, longest wait", *large), cells, left=1))
    figures = {"machine": facts, "throughput": rates.figures, "large": large}
    return Report("\n\n".join(filter(None, parts)), figures, rates.failures)


def _cell(figure: float | tuple[float, float]) -> str:
    if isinstance(figure, tuple):
        return f"{figure[0]:.2f} s, {1000 * figure[1]:.0f} ms"
    return f"{figure:.0f}"

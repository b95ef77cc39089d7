"""Floods and slow readers of the v3 API, then its CPU time and memory at ten times the size.

Each case has a new member. During a flood, another process puts a key, reads it, and reads 64 KB in
a loop. Without a rejection, flow control holds the flood back, or the member serves it.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from itertools import chain, cycle, repeat
from typing import Any, Final

import uvloop

from benchmarks.grpc_client import Channel, frame, prefixed
from benchmarks.runner import Option, Report, Servers, percentile, progress, table
from benchmarks.v3 import EVERYTHING, KV, TXN_PUTS, VALUE, key_of, v3_cluster
from jepsen_like.cluster.members import Member, raise_file_limit
from kvraft.core.mvcc import messages as m
from kvraft.lib.protobuf import encode
from kvraft.server.http import http2_frames as h2

OPTIONS: Final = {
    "seconds": Option(3.0, "duration of each flood in seconds"),
    "only": Option("", "run only the cases whose name matches this regular expression"),
    "size": Option(5000, "the usual number of watchers, leases and streams; 0 skips growth"),
}

MAX_GROWTH_BYTES: Final = 1536 << 20  # the limits of input, output and pending writes, and slack
WATCH: Final = "/etcdserverpb.Watch/Watch"
LEASE: Final = "/etcdserverpb.Lease/Lease"
MEGABYTE: Final = bytes(1 << 20)
STREAMS: Final = 8000  # on one connection


class Flooder(Channel):
    """Counts messages, and notes the first rejection."""

    rejection: tuple[float, str] | None = None
    messages = 0

    def reject(self, how: str) -> None:
        self.rejection = self.rejection or (time.monotonic(), how)

    def connection_lost(self, exc: Exception | None) -> None:
        self.reject("closed")

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.messages += kind == h2.DATA
        if kind == h2.GOAWAY:
            self.reject(f"GOAWAY {payload[7]}")
        elif kind == h2.RST_STREAM and payload[3]:
            self.reject(f"RST_STREAM {payload[3]}")
        elif kind == h2.HEADERS and (status := re.search(rb"grpc-status.([1-9]\d?)", payload)):
            self.reject(f"status {int(status[1])}")
        elif kind == h2.DATA and b"too many watchers" in payload:
            self.reject("watcher canceled")
        elif kind == h2.SETTINGS:
            super()._on_frame(kind, flags, stream, payload)

    async def send_all(self, pieces: Iterable[bytes]) -> None:
        for number, piece in enumerate(pieces):
            if self.transport.is_closing():
                return
            self.transport.write(piece)
            if number % 64 == 0:
                await asyncio.sleep(0)
            while self.transport.get_write_buffer_size() > 1 << 16:  # noqa: ASYNC110
                await asyncio.sleep(0.01)


Flood = Callable[[Flooder], Iterable[bytes]]


def message(request: tuple[Any, ...]) -> bytes:
    return prefixed(encode(request))


def create(key: bytes, end: bytes = b"", start: int = 0) -> bytes:
    return message(m.WatchRequest(m.WatchCreateRequest(key, end, start)))


def calls(path: str, body: bytes, number: int = STREAMS) -> Flood:
    return lambda peer: (peer.request(path, body)[1] for _ in range(number))


def after(first: Flood, kind: int, stream: int, payload: bytes = b"") -> Flood:
    """Repeat a frame without end."""
    return lambda peer: chain(first(peer), repeat(frame(kind, 0, stream, payload) * 100))


def zero_window(flood: Flood) -> Flood:
    return lambda peer: chain([frame(h2.SETTINGS, 0, 0, b"\0\4\0\0\0\0")], flood(peer))


def unread(flood: Flood) -> Flood:
    def pieces(peer: Flooder) -> Iterator[bytes]:
        peer.transport.pause_reading()
        yield from flood(peer)

    return pieces


def resets(peer: Flooder) -> Iterator[bytes]:
    for stream, frames in map(peer.request, repeat(WATCH), repeat(create(b"k"))):
        yield frames + frame(h2.RST_STREAM, 0, stream, h2.CANCEL.to_bytes(4, "big"))


LARGE: Final = message(m.RangeRequest(b"large"))
ALL: Final = message(EVERYTHING)
HISTORY: Final = create(b"\0", b"\0", 1)
ONE_WATCH: Final = calls(WATCH, create(b"k"), 1)
UNFINISHED: Final = prefixed(MEGABYTE * 2)[:-1]
MULTIPLIED: Final = m.TxnRequest(success=[m.RequestOp(m.RangeRequest(b"\0", b"\0"))] * 128)
# By name: the number of connections, and what each sends; for the gateway, a path and a request.
FLOODS: Final[dict[str, tuple[int, Flood | tuple[str, dict[str, Any]]]]] = {
    "pings": (1, after(ONE_WATCH, h2.PING, 0, bytes(8))),
    "pings, unread": (200, unread(after(ONE_WATCH, h2.PING, 0, bytes(8)))),
    "settings": (1, after(calls(WATCH, b""), h2.SETTINGS, 0)),
    "empty frames": (200, after(ONE_WATCH, h2.DATA, 1)),
    "CONTINUATION": (200, after(lambda _: [frame(h2.HEADERS, 0, 1)], h2.CONTINUATION, 1)),
    "resets": (1, resets),
    "resets, many": (50, resets),
    "streams": (1, calls(WATCH, create(b"k"), 2 * STREAMS)),
    "streams, many": (10, calls(KV + "Range", b"")),
    "watchers": (1, calls(WATCH, create(b"k" * 2000) * 500, 100)),
    "renewals": (1, calls(LEASE + "KeepAlive", message(m.LeaseRef(1)) * 2000)),
    "huge messages": (1, calls(KV + "Put", b"\0\xff\xff\xff\xff")),
    "unfinished messages": (1, calls(KV + "Put", UNFINISHED)),
    "unfinished messages, many": (100, calls(KV + "Put", UNFINISHED, 5)),
    "waiting large requests": (
        1,
        calls("/v3electionpb.Election/Observe", message(m.RangeRequest(MEGABYTE))),
    ),
    "ranges, zero window": (1, zero_window(calls(KV + "Range", ALL))),
    "large values, zero window": (1, zero_window(calls(KV + "Range", LARGE))),
    "large values, unread": (200, unread(calls(KV + "Range", LARGE, 20))),
    "128 ranges in a Txn": (8, zero_window(calls(KV + "Txn", message(MULTIPLIED), 1))),
    "watches, zero window": (1, zero_window(calls(WATCH, HISTORY))),
    "gateway ranges, unread": (400, ("kv/range", {"key": "AA==", "range_end": "AA=="})),
    "gateway watches, unread": (
        1000,
        ("watch", {"create_request": {"key": "bGFyZ2U=", "start_revision": 1}}),
    ),
}


async def flood_gateway(url: str, path: str, request: object, peer: Flooder) -> None:
    """Reads only the status line."""
    reader, writer = await asyncio.open_connection(*url[7:].split(":"), limit=1000)
    body = json.dumps(request)
    head = f"POST /v3/{path} HTTP/1.1\r\nHost: {url[7:]}\r\nContent-Length: {len(body)}\r\n\r\n"
    writer.write((head + body).encode())
    try:
        if (status := (await reader.readline())[9:12].decode()) != "200":
            peer.reject(f"HTTP {status}" if status else "closed")
        await asyncio.Event().wait()
    finally:
        writer.transport.abort()


def behave(url: str, seconds: float) -> tuple[list[float], int]:
    """Return the latencies and the number of errors of a well-behaved client."""

    async def loop() -> tuple[list[float], int]:
        channel, end_s = await Channel.open(url), time.monotonic() + seconds
        latencies, errors = [], 0
        requests = m.PutRequest(b"own", VALUE), m.RangeRequest(b"own"), m.RangeRequest(b"medium")
        for method, request in cycle(zip(("Put", "Range", "Range"), requests, strict=True)):
            began_s = time.monotonic()
            try:
                await asyncio.wait_for(channel.call(KV + method, encode(request)), 5)
            except (ConnectionError, TimeoutError):
                errors += 1
            latencies.append(time.monotonic() - began_s)
            if time.monotonic() > end_s:
                break
            await asyncio.sleep(0.005)
        channel.transport.abort()
        return latencies, errors

    return uvloop.run(loop())


async def put_all(channel: Channel, puts: list[m.PutRequest], per_txn: int = TXN_PUTS) -> None:
    ops = [m.RequestOp(request_put=put) for put in puts]
    batches = (ops[at : at + per_txn] for at in range(0, len(ops), per_txn))
    await call_all(channel, KV + "Txn", [m.TxnRequest(success=batch) for batch in batches])


async def call_all(channel: Channel, path: str, requests: list[Any]) -> None:
    for at in range(0, len(requests), 100):
        await asyncio.gather(*(channel.call(path, encode(one)) for one in requests[at : at + 100]))


async def flood(member: Member, name: str, seconds: float, pool: ProcessPoolExecutor) -> list[Any]:
    url, (connections, sent) = member.client_url, FLOODS[name]
    channel = await Channel.open(url)
    await put_all(channel, [m.PutRequest(key_of(number), VALUE) for number in range(5000)])
    large = [m.PutRequest(key, MEGABYTE) for key in (b"large", b"m1", b"m2", b"m3", b"m4")]
    await put_all(channel, [*large, m.PutRequest(b"medium", bytes(64 << 10))], 1)
    peers = [await Flooder.open(url) for _ in range(connections if callable(sent) else 1)]
    base_bytes, began_s = member.resident_bytes(), time.monotonic()
    # It outlasts the flood, since closing the connections is work, too.
    client = asyncio.wrap_future(pool.submit(behave, url, seconds + 0.5))
    if callable(sent):
        jobs = [peer.send_all(sent(peer)) for peer in peers]
    else:
        jobs = [flood_gateway(url, *sent, peers[0]) for _ in range(connections)]
    tasks = [asyncio.create_task(job) for job in jobs]
    while time.monotonic() < began_s + seconds:
        await asyncio.sleep(0.02)
        if member.resident_bytes() > base_bytes + MAX_GROWTH_BYTES:
            break
    at_s, how = min((one.rejection for one in peers if one.rejection), default=(began_s, "none"))
    for each in (channel, *peers):
        each.transport.abort()
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    latencies, errors = await client
    waits_ms = [round(1000 * percentile(latencies, share)) for share in (0.5, 1)]
    growth_mb = (member.peak_resident_bytes() - base_bytes) >> 20
    return [name, how, connections, round(1000 * (at_s - began_s)), growth_mb, *waits_ms, errors]


async def watch(url: str, streams: list[list[bytes]], write: Awaitable[None]) -> None:
    """Create watchers, wait for one event of each, and close their connections."""
    peers, total = [], sum(map(len, streams))
    for at in range(0, len(streams), STREAMS):
        peers.append(peer := await Flooder.open(url))
        bodies = map(b"".join, streams[at : at + STREAMS])
        await peer.send_all(peer.request(WATCH, body)[1] for body in bodies)
    for expected in (total, 2 * total):
        while sum(peer.messages for peer in peers) < expected:
            if rejections := [peer.rejection for peer in peers if peer.rejection]:
                raise ConnectionError(rejections)
            await asyncio.sleep(0.01)
        if expected == total:
            await write
    for peer in peers:
        peer.transport.abort()


async def grow(member: Member, name: str, size: int) -> tuple[float, int]:
    """Return the member's CPU time and peak memory growth for creating, using and removing."""
    url, keys = member.client_url, [b"/key/%06d" % number for number in range(size)]
    channel = await Channel.open(url)
    await call_all(channel, LEASE + "Grant", [m.LeaseGrantRequest(600, -1)])
    base_bytes, cpu_s = member.resident_bytes(), member.cpu_seconds()
    puts = [m.PutRequest(key, VALUE, -1 if name == "keys of one lease" else 0) for key in keys]
    if name == "watchers of one key":
        await watch(url, [[create(keys[0])] * size], put_all(channel, puts[:1]))
    elif name == "watchers of distinct ranges":
        await watch(url, [[create(key, key + b"z") for key in keys]], put_all(channel, puts))
    elif name == "streams":
        await watch(url, [[create(keys[0])]] * size, put_all(channel, puts[:1]))
    elif name == "leases":
        ids = range(1, size + 1)
        await call_all(channel, LEASE + "Grant", [m.LeaseGrantRequest(600, n) for n in ids])
        await call_all(channel, LEASE + "Revoke", [m.LeaseRef(n) for n in ids])
    elif name == "history of one key":
        await call_all(channel, KV + "Put", puts[:1] * size)
        await call_all(channel, KV + "Compact", [m.CompactionRequest(size, True)])
    else:
        await put_all(channel, puts)
        await call_all(channel, KV + "Range", [EVERYTHING])
        await call_all(channel, LEASE + "Revoke", [m.LeaseRef(-1)])
        await call_all(channel, KV + "DeleteRange", [m.DeleteRangeRequest(*EVERYTHING[:2])])
    used_s = -1.0
    while member.cpu_seconds() > used_s + 0.02:  # until it has cleaned up
        used_s = member.cpu_seconds()
        await asyncio.sleep(0.2)
    channel.transport.abort()
    return used_s - cpu_s, (member.peak_resident_bytes() - base_bytes) >> 20


GROWING: Final = (
    *("keys", "keys of one lease", "history of one key", "leases"),
    *("watchers of one key", "watchers of distinct ranges", "streams"),
)


def run(options: argparse.Namespace, servers: Servers) -> Report:
    def measure(case: Callable[..., Any], name: str, *arguments: object) -> Any:
        progress(name)
        with v3_cluster(servers, "kvraft", 1) as cluster:
            return uvloop.run(case(cluster.members[0], name, *arguments))

    raise_file_limit()
    chosen, growth = re.compile(options.only).search, []
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        pool.submit(key_of, 0).result()
        floods = [measure(flood, name, options.seconds, pool) for name in filter(chosen, FLOODS)]
    for name in filter(chosen, GROWING if options.size else ()):
        (small_s, small), (large_s, large) = (
            measure(grow, name, n * options.size) for n in (1, 10)
        )
        ratio = large_s / max(small_s, 0.01)
        growth.append([name, f"{small_s:.2f}", f"{large_s:.2f}", f"{ratio:.0f}", small, large])
    headers = (
        "flood|rejection|connections|after ms|peak MiB|others: median ms|longest ms|errors",
        f"{options.size:,} and 10 times as many|CPU s|CPU s, 10x|ratio|MiB|MiB, 10x",
    )
    tables = [
        table(header.split("|"), [list(map(str, row)) for row in rows], left)
        for header, rows, left in zip(headers, (floods, growth), (2, 1), strict=True)
        if rows
    ]
    failures = [f"{row[0]}: no memory limit" for row in floods if row[4] << 20 > MAX_GROWTH_BYTES]
    return Report("\n\n".join(tables), {"floods": floods, "growth": growth}, failures)

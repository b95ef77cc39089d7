"""A member or observer with 256 MiB outlasts each flood within its limits, and serves readers."""

import asyncio
import json
import shutil
from base64 import b64encode
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from socket import create_connection
from threading import Event

import pytest

from benchmarks.grpc_client import Channel
from jepsen_like.cluster.members import Observer, call, free_ports, raise_file_limit, wait_until
from kvraft.core.mvcc import messages as mvcc
from kvraft.lib.protobuf import encode
from kvraft.server.http import http2_frames as h2
from kvraft.server.v3.messages import CampaignRequest, LeaderRequest
from tests.server.grpc_client import KEEP_ALIVE, PUT, RANGE, TXN, WATCH, framed
from tests.server.http import frames
from tests.system.integration.support import Connection, log_of, start

pytestmark = pytest.mark.skipif(not shutil.which("prlimit"), reason="no prlimit here")

LIMIT_BYTES = 256 << 20
LIMITED = ("prlimit", f"--data={LIMIT_BYTES}")
LOCK, OBSERVE = "/v3lockpb.Lock/Lock", "/v3electionpb.Election/Observe"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
ZERO_WINDOW = h2.PREFACE + bytes(frames.initial_window(0))
SMALL_KEYS = mvcc.RangeRequest(b"small/", b"small0")
MANY_RANGES = mvcc.TxnRequest(success=[mvcc.RequestOp(SMALL_KEYS._replace(limit=50))] * 128)
V2_WATCH = "/v2/keys/a?wait=true"
GET = b"GET /v2/keys/a?wait=true HTTP/1.1\r\nHost: localhost\r\n"
MANY_FIELDS = b"X1: yy\r\n" * 900


def watch(*arguments):
    return framed(mvcc.WatchRequest(mvcc.WatchCreateRequest(*arguments)))


def calls(count, path, body, flags=0, **fields):
    """Return a connection's input: this many streams, whose responses get no window."""
    parts = [ZERO_WINDOW]
    for stream in range(1, 2 * count, 2):
        data = body(stream) if callable(body) else body
        parts.append(bytes(frames.headers(stream, path, **fields)))
        parts += map(bytes, frames.data(stream, data, flags))
    return b"".join(parts)


def post(path, body, headers=b""):
    head = b"POST /v3/%b HTTP/1.1\r\nHost: localhost\r\n%b" % (path, headers)
    return b"%bContent-Length: %d\r\n\r\n%b" % (head, len(body), body)


def text(key):
    return b64encode(key).decode()


unary = partial(calls, flags=h2.END_STREAM)
HISTORY = {"key": text(b"small/"), "range_end": text(b"small0"), "start_revision": 1}
PLAIN = {":method": "GET", ":authority": "localhost", "content_type": "text/plain"}
# By name: the number of connections, and a function that returns what each of them sends.
FLOODS = {
    "old watches": (3, lambda: calls(8000, WATCH, watch(b"small/", b"small0", 1))),
    "old watches, many clients": (150, lambda: calls(60, WATCH, watch(b"\0", b"\0", 1))),
    "watchers": (1, lambda: calls(600, WATCH, lambda n: watch(b"%600d" % n) * 200)),
    "renewals": (1, lambda: calls(6000, KEEP_ALIVE, framed(mvcc.LeaseRef(1)) * 280)),
    "locks": (2, lambda: unary(8000, LOCK, lambda n: framed(CampaignRequest(b"%d" % (n % 200))))),
    "elections": (2, lambda: calls(8000, OBSERVE, framed(LeaderRequest(b"none")))),
    "snapshots": (2, lambda: unary(8000, SNAPSHOT, framed(b""))),
    "ranges": (2, lambda: unary(8000, RANGE, framed(SMALL_KEYS))),
    "medium values": (150, lambda: unary(60, RANGE, framed(mvcc.RangeRequest(b"medium")))),
    "large values": (150, lambda: unary(60, RANGE, framed(mvcc.RangeRequest(b"large/0")))),
    "transactions": (1, lambda: unary(6000, TXN, framed(MANY_RANGES))),
    "unfinished messages": (2000, lambda: calls(1, PUT, framed(bytes(400_000))[:-1])),
    "long tokens": (4, lambda: calls(6000, WATCH, b"", token="t" * 16_000)),
    "v2 watches over HTTP/2": (3, lambda: unary(8000, V2_WATCH, b"", **PLAIN)),
    "gateway watches": (
        8000,
        lambda: post(b"watch", json.dumps({"create_request": HISTORY}).encode()),
    ),
    "gateway requests": (2000, lambda: post(b"lease/keepalive", b'{"ID":1}' * 1500)),
    "long headers": (1000, lambda: post(b"watch", b"{}", b"X: %b\r\n" % (b"x" * 500_000))),
    "unfinished headers": (6500, lambda: GET + MANY_FIELDS),
    "unfinished request lines": (5000, lambda: b"GET /" + b"a" * 60_000),
    "queued headers": (5000, lambda: GET + b"\r\n" + GET + MANY_FIELDS + b"\r\n"),
}


def put_all(server, items):
    puts = [{"request_put": {"key": text(key), "value": text(bytes(size))}} for key, size in items]
    return call(server.client_url, "POST", "/v3/kv/txn", document={"success": puts}).status == 200


@pytest.fixture
def member(one):
    """Has half filled its quota."""
    raise_file_limit()
    one.prefix = LIMITED
    start(one, "--enable-v3")
    wait_until("v3 is enabled", lambda: put_all(one, [(b"medium", 15_000)]))
    for batch in range(40):
        assert put_all(one, [(b"small/%d/%d" % (batch, number), 10) for number in range(128)])
    for number in range(40):
        assert put_all(one, [(b"large/%d" % number, 10**6)])
    return one


@pytest.fixture
def observer(member, tmp_path):
    observer = Observer(member.command, "observer", tmp_path, tuple(free_ports(2)))
    observer.initial_cluster, observer.prefix = member.initial_cluster, LIMITED
    try:
        yield start(observer, "--enable-v3")
    finally:
        observer.kill()


def is_runnable(server):
    return Path(f"/proc/{server.pid}/stat").read_text().rpartition(") ")[2].startswith("R")


async def flood(server, connections, sent):
    """Send the input on each connection, read nothing, and wait until the server has no work."""
    loop, transports = asyncio.get_running_loop(), []
    try:
        for _ in range(connections):
            transport, _ = await loop.create_connection(
                asyncio.Protocol, server.host, server.ports[0]
            )
            transports.append(transport)
            transport.pause_reading()
        for transport in transports:
            transport.write(sent)
        used_s = [-1.0] * 3
        # An idle server is asleep, whereas one that waits for a busy machine's CPU is not.
        while server.running and (server.cpu_seconds() > used_s[-3] + 0.25 or is_runnable(server)):
            used_s.append(server.cpu_seconds())
            await asyncio.sleep(0.4)
    finally:
        for transport in transports:
            transport.abort()


def check_flood(server, name):
    connections, make = FLOODS[name]
    asyncio.run(flood(server, connections, make()))
    assert server.running, log_of(server)[-2000:]
    wait_until("it takes writes again", lambda: put_all(server, [(b"after", 1)]), 60)
    assert server.peak_resident_bytes() < LIMIT_BYTES


@pytest.mark.slow
@pytest.mark.parametrize("name", FLOODS)
def test_member_outlasts_a_flood(member, name):
    check_flood(member, name)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["old watches, many clients", "gateway watches"])
def test_member_with_a_nearly_full_quota_outlasts_a_flood(member, name):
    for number in range(40, 80):
        assert put_all(member, [(b"large/%d" % number, 10**6)])
    check_flood(member, name)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["old watches", "renewals", "locks", "v2 watches over HTTP/2"])
def test_observer_outlasts_a_flood(observer, name):
    check_flood(observer, name)


def overwrite(server, statuses):
    """Set one v2 key to 1 MB several times, and read each response."""
    body, form = "value=" + "v" * 10**6, "application/x-www-form-urlencoded"
    with closing(Connection(server.client_url)) as connection:
        for _ in range(8):
            try:
                statuses.append(connection.exchange("PUT", "/v2/keys/k", body, form)[0])
            except OSError, HTTPException:
                connection.close()


def follow(server, is_done):
    """Read the changes of that key, and start again if the server ends the stream."""
    request = b"GET /v2/keys/k?wait=true&stream=true HTTP/1.0\r\n\r\n"
    while server.running and not is_done.is_set():
        with suppress(OSError), create_connection((server.host, server.ports[0]), 5) as connection:
            connection.sendall(request)
            while connection.recv(1 << 20):
                pass


def check_overwrites(members, *observers):
    statuses, is_done = [], Event()
    with ThreadPoolExecutor(64 + len(members)) as pool:
        for server in members:
            pool.submit(follow, server, is_done)
        try:
            list(pool.map(partial(overwrite, statuses=statuses), (members * 64)[:64]))
        finally:
            is_done.set()
    for server in (*members, *observers):
        assert server.running, log_of(server)[-2000:]
        assert server.peak_resident_bytes() < LIMIT_BYTES
    assert 200 in statuses


@pytest.mark.slow
def test_member_and_observer_outlast_overwrites_of_a_large_v2_value(member, observer):
    check_overwrites([member], observer)


@pytest.mark.slow
def test_leader_and_followers_outlast_overwrites_of_a_large_v2_value(new_cluster):
    cluster = new_cluster(3, "--enable-v3")
    for member in cluster.members:
        member.prefix = LIMITED
    leader = cluster.start().leader()
    for number in range(40):
        wait_until("v3 takes a write", partial(put_all, leader, [(b"%d" % number, 10**6)]))
    check_overwrites(cluster.members)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_thousands_of_watchers_that_read_get_old_and_new_events(member):
    channel, received = await Channel.open(member.client_url), Counter()
    request = encode(mvcc.WatchRequest(mvcc.WatchCreateRequest(b"small/1/", b"small/10", 1)))

    def count_bytes(number, data):
        received[number] += len(data)

    async def until_each_has(size):
        while len(received) < len(streams) or min(received.values()) < size:
            assert not any(stream.done() for stream in streams)
            await asyncio.sleep(0.1)

    streams = [channel.call(WATCH, request, partial(count_bytes, n)) for n in range(5000)]
    try:
        await until_each_has(128 * 30)
        await channel.call(PUT, encode(mvcc.PutRequest(b"small/1/new", bytes(10_000))))
        await until_each_has(128 * 30 + 10_000)
    finally:
        channel.close()
    assert member.peak_resident_bytes() < LIMIT_BYTES

"""Thousands of hostile clients: members keep their leader, limit their memory and stay available.

The clients run in the test's process, on the same CPUs as the members, so latencies are only
printed. Elections, memory and survival are checked.
"""

import contextlib
import selectors
import shutil
import socket
import ssl
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from jepsen_like.cluster.members import KVRAFT, LOCALHOST, Cluster, Member, wait_until
from kvraft.server.http.listener import HANDSHAKE_LOG_S
from tests.server.transport.authority import Authority
from tests.system.integration.conftest import StartCluster
from tests.system.integration.support import (
    log_of,
    tls_flags,
    wait_for_log,
)

pytestmark = pytest.mark.timeout(120)

MIB = 1 << 20


def term(member: Member) -> int:
    return int(member.call("GET", "/v2/keys/").headers["x-raft-term"])


class Attackers:
    """Connections that have sent something and read nothing."""

    def __init__(self, member: Member) -> None:
        self._address = LOCALHOST, member.ports[0]
        self.sockets: list[socket.socket] = []

    def connect(self, count: int, payload: bytes) -> None:
        """Open connections and send as much of the payload as each accepts."""
        with selectors.DefaultSelector() as selector:
            for _ in range(count):
                sock = socket.socket()
                sock.setblocking(False)
                sock.connect_ex(self._address)
                selector.register(sock, selectors.EVENT_WRITE, memoryview(payload))
                self.sockets.append(sock)
            deadline = time.monotonic() + 5
            while selector.get_map() and time.monotonic() < deadline:
                for key, _ in selector.select(0.05):
                    sock = key.fileobj
                    try:
                        sent = sock.send(key.data)
                    except BlockingIOError:
                        continue
                    except OSError:
                        selector.unregister(sock)
                        continue
                    if sent == len(key.data):
                        selector.unregister(sock)
                    else:
                        selector.modify(sock, selectors.EVENT_WRITE, key.data[sent:])

    def drip(self) -> None:
        """One more byte on each connection."""
        for sock in self.sockets:
            with contextlib.suppress(OSError):
                sock.send(b"x")

    def close(self) -> None:
        for sock in self.sockets:
            sock.close()
        self.sockets.clear()


class Client:
    """A well-behaved client that sends requests continuously and records their latency."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._thread = threading.Thread(target=self._run)
        self._stop = threading.Event()
        self.took_s: list[float] = []
        self.errors: list[str] = []

    def __enter__(self) -> Client:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        number = 0
        while not self._stop.wait(0.01):
            number += 1
            began = time.perf_counter()
            try:
                if number % 2:
                    form = {"value": str(number)}
                    response = self._member.call("PUT", "/v2/keys/honest", form, 20)
                else:
                    response = self._member.call("GET", "/v2/keys/honest", timeout_s=20)
            except OSError as error:
                self.errors.append(repr(error))
                continue
            if response.status >= 500:
                self.errors.append(str(response))
                continue
            self.took_s.append(time.perf_counter() - began)

    def mostly_served(self) -> bool:
        return len(self.errors) < len(self.took_s)

    def summary(self) -> str:
        ordered = sorted(self.took_s)
        p50, p99 = (ordered[int(len(ordered) * share)] * 1000 for share in (0.5, 0.99))
        return f"{len(ordered)} requests, p50 {p50:.1f} ms, p99 {p99:.1f} ms"


type Record = Callable[[str, object], None]


def test_request_floods_cause_no_errors_and_no_election(
    start_cluster: StartCluster, record_property: Record
) -> None:
    cluster = start_cluster(3)
    leader = cluster.leader()
    before_term, before_bytes = term(leader), leader.resident_bytes()
    large = "v" * MIB
    assert leader.call("PUT", "/v2/keys/large", {"value": large}).status == 201
    attackers = Attackers(leader)
    pipelined = b"GET /v2/keys/large HTTP/1.1\r\nHost: x\r\n\r\n" * 5000
    watch = b"GET /v2/keys/watched?wait=true&stream=true HTTP/1.1\r\nHost: x\r\n\r\n"
    form = b"Content-Type: application/x-www-form-urlencoded\r\n"
    body = b"PUT /v2/keys/b HTTP/1.1\r\nHost: x\r\n%bContent-Length: 9000000\r\n\r\n" % form
    steps: list[tuple[str, int, bytes]] = [
        ("slow headers", 2000, b"GET / HTTP/1.1\r\nX: "),
        ("slow bodies", 200, body + b"value=" + b"x" * 50_000),
        ("huge headers", 50, b"GET / HTTP/1.1\r\nX: " + b"x" * 900_000),
        ("pipelines that are not read", 50, pipelined),
        ("unread large responses", 200, b"GET /v2/keys/large HTTP/1.1\r\nHost: x\r\n\r\n"),
        ("watches", 1000, watch),
    ]
    for name, count, payload in steps:
        with Client(leader) as client:
            attackers.connect(count, payload)
            for _ in range(3):
                attackers.drip()
                leader.call("PUT", "/v2/keys/watched", {"value": "1"}, 20)
                time.sleep(0.3)
        record_property(f"during {count} {name}", client.summary())
        assert client.errors == []
    during_bytes = leader.resident_bytes()
    attackers.close()
    after_bytes = leader.resident_bytes()
    record_property(
        "resident memory",
        f"{before_bytes / MIB:.0f} MiB, {during_bytes / MIB:.0f} MiB under attack, "
        f"{after_bytes / MIB:.0f} MiB after it",
    )
    assert during_bytes - before_bytes < 1000 * MIB
    assert cluster.leader() is leader
    assert term(leader) == before_term, "no election"


def test_member_stays_available_at_its_file_descriptor_limit(
    start_cluster: StartCluster, record_property: Record
) -> None:
    if shutil.which("prlimit") is None:
        pytest.skip("needs prlimit")
    command = ("prlimit", "--nofile=400:400", *KVRAFT)
    (member,) = start_cluster(1, "--snapshot-count=20", command=command).members
    began = member.cpu_seconds()
    attackers = Attackers(member)
    for _ in range(3):
        attackers.connect(1500, b"GET / HT")
        time.sleep(0.5)
    used = member.cpu_seconds() - began
    assert member.running
    with Client(member) as client:
        wait_until("idle connections are evicted", lambda: len(client.took_s) > 60)
    record_property(
        "with all descriptors taken", f"{client.summary()}, {len(client.errors)} rejected"
    )
    wait_for_log(member, "saved snapshot")  # files can be opened all the time
    attackers.close()
    wait_until("the member is ready", member.ready)
    log = log_of(member)
    assert "shortening the timeouts of slow and idle clients" in log
    assert " C | " not in log
    assert used < 10


def hello(context: ssl.SSLContext) -> bytes:
    outgoing = ssl.MemoryBIO()
    client = context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="127.0.0.1")
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def test_tls_handshake_floods_cause_no_election_and_few_log_lines(
    tmp_path: Path, record_property: Record
) -> None:
    ca = Authority(tmp_path)
    files = ca.issue("server", "127.0.0.1", auth=False)
    with Cluster(KVRAFT, 3, tmp_path) as cluster:
        for member in cluster.members:
            member.client_url = member.client_url.replace("http:", "https:")
            member.extra_flags = tls_flags(files)
            member.context = ca.context()
        cluster.start()
        leader = cluster.leader()
        before_term, before_bytes = term(leader), leader.resident_bytes()
        attackers = Attackers(leader)
        assert leader.context is not None
        for name, count, payload in (
            ("idle connections", 2000, b""),
            ("partial ClientHellos", 1000, b"\x16\x03\x01\x02\x00\x01"),
            ("stalled handshakes", 1000, hello(leader.context)),
            ("requests without TLS", 1000, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"),
        ):
            with Client(leader) as client:
                attackers.connect(count, payload)
                time.sleep(1)
                # A handshake may wait for a second under this load, so few have finished by now.
                wait_until("most well-behaved requests succeed", client.mostly_served)
            record_property(f"during {count} {name}", client.summary())
        with Client(leader) as client:
            wait_until("the member has recovered", lambda: len(client.took_s) > 20)
        grown = leader.resident_bytes() - before_bytes
        record_property("memory gained", f"{grown / MIB:.0f} MiB")
        attackers.close()
        assert grown < 500 * MIB
        assert term(leader) == before_term, "no election"
        rejections = log_of(leader).count("rejected")
        assert 0 < rejections < 60, "a flood does not fill the disk with log lines"
    assert HANDSHAKE_LOG_S >= 1

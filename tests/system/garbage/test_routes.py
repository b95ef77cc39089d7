"""No route leaves cyclic garbage, whether its request succeeds, fails or is abandoned.

A server freezes old objects (`server/lifecycle.py`), so a reference cycle can leak permanently.
The routes come from the servers' own tables. Each gets empty and malformed requests, and must
succeed at least once: if a new route does not, add a valid request to `workloads.py`.
"""

import contextlib
import re
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft.core.mvcc import messages as mvcc
from tests.support.loops import LOOPS
from tests.support.touched import ROOT
from tests.system.garbage import workloads
from tests.system.garbage.client import GRPC, HTTP1, HTTP2, Client, Request
from tests.system.garbage.servers import PATIENT, STEADY, Cluster, route_of, wait_until
from tests.system.garbage.workloads import JSON, LARGE, V3_ROUTES, Session

pytestmark = pytest.mark.skipif(
    "uvloop" not in LOOPS, reason="asyncio's own transports refer to themselves"
)

# TLS handshakes take most of the time. A proxy with TLS exercises both ends of a connection.
each_role = pytest.mark.parametrize(
    ("cluster", "role", "has_auth"),
    [
        pytest.param("tcp", "leader", False, id="leader"),
        pytest.param("tcp", "follower", True, id="follower-auth"),
        pytest.param("tcp", "observer", True, id="observer-auth"),
        pytest.param("tcp", "proxy", False, id="proxy"),
        pytest.param("tls", "proxy", True, id="proxy-tls-auth"),
    ],
    indirect=["cluster"],
)

HASTY = "--election-timeout=500", "--heartbeat-interval=50"  # shortens the request timeout
ALWAYS_FAIL = {"Downgrade", "MemberPromote"}  # not served; the learner never starts
MONITORING_ONLY = {"/readyz/"}
NEED_AUTH = {"AuthEnable", "Authenticate"}
REJECTED_BY = {"follower": {"/v2/stats/leader", "MoveLeader"}, "observer": {"Snapshot"}}


@pytest.fixture(params=["tcp", "tls"])
def cluster(request, tmp_path):
    with contextlib.closing(Cluster(tmp_path, request.param == "tls")) as cluster:
        yield cluster


def start(cluster, role):
    members = cluster.start_members(2 if role == "follower" else 1, STEADY)
    mode = {"proxy": "on", "observer": "observe"}.get(role)
    return cluster.start_proxy(mode, PATIENT) if mode else members[-1]


def http_versions(cluster, role):
    """Without TLS, a proxy accepts HTTP/2 only for gRPC. With TLS, it forwards it as HTTP/1.1."""
    return (HTTP2 if cluster.tls else HTTP1,) if role == "proxy" else (HTTP1, HTTP2)


def repeat_badly(cluster, session):
    """Abandon each valid request, and send it without its credentials; with TLS, the long ones."""
    for request, has_succeeded in session.sent.items():
        if has_succeeded and (not cluster.tls or request in session.long):
            session.client.abandon(request)
            if session.credentials:
                headers = tuple(set(request.headers) - set(session.credentials))
                session.client.fetch(request._replace(headers=headers))


@each_role
def test_http_routes(cluster, role, has_auth):
    session = Session(start(cluster, role).client)
    routes = cluster.routes()
    workloads.fill_v2(session.client)
    if has_auth:
        workloads.enable_v2_auth(session)
    for session.protocol in http_versions(cluster, role):
        workloads.use_v2_keys(session)
        workloads.use_v2_administration(session)
        for path in routes:
            session.http("GET", path)
    for path in (*routes, "/missing", "//unclean", "/%zz"):
        for method in ("PUT",) if cluster.tls else ("HEAD", "PUT", "POST", "DELETE"):
            session.client.fetch(Request(method, path, LARGE if method[0] == "P" else b"", JSON))
    repeat_badly(cluster, session)
    session.http("DELETE", "/v2/auth/enable")
    cluster.assert_no_garbage()
    covered = {route_of(request, routes) for request in session.sent if session.sent[request]}
    assert set(routes) - covered <= MONITORING_ONLY.union(REJECTED_BY.get(role, ()))


@each_role
def test_v3_methods(cluster, role, has_auth):
    session = Session(start(cluster, role).client)
    workloads.fill_v3(session)
    if has_auth:
        workloads.enable_v3_auth(session)
    for session.protocol in (GRPC, *http_versions(cluster, role)):
        workloads.use_v3_keys(session)
        workloads.use_v3_leases(session)
        workloads.use_v3_administration(session)
        for name, route in V3_ROUTES.items():
            session.call(name, b"\xff" + LARGE)
            request = session.v3_request(name, route.request(), session.protocol)
            if request.is_endless or route.may_block:
                session.client.abandon(request, gets_response=False)
            elif name != "AuthDisable":
                session.send(request)
    repeat_badly(cluster, session)
    session.call("AuthDisable")
    cluster.assert_no_garbage()
    covered = {request.target for request in session.sent if session.sent[request]}
    missing = {
        name
        for name in V3_ROUTES
        if covered.isdisjoint(session.v3_request(name, b"", each).target for each in (GRPC, HTTP1))
    }
    assert missing <= ALWAYS_FAIL.union(REJECTED_BY.get(role, ()), () if has_auth else NEED_AUTH)


def peer_paths():
    """The peer port has no table, so this finds its paths in the source."""
    source = "".join(path.read_text("utf-8") for path in ROOT.glob("kvraft/server/**/*.py"))
    return sorted(set(re.findall(r'(?:path [=!]=|_PATH(?:: Final)? =) "(/[\w/]+)"', source)))


@pytest.mark.parametrize("cluster", ["tcp"], indirect=True)
def test_peer_and_monitoring_ports(cluster):
    start(cluster, "observer")
    paths = peer_paths()
    assert {"/members", "/raft/report", "/raft/stream"} < set(paths)
    upgrade = ("connection", "upgrade"), ("upgrade", "other")
    for server in cluster.running:
        for client, targets in ((server.peer, paths), (server.monitoring, cluster.routes())):
            for path in targets:
                if client.fetch(Request("GET", path)).is_success:
                    client.abandon(Request("GET", path))
                client.fetch(Request("POST", path))
                client.fetch(Request("GET", path, headers=upgrade))
    cluster.assert_no_garbage()


def test_rejected_connections(cluster):
    start(cluster, "proxy")
    member, proxy = cluster.running
    too_large = Request("PUT", "/v2/keys/a", b"x" * (11 << 20)).encode()
    bad_frame = Request("GET", "/version", protocol=HTTP2).encode() + b"\xff" * 20
    for port in (member.client, member.peer, member.monitoring, proxy.client):
        distrustful = Client(port.port, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        for client in (port, Client(port.port, None), distrustful):
            for data in (b"", b"\x00\r\n\r\n", b"GET /" + 10 * LARGE, too_large, bad_frame):
                with contextlib.suppress(OSError), client.connect() as sock:
                    sock.sendall(data)
                    if data:
                        sock.recv(1)
    Session(member.client).http("POST", "/v2/members", {"peerURLs": [member.monitoring.url]})
    wait_until(lambda: "not a peer port" in member.log.read_text())
    cluster.assert_no_garbage()


def test_members_that_fail_and_return(cluster):
    """Covers refused connections, a snapshot transfer, and requests without a quorum."""
    flags = "--snapshot-count=5", *HASTY
    first, second, third = cluster.start_members(3, *flags)
    proxies = [cluster.start_proxy(mode) for mode in ("on", "observe")]
    first.kill()
    for member in (second, third):
        write_until_compacted(member)
    with second.paused(), third.paused():  # or the transfer would count as a part of the start
        first.start(*flags)
        first.wait_for_start("/livez")
    wait_until(first.is_healthy)
    wait_until(lambda: "installed the leader's snapshot" in first.log.read_text())
    for victims, survivors in (([second, third], [first, *proxies]), ([first], proxies)):
        cluster.assert_no_garbage()
        for victim in victims:
            victim.kill()
        send_in_vain(survivors)
    cluster.assert_no_garbage()


def test_members_that_hang(cluster):
    """Covers the timeouts of handshakes and responses."""
    members = cluster.start_members(2, *HASTY)
    proxies = [cluster.start_proxy(mode) for mode in ("on", "observe")]
    with members[0].paused():
        send_in_vain([members[1], *proxies])
    wait_until(lambda: all(server.is_healthy() for server in cluster.running))
    cluster.assert_no_garbage()


def write_until_compacted(member):
    def write_and_count():
        member.client.fetch(Request("PUT", "/v2/keys/a?ttl=600", b"value=" + LARGE))
        return member.log.read_text().count("saved snapshot")

    goal = write_and_count() + 2  # the next one may have begun earlier
    wait_until(lambda: write_and_count() >= goal)


def send_in_vain(servers):
    session = Session(servers[0].client)
    requests = [Request("PUT", "/v2/keys/a", b"value=" + LARGE)]
    requests += [
        Request("GET", path) for path in ("/health", "/ui/cluster", "/v2/keys?quorum=true")
    ]
    for protocol in (GRPC, HTTP1):
        requests += [session.v3_request("Put", mvcc.PutRequest(b"a", LARGE), protocol)]
        requests += [session.v3_request("Range", mvcc.RangeRequest(b"a"), protocol)]
    jobs = [(server.client, request) for server in servers for request in requests]
    with ThreadPoolExecutor(len(jobs)) as pool:  # each waits for the server's timeout
        list(pool.map(lambda job: fail(*job), jobs))


def fail(client, request):
    with contextlib.suppress(ConnectionError, ssl.SSLError):  # a proxy may close the connection
        client.abandon(request, gets_response=False)
        client.fetch(request)

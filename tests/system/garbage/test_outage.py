"""While clients retry without a quorum, the number of live objects in each server levels off."""

import contextlib
import ssl
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft.core.mvcc import messages as mvcc
from kvraft.lib.http.client_connection import IDLE_CONNECTION_S
from kvraft.server.v3 import messages
from tests.support.loops import TIMEOUT_S
from tests.system.garbage.client import GRPC, HTTP1, Client, Request
from tests.system.garbage.servers import PATIENT, Cluster, wait_until
from tests.system.garbage.workloads import FORM, JSON, Session, enable_v3_auth

ROUNDS = 6
CLIENTS = 4  # for each request and server
# Caches fill, and health probes come and go. This is less than one object per request.
MARGIN_OBJECTS = 600


class SharedClient(Client):
    """For many threads: each connection changes the protocols of the shared TLS context."""

    _lock = threading.Lock()

    def connect(self, protocol=HTTP1):
        with self._lock:
            return super().connect(protocol)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_live_objects_level_off_without_a_quorum(tmp_path):
    with contextlib.closing(Cluster(tmp_path, has_tls=True)) as cluster:
        leader, member = cluster.start_members(2)
        session = Session(member.client)
        enable_v3_auth(session)
        session.query("LeaseGrant", mvcc.LeaseGrantRequest(3600, 1))
        servers = [member, *(cluster.start_proxy(mode, PATIENT) for mode in ("on", "observe"))]
        for server in servers:
            server.client = SharedClient(server.client.port, cluster.tls)
        baselines = {server: Counter(server.ask("objects")) for server in servers}

        leader.kill()
        send_in_vain(session, servers)
        for server, baseline in baselines.items():
            assert_returns_to(server, baseline)

        leader.start()
        write = Request("PUT", "/v2/keys/a", b"value=1", FORM)
        wait_until(lambda: all(server.client.fetch(write).is_success for server in servers))


def requests_that_need_a_quorum(session):
    yield Request("PUT", "/v2/keys/a", b"value=1", FORM)
    yield Request("GET", "/v2/keys?quorum=true")
    peer_urls = b'{"peerURLs": ["%b"]}' % session.client.url.encode()
    yield Request("POST", "/v2/members", peer_urls, JSON + session.credentials)
    calls = {
        "Put": mvcc.PutRequest(b"a"),
        "Range": mvcc.RangeRequest(b"a"),
        "LeaseKeepAlive": mvcc.LeaseRef(1),
        "Authenticate": messages.AuthenticateRequest("root", "secret"),
        "Lock": messages.CampaignRequest(b"lock", 1),
    }
    for name, message in calls.items():
        for protocol in (GRPC, HTTP1):
            yield session.v3_request(name, message, protocol)


def send_in_vain(session, servers):
    def retry(client, request):
        for _ in range(ROUNDS):
            # A proxy may close the connection instead of responding.
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                with client.connect(request.protocol) as abandoned:
                    abandoned.sendall(request.encode())
                assert not client.fetch(request).is_success, request

    requests = CLIENTS * list(requests_that_need_a_quorum(session))
    with ThreadPoolExecutor(len(servers) * len(requests)) as pool:
        jobs = [pool.submit(retry, each.client, one) for one in requests for each in servers]
    for job in jobs:
        job.result()


def assert_returns_to(server, baseline):
    """Wait until the abandoned requests have timed out, and the pooled connections are closed."""
    deadline_s = time.monotonic() + IDLE_CONNECTION_S + TIMEOUT_S
    while (live := Counter(server.ask("objects"))).total() > baseline.total() + MARGIN_OBJECTS:
        assert time.monotonic() < deadline_s, (server.name, (live - baseline).most_common(10))
        time.sleep(0.5)

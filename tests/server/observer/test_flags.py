"""Observers are wired separately from members, so each flag needs a decision of its own."""

import asyncio
import ssl
from contextlib import closing
from http.client import HTTPSConnection

import pytest

from jepsen_like.cluster.members import free_ports
from kvraft.server.api.access import DISABLED
from kvraft.server.bootstrap import server_flags
from tests.server.transport.authority import Authority
from tests.server.v3.services import http, through
from tests.support.loops import TIMEOUT_S

OBEYED = """
    advertise-client-urls auth-token-ttl ca-file cert-file check cipher-suites client-cert-auth
    config-file cors data-dir debug discovery discovery-proxy discovery-srv election-timeout
    enable-v2 enable-v3 heartbeat-interval host-whitelist initial-advertise-peer-urls
    initial-cluster key-file listen-client-urls listen-metrics-urls listen-peer-urls log-format
    log-level log-outputs log-package-levels logger max-behind max-observers max-request-bytes
    max-txn-ops name peer-ca-file peer-cert-file peer-client-cert-auth peer-key-file
    peer-trusted-ca-file proxy proxy-dial-timeout proxy-failure-wait proxy-read-timeout
    proxy-refresh-interval proxy-write-timeout quota-backend-bytes reported-version slow-request-ms
    tls-max-version tls-min-version trusted-ca-file ui version
    watch-progress-notify-interval
""".split()
MEMBERS_ONLY = """
    auto-compaction-mode auto-compaction-retention corrupt-check-interval discovery-fallback
    enable-pprof force-new-cluster initial-cluster-state initial-cluster-token join
    join-password-file max-snapshots max-wals member-max-behind snapshot-count strict-reconfig-check
    wal-dir wal-retention
""".split()


def test_every_flag_is_obeyed_by_observers_or_is_for_members_only():
    flags = [flag.name for _, group in server_flags._GROUPS for flag in group]
    assert sorted(flags) == sorted(OBEYED + MEMBERS_ONLY), (
        "apply a new flag in observer/server.py and add it to OBEYED, or add it to MEMBERS_ONLY"
    )


@pytest.mark.ci
@pytest.mark.asyncio
async def test_an_observer_disables_the_v2_keys_although_its_member_serves_them(tmp_path):
    async with through("observe", tmp_path, "--enable-v2=false") as (observer, member):
        assert (await http(member, "GET", "/v2/keys/"))[0] == 200
        for method, path in (("GET", "/v2/keys/"), ("PUT", "/v2/keys/a")):
            status, body = await http(observer, method, path)
            assert (status, DISABLED in body.decode()) == (404, True)


@pytest.mark.ci
@pytest.mark.asyncio
async def test_the_peer_port_of_an_observer_rejects_the_certificates_of_clients(tmp_path):
    clients, peers = Authority(tmp_path, "clients"), Authority(tmp_path, "peers")
    (port,), own = free_ports(1), peers.issue("observer")
    flags = [f"--listen-peer-urls=https://127.0.0.1:{port}"]
    flags += ["--listen-client-urls=https://127.0.0.1:0"]
    for prefix, trusted in (("--", clients), ("--peer-", peers)):
        flags += [f"{prefix}cert-file={own.cert_file}", f"{prefix}key-file={own.key_file}"]
        flags += [f"{prefix}trusted-ca-file={trusted.file}", f"{prefix}client-cert-auth"]

    def list_members(files):
        options = {"timeout": TIMEOUT_S, "context": peers.context(files)}
        with closing(HTTPSConnection("127.0.0.1", port, **options)) as connection:
            connection.request("GET", "/members")
            with connection.getresponse() as response:
                return response.status

    async with through("observe", tmp_path, *flags):
        for files in (clients.issue("client"), None):
            with pytest.raises((ssl.SSLError, ConnectionError)):
                await asyncio.to_thread(list_members, files)
        assert await asyncio.to_thread(list_members, peers.issue("peer")) == 200

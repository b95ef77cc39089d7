"""The server's flags as arguments of `Node`, `Cluster` and their blocking versions."""

import asyncio
import base64
import inspect
import logging

import aiohttp
import pytest

import kvraft
from jepsen_like.cluster.members import free_ports
from kvraft import Client, Cluster, Node
from kvraft.embedded.errors import StartFailed
from kvraft.embedded.options import NodeOptions
from kvraft.server.bootstrap import server_flags
from tests.server.transport.authority import Authority, mutual_tls
from tests.support.loops import TIMEOUT_S
from tests.support.sockets import ANY

NOT_EMBEDDED = """
    ca_file check config_file debug discovery_fallback log_format log_level log_outputs
    log_package_levels logger max_behind peer_ca_file proxy proxy_dial_timeout proxy_failure_wait
    proxy_read_timeout proxy_refresh_interval proxy_write_timeout version
""".split()


def test_every_server_flag_is_accepted_or_deliberately_rejected():
    flags = {flag.name.replace("-", "_") for _, group in server_flags._GROUPS for flag in group}
    assert NodeOptions.__annotations__.keys() <= flags
    accepted = {*NodeOptions.__annotations__, *inspect.signature(Node).parameters}
    assert flags - accepted == set(NOT_EMBEDDED)


@pytest.mark.parametrize(
    ("make", "options", "text"),
    [
        (Node, {"peer_cert_fle": "x"}, "'peer_cert_fle'; did you mean 'peer_cert_file'"),
        (Node, {"state_machin": None}, "did you mean 'state_machine'"),
        (Node, {"peers": [ANY]}, "^peers: .* initial_cluster"),
        (Node, {"log_level": "debug"}, "^log_level: .*logging module"),
        (Node, {"proxy": "on"}, "^proxy: a node is always a member"),
        (Node, {"auto_tls": True}, "^auto_tls: this flag does not apply"),
        (Node, {"cert_file": True}, "^cert_file: must be a path"),
        (Node, {"cors": {"a": 1}}, "^cors: must be a string"),
        (Cluster, {"join": ANY}, "^join: applies to a single member"),
        (Cluster, {"quota_bakend_bytes": 1}, "did you mean 'quota_backend_bytes'"),
        (kvraft.SyncNode, {"check": True}, "^check: "),
        (kvraft.SyncCluster, {"config_file": "x"}, "^config_file: "),
    ],
)
def test_unusable_keyword_raises_type_error(make, options, text):
    with pytest.raises(TypeError, match=text):
        make(**options)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"quota_backend_bytes": "2GB"}, "^quota_backend_bytes: invalid value '2GB'"),
        ({"max_wals": -1}, "^max_wals: invalid value"),
        ({"auto_compaction_mode": "daily"}, "^auto_compaction_mode: .*periodic.*revision"),
        ({"enable_v3": True, "auto_compaction_retention": "x"}, "^auto_compaction_retention must"),
        ({"election_timeout": 100}, "^election_timeout.* heartbeat_interval"),
        ({"election_timeout": 2000, "tick_ms": 10}, "pass only one"),
        ({"tls_min_version": "TLS1.3", "tls_max_version": "TLS1.2"}, "exceed tls_max_version"),
        ({"peer_url": "https://127.0.0.1:0"}, "^peer_url: .*peer_cert_file and peer_key_file"),
        ({"peer_client_cert_auth": True}, "^peer_client_cert_auth: requires peer_url"),
        ({"listen_client_urls": [ANY]}, "^listen_client_urls: requires advertise_client_urls"),
        ({"initial_advertise_peer_urls": ANY}, ": requires listen_peer_urls or peer_url"),
        ({"peer_url": ANY, "listen_peer_urls": "ftp://a:1"}, "^listen_peer_urls: .*scheme"),
        ({"peer_url": ANY, "initial_cluster": {"default": "a"}}, "^initial_cluster: "),
        ({"wal_dir": "wal"}, "^wal_dir: requires data_dir"),
        ({"wal_retention": "24h"}, "^wal_retention: requires data_dir"),
        ({"join": ANY}, "^join: requires peer_url"),
        ({"join": ANY, "peer_url": "http://0.0.0.0:0"}, "set initial_advertise_peer_urls"),
        ({"join": ANY, "peer_url": ANY, "discovery_srv": "a"}, "join together with discovery_srv"),
        ({"join": "ftp://root:secret@127.0.0.1:1", "peer_url": ANY}, "^join: "),
    ],
)
def test_invalid_value_raises_value_error_that_names_the_keyword(options, text):
    with pytest.raises(ValueError, match=text) as raised:
        Node(**options)
    assert not any(word in str(raised.value) for word in ("--", "etcd", "secret"))


def test_server_warnings_are_logged_with_keywords(caplog):
    caplog.set_level(logging.WARNING, "kvraft")
    Node(auto_compaction_retention="1h")
    assert caplog.messages == ["auto_compaction_retention has no effect without enable_v3"]


@pytest.mark.asyncio
async def test_environment_and_empty_values_open_no_default_port(monkeypatch):
    monkeypatch.setenv("ETCD_LISTEN_CLIENT_URLS", ANY)
    monkeypatch.setenv("ETCD_QUOTA_BACKEND_BYTES", "1")
    node = Node(listen_client_urls=[], listen_peer_urls="", cert_file=None, join=None)
    assert (node.client_url, node.peer_url) == (None, None)
    async with node:
        await node.set("/a", "1" * 100)


@pytest.mark.asyncio
async def test_quota_rejects_writes():
    async with Cluster(1, sockets=False, quota_backend_bytes=1e4) as cluster:
        with pytest.raises(kvraft.QuotaExceeded):  # noqa: PT012 - the first write may fit
            for number in range(3):
                await cluster.leader().set(f"/{number}", "x" * 9000)


@pytest.mark.asyncio
async def test_in_memory_client_passes_the_host_whitelist():
    async with Node(host_whitelist=["app.example"]) as node, node.client() as client:
        assert (await client.set("/a", "1")).created


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize("peer_url", [None, ANY])
async def test_log_is_kept_in_wal_dir(tmp_path, peer_url):
    node = Node(tmp_path / "data", wal_dir=tmp_path / "wal", peer_url=peer_url)
    async with node:
        await node.set("/a", "1")
    assert list((tmp_path / "wal").glob("*.wal"))
    async with node:
        assert (await node.get("/a", quorum=True)).value == "1"


@pytest.mark.asyncio
async def test_wal_retention_reaches_the_member(tmp_path):
    async with Node(tmp_path, wal_retention="24h") as node:
        assert node.running_member.config.wal_retention_s == 86400


@pytest.mark.ci
@pytest.mark.asyncio
async def test_listen_urls_may_differ_from_the_advertised_ones():
    client_port, peer_port, metrics_port = free_ports(3)
    node = Node(
        listen_client_urls=[f"http://127.0.0.1:{client_port}"],
        advertise_client_urls=[f"http://localhost:{client_port}"],
        peer_url=f"http://localhost:{peer_port}",
        listen_peer_urls=f"http://127.0.0.1:{peer_port}",
        listen_metrics_urls=f"http://127.0.0.1:{metrics_port}",
    )
    async with node, Client(f"http://127.0.0.1:{client_port}") as client:
        await node.wait_ready(TIMEOUT_S)
        await client.set("/a", "1")
        (member,) = await client.members()
        assert member.client_urls == (node.client_url,) == (f"http://localhost:{client_port}",)
        assert member.peer_urls == (node.peer_url,) == (f"http://localhost:{peer_port}",)
        async with aiohttp.request("GET", f"http://127.0.0.1:{metrics_port}/metrics") as response:
            assert "etcd_" in await response.text()
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", metrics_port)


@pytest.mark.ci
@pytest.mark.asyncio
async def test_v3_settings_reach_the_v3_api():
    options = {"auto_compaction_mode": "revision", "auto_compaction_retention": 2}
    async with Node(client_url=ANY, enable_v3=True, max_txn_ops=1, **options) as node:
        assert node.running_member.config.v3.keep_revisions == 2
        put = {"request_put": {"key": base64.b64encode(b"a").decode()}}
        url, body = f"{node.client_url}/v3/kv/txn", {"success": [put, put]}
        async with aiohttp.request("POST", url, json=body) as response:
            assert "too many operations" in await response.text()


@pytest.mark.ci
@pytest.mark.asyncio
async def test_cluster_with_mutual_tls_rejects_clients_and_peers_without_certificates(tmp_path):
    authority = Authority(tmp_path)
    tls = authority.context(authority.issue("client"))
    async with Cluster(2, peer_sockets=True, **mutual_tls(authority)) as cluster:
        added = await cluster.add()
        async with cluster.client(tls=tls, timeout_s=TIMEOUT_S) as client:
            await client.set("/a", "1")
        assert (await added.get("/a", quorum=True)).value == "1"
        for url in (added.client_url, added.peer_url):
            assert url.startswith("https://")
            async with aiohttp.ClientSession() as session:
                with pytest.raises(aiohttp.ClientError):
                    await session.get(f"{url}/version", ssl=authority.context())
                async with session.get(f"{url}/version", ssl=tls) as response:
                    assert response.status == 200
    assert asyncio.all_tasks() == {asyncio.current_task()}


@pytest.mark.asyncio
async def test_missing_certificate_fails_the_start_and_creates_nothing(tmp_path):
    files = {"cert_file": tmp_path / "missing.pem", "key_file": tmp_path / "missing.key"}
    with pytest.raises(StartFailed, match=r"missing\.(pem|key)"):
        await Node(tmp_path / "data", client_url="https://127.0.0.1:0", **files).start()
    assert not list(tmp_path.iterdir())

"""`reset`, the options for auth, TLS and a quota, and the errors for using the wrong API."""

import asyncio
import contextlib
import json
import os
import ssl
from base64 import b64encode
from http.client import HTTPConnection, HTTPSConnection, IncompleteRead
from pathlib import Path

import grpc
import pytest

from kvraft import SyncClient
from kvraft.client.errors import ClientError, KeyNotFound, Unauthorized
from kvraft.testing import Cluster, ControlError, Server

pytestmark = [pytest.mark.ci, pytest.mark.timeout(120)]

KEY = "YQ=="


def send(server, path, token=None, **request):
    if server.ca_file is None:
        connection = HTTPConnection(server.host, server.port, timeout=60)
    else:
        context = ssl.create_default_context(cafile=server.ca_file)
        if server.cert_file:
            context.load_cert_chain(server.cert_file, server.key_file)
        connection = HTTPSConnection("localhost", server.port, timeout=60, context=context)
    headers = {"Connection": "close", **({"Authorization": token} if token else {})}
    connection.request("POST", path, json.dumps(request), headers)
    return connection.getresponse()


def post(server, path, token=None, **request):
    with send(server, f"/v3/{path}", token, **request) as response:
        return json.load(response)


def log_in(server, password):
    return post(server, "auth/authenticate", name="root", password=password)


# --- reset --------------------------------------------------------------------------------


def test_reset_leaves_nothing_behind(kvraft_v3_clean_server):
    server = kvraft_v3_clean_server
    first_revision = post(server, "kv/range", key=KEY)["header"]["revision"]
    lease = post(server, "lease/grant", TTL=10**7)["ID"]
    post(server, "kv/put", key=KEY, lease=lease)
    assert "key" in post(server, "lock/lock", name=KEY, lease=lease)
    server.advance(10**6)
    before = server.client(timeout_s=60).set("/a", "1", ttl=600).node.expiration
    watch = send(server, "/v3/watch", create_request={"key": KEY})
    assert json.loads(watch.readline())["result"]["created"]
    assert post(server, "maintenance/alarm", action="ACTIVATE", alarm="NOSPACE")["alarms"]
    post(server, "auth/user/add", name="root", options={"no_password": True})
    post(server, "auth/user/grant", user="root", role="root")
    post(server, "auth/enable")
    assert post(server, "auth/status")["enabled"]
    server.pause()

    server.reset()

    with watch, contextlib.suppress(OSError, IncompleteRead):
        assert watch.read() == b""
    found = post(server, "kv/range", key="AA==", range_end="AA==")
    assert (found.keys(), found["header"]["revision"]) == ({"header"}, first_revision)
    for path in ("lease/leases", "auth/user/list", "maintenance/alarm"):
        assert post(server, path).keys() == {"header"}
    assert server.client(timeout_s=60).create("/a", "1", ttl=600).node.expiration < before


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_clean_server_is_the_session_server_without_earlier_data_or_faults(
    kvraft_v3_clean_server, kvraft_v3_session_server, fault
):
    assert kvraft_v3_clean_server is kvraft_v3_session_server
    assert post(kvraft_v3_clean_server, "kv/put", key=KEY)["header"]["revision"] == "2"
    getattr(kvraft_v3_clean_server, fault)()


@pytest.fixture(scope="module")
def clients(kvraft_v3_session_server):
    """A client for the whole module, followed by those that tests have created."""
    with kvraft_v3_session_server.client(timeout_s=60) as client:
        yield [client]


@pytest.mark.parametrize("run", range(2))
def test_clean_server_closes_only_the_clients_of_earlier_tests(
    kvraft_v3_clean_server, clients, run
):
    clients[0].create("/a", "1")
    for client in clients[1:]:
        with pytest.raises(RuntimeError, match="closed"):
            client.get("/a")
    clients.append(kvraft_v3_clean_server.shared_client)
    assert clients[-1].get("/a").value == "1"


def test_reset_heals_a_cluster_and_removes_its_observers(kvraft_cluster):
    cluster = kvraft_cluster(3)
    cluster.client(timeout_s=60).set("/a", "1")
    cluster.add_observer()
    cluster.partition("m1", "m2", "m3")
    cluster.kill("m2")
    asyncio.run(cluster.aio.reset())
    assert cluster.observers == ()
    assert tuple(map(cluster.url, cluster.members)) == cluster.urls
    assert all(cluster.status(name).running for name in cluster.members)
    assert cluster.client(timeout_s=60).get("/", quorum=True).node.nodes == ()
    assert cluster.add_observer() == "o1"


@pytest.mark.unix
def test_reset_never_deletes_a_data_directory(tmp_path):
    with Server(data_dir=tmp_path) as server:
        server.client(timeout_s=60).set("/a", "1")
        with pytest.raises(ControlError, match="cannot reset a cluster with a data_dir"):
            server.reset()
        assert server.client(timeout_s=60).get("/a").value == "1"


# --- auth, TLS and quota ------------------------------------------------------------------


@pytest.mark.parametrize(("auth", "password"), [(True, "secret"), ("pässword", "pässword")])
def test_v3_auth_admits_only_root_also_after_a_reset(auth, password):
    with Server(enable_v3=True, auth=auth) as server:
        assert (server.username, server.password) == ("root", password)
        for _ in range(2):
            assert "user name is empty" in post(server, "kv/put", key=KEY)["message"]
            assert "authentication failed" in log_in(server, "wrong")["message"]
            token = log_in(server, password)["token"]
            assert "header" in post(server, "auth/user/changepw", token, name="root", password="x")
            server.reset()


@pytest.mark.unix
def test_advance_expires_tokens(tmp_path):
    for _ in range(2):  # the second start finds auth enabled
        with Server(enable_v3=True, auth=True, data_dir=tmp_path) as server:
            token = log_in(server, server.password)["token"]
            assert "header" in post(server, "kv/put", token, key=KEY)
            server.advance(3600)
            assert "invalid auth token" in post(server, "kv/put", token, key=KEY)["message"]


def test_lease_expires_at_most_a_second_late_after_a_restart(kvraft_v3_server):
    server = kvraft_v3_server
    post(server, "kv/put", key=KEY, lease=post(server, "lease/grant", TTL=60)["ID"])
    server.restart()
    server.advance(61)
    assert "kvs" not in post(server, "kv/range", key=KEY)


def test_v2_auth_rejects_anonymous_clients_at_every_member(kvraft_cluster):
    cluster = kvraft_cluster(3, auth=True, tls="mutual")
    files = {name: getattr(cluster, name) for name in ("ca_file", "cert_file", "key_file")}
    for url in cluster.urls:
        with SyncClient(url, timeout_s=60, **files) as anonymous, pytest.raises(Unauthorized):
            anonymous.get("/")
    cluster.client(timeout_s=60).set("/a", "1")
    with pytest.raises(Unauthorized):
        cluster.client(username="alice", password="a", timeout_s=60).get("/a")


@pytest.mark.parametrize("tls", [True, "mutual"])
def test_tls_serves_python_and_grpc_clients(tls):
    with Server(enable_v3=True, tls=tls, auth=True) as server:
        assert server.url == f"https://{server.address}"
        assert (server.cert_file is not None) == (tls == "mutual")
        server.reset()
        server.restart()
        assert "header" in post(server, "kv/put", log_in(server, "secret")["token"], key=KEY)
        server.client(timeout_s=60).set("/a", "1")
        paths = (server.ca_file, server.key_file, server.cert_file)
        credentials = grpc.ssl_channel_credentials(*(p and Path(p).read_bytes() for p in paths))
        options = [("grpc.enable_http_proxy", 0)]
        with grpc.secure_channel(server.address, credentials, options) as channel:
            assert channel.unary_unary("/etcdserverpb.Auth/AuthStatus")(b"", 60)
        incomplete = {"ca_file": server.ca_file} if tls == "mutual" else {}
        with SyncClient(server.url, **incomplete) as client, pytest.raises(ClientError):
            client.get("/a")
    assert not os.path.exists(server.ca_file)


def test_quota_raises_an_alarm_that_reset_clears():
    value = b64encode(bytes(600_000)).decode()
    with Server(enable_v3=True, quota_backend_bytes=1_000_000) as server:
        for _ in range(2):
            assert "header" in post(server, "kv/put", key=KEY, value=value)
            assert "space exceeded" in post(server, "kv/put", key=KEY, value=value)["message"]
            server.reset()


def test_invalid_options_are_rejected():
    with pytest.raises(ControlError, match='tls: must be True, False or "mutual"'):
        Server(tls="yes")
    with pytest.raises(ControlError, match="auth: must be True, False or the password"):
        Server(auth=("root", "secret"))
    with pytest.raises(ControlError, match="auth: the password has more than 72 bytes"):
        Server(auth="x" * 73)
    with pytest.raises(ValueError, match="quota.backend.bytes"):
        Server(quota_backend_bytes="much")
    with Cluster(1, tls=True) as cluster, pytest.raises(ControlError, match="with tls"):
        cluster.add_observer()


# --- the wrong API ------------------------------------------------------------------------


def test_v2_client_of_a_v3_server_says_why_it_finds_no_v3_key(kvraft_v3_server, kvraft_server):
    async def read():
        async with kvraft_v3_server.async_client(timeout_s=60) as client:
            await client.get("a")

    post(kvraft_v3_server, "kv/put", key=KEY)
    for get in (
        lambda: kvraft_v3_server.client(timeout_s=60).get("a"),
        lambda: asyncio.run(read()),
    ):
        with pytest.raises(KeyNotFound, match="uses the v2 API, which does not see v3 keys"):
            get()
    with pytest.raises(KeyNotFound) as raised:
        kvraft_server.client(timeout_s=60).get("a")
    assert "v3" not in str(raised.value)


@pytest.mark.parametrize("prefix", ["v3", "v3beta", "v3alpha"])
def test_json_client_of_a_v2_server_is_told_which_fixture_to_use(kvraft_server, prefix):
    for _ in range(2):
        with send(kvraft_server, f"/{prefix}/kv/put", key=KEY) as response:
            assert response.status == 404
            assert "kvraft_v3_server" in response.reason
            assert json.load(response)["message"] == response.reason
        kvraft_server.restart()

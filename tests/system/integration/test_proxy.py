"""A proxy process in front of real members, of kvraft and of etcd."""

import http.client
import json
import signal
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from jepsen_like.cluster.members import Cluster, Proxy, wait_until
from tests.system.integration.conftest import StartCluster
from tests.system.integration.support import SERVERS, initial, log_of, put, start, value_of

pytestmark = pytest.mark.timeout(120)


type StartProxy = Callable[..., Proxy]


@pytest.fixture
def start_proxy(tmp_path: Path) -> Iterator[StartProxy]:
    started: list[Proxy] = []

    def start_one(initial_cluster: str, *flags: str) -> Proxy:
        directory = tmp_path / f"proxy{len(started)}"
        directory.mkdir()
        proxy = Proxy(directory, initial_cluster, *flags)
        started.append(proxy)
        start(proxy)
        return proxy

    yield start_one
    for proxy in started:
        print(proxy.log_tail())
        if proxy.process is not None:
            proxy.kill()


@pytest.fixture(scope="module", params=SERVERS)
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """Three members, of kvraft and then of etcd, that these tests share and never stop."""
    command: Sequence[str] = request.param
    with Cluster(command, 3, tmp_path_factory.mktemp("members")) as running:
        yield running.start()


def test_proxy_forwards_requests_to_the_members(cluster: Cluster, start_proxy: StartProxy) -> None:
    proxy = start_proxy(initial(cluster))
    urls = sorted(member.client_url for member in cluster.members)
    assert sorted(proxy.endpoints()) == urls

    created = proxy.call("PUT", "/v2/keys/served", {"value": "1"})
    assert (created.status, created.body["action"]) == (201, "set")
    assert "x-etcd-index" in created.headers
    wait_until(
        "all members have the key",
        lambda: {value_of(one, "served") for one in cluster.members} == {"1"},
    )
    assert value_of(proxy, "served") == "1"
    missing = proxy.call("GET", "/v2/keys/missing")
    assert (missing.status, missing.body["errorCode"]) == (404, 100)
    deleted = proxy.call("DELETE", "/v2/keys/served")
    assert deleted.body["prevNode"]["value"] == "1"

    for path in ("/version", "/v2/machines", "/v2/members", "/health", "/v2/stats/store"):
        assert proxy.call("GET", path).status == 200
    metrics = proxy.call("GET", "/metrics").body.decode()
    assert 'etcd_proxy_handled_total{code="201",method="PUT"} 1.0' in metrics


def test_proxy_skips_a_killed_member_until_it_restarts(
    start_cluster: StartCluster, start_proxy: StartProxy
) -> None:
    cluster = start_cluster(3)
    proxy = start_proxy(initial(cluster))
    put(proxy, "a", "1")
    first = proxy.endpoints()[0]
    victim = next(member for member in cluster.members if member.client_url == first)
    with urllib.request.urlopen(f"{proxy.client_url}/v2/keys/a?wait=true", timeout=20) as watch:
        victim.kill()
        with pytest.raises(http.client.IncompleteRead):
            watch.read()
    # A read goes to the next endpoint without the client noticing; a write may have to wait for a
    # leader, but not for the proxy.
    assert value_of(proxy, "a") == "1"
    assert first not in proxy.endpoints()
    wait_until("a write", lambda: proxy.call("PUT", "/v2/keys/a", {"value": "2"}).status == 200)
    assert f"marked endpoint {first} unavailable" in log_of(proxy)

    start(victim)
    wait_until("the endpoint is used again", lambda: first in proxy.endpoints())


def test_restarted_proxy_finds_the_members_in_its_cluster_file(
    start_cluster: StartCluster, start_proxy: StartProxy
) -> None:
    cluster = start_cluster(3)
    proxy = start_proxy(initial(cluster))
    peers = sorted(member.peer_url for member in cluster.members)
    file = proxy.data_dir / "proxy" / "cluster"
    assert json.loads(file.read_text())["PeerURLs"] == peers
    assert not (proxy.data_dir / "member").exists()
    assert proxy.terminate() == -signal.SIGTERM

    # The flags no longer matter, and one of the three members is enough.
    proxy.initial_cluster = "proxy=http://127.0.0.1:1"
    for member in cluster.members[:2]:
        member.kill()
    start(proxy)
    text = f'proxy: using peer urls [{" ".join(peers)}] from cluster file "{file}"'
    assert text in log_of(proxy)
    assert proxy.call("GET", "/version").status == 200

"""Member processes bootstrap through a real discovery service, or log why they cannot."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from jepsen_like.cluster.members import call, free_ports, wait_until
from kvraft.core import ids
from tests.system.integration.conftest import StartCluster
from tests.system.integration.discovery import SERVICE, Lab, Service, same_cluster
from tests.system.integration.support import (
    log_of,
    run_member,
    start,
    wait_exit,
    wait_for_log,
)

pytestmark = pytest.mark.timeout(90)


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    """A service shared by the tests that do not stop it. Each test has its own token."""
    with Lab(tmp_path_factory.mktemp("service")) as made:
        yield made.service()


# --- kvraft members ---------------------------------------------------------------------


def test_three_members_bootstrap_with_a_token(lab: Lab, service: Service) -> None:
    url = service.new(3)
    members = [lab.member(url) for _ in range(3)]
    found = same_cluster(members)
    own = [ids.member_id([member.peer_url], url) for member in members]
    assert found == ids.format_id(ids.cluster_id(own))
    for member in members:
        text = log_of(member)
        assert f"I | etcdserver: discovery URL= {url}\n" in text
        assert f"I | etcdserver: initial cluster = {member.initial_cluster}\n" in text
        assert "N | discovery: found 3 needed peer(s)\n" in text
        listening = text.index("listening for peers on")
        assert listening < text.index("N | discovery: found self")

    # a restart needs no service, and logs that the token is ignored
    follower = members[2]
    follower.terminate()
    follower.source = ("--discovery", url.replace("127.0.0.1", "127.0.0.9"))
    start(follower)
    ignored = "discovery token ignored since a cluster has already been initialized."
    text = log_of(follower)
    assert f'{ignored} Valid log found at "{follower.data_dir}/member/wal"\n' in text
    assert "the server is already initialized as member before, starting as etcd member" in text


def test_surplus_members_exit_or_fall_back_to_proxy(lab: Lab, service: Service) -> None:
    """Two members fill the cluster. A third exits, and a fourth becomes a proxy."""
    url = service.new(2)
    members = [lab.member(url) for _ in range(2)]
    same_cluster(members)
    late = lab.member(url, "--discovery-fallback", "exit")
    assert wait_exit(late) == 1
    used = f"I | etcdmain: discovery token {url} was used, but failed to bootstrap the cluster."
    assert log_of(late).splitlines()[-2].endswith(used)
    full = "E | etcdmain: failed to join discovery cluster (discovery: cluster is full)"
    assert full in log_of(late)
    proxy = lab.member(url)
    path = "/v2/keys/through-the-proxy"

    def serves() -> bool:
        return proxy.call("PUT", path, {"value": "x"}, 2).status in (200, 201)

    wait_until("the proxy serves", serves)
    assert members[0].call("GET", f"{path}?quorum=true").body["node"]["value"] == "x"
    text = log_of(proxy)
    assert "N | etcdmain: discovery cluster full, falling back to proxy\n" in text
    peers = " ".join(sorted(member.peer_url for member in members))
    assert f"proxy: using peer urls [{peers}]" in text
    assert not (proxy.data_dir / "member").exists()

    # it stays a proxy, without contacting the service
    proxy.terminate()
    proxy.source = ("--discovery", "http://127.0.0.1:1/nowhere")
    proxy.start()
    wait_until("the proxy serves again", serves)
    assert "discovery token ignored since the proxy has already been initialized." in (
        log_of(proxy)
    )


def test_address_in_use_fails_before_the_member_registers(lab: Lab, service: Service) -> None:
    url = service.new(2)
    member = lab.member(url, "--listen-client-urls", service.url)
    assert wait_exit(member) == 1
    listing = call(service.url, "GET", url.removeprefix(service.url)).body["node"]
    assert "nodes" not in listing


def test_a_member_can_be_stopped_while_it_waits(lab: Lab, service: Service) -> None:
    member = lab.member(service.new(2))
    wait_for_log(member, "found 1 peer(s), waiting for 1 more")
    assert member.terminate() == -signal.SIGTERM


def test_any_v2_server_works_as_a_discovery_service(lab: Lab, start_cluster: StartCluster) -> None:
    """Any key of a v2 server can be a token: `/v2/keys/discovery/<token>`."""
    store = start_cluster(1).members[0].client_url
    path = "/v2/keys/discovery/6c007a14875d53d9bf0ef5a6fc0257c817f0fb83"
    call(store, "PUT", f"{path}/_config/size", {"value": "2"})
    same_cluster([lab.member(store + path) for _ in range(2)])


# --- the service --------------------------------------------------------------------------


def test_tokens_survive_a_restart_and_are_readable_as_keys(lab: Lab) -> None:
    port = free_ports(1)[0]
    data, client_url = str(lab.directory / "data"), f"http://127.0.0.1:{port}"
    made = lab.service("--embedded", data, "--client-url", client_url)
    url = made.new(5)
    path = f"{url.removeprefix(made.url)}/_config/size"
    assert made.terminate() == -signal.SIGTERM
    start(made)
    assert call(made.url, "GET", path).body["node"]["value"] == "5"
    key = call(client_url, "GET", f"/v2/keys/_etcd/registry{path}").body["node"]["key"]
    assert key == f"/_etcd/registry{path}"
    assert f"curl -w '\\n' '{made.url}/new?size=3'" in log_of(made)


def test_service_exits_if_its_address_is_in_use(service: Service, tmp_path: Path) -> None:
    command = [*SERVICE, "--embedded", str(tmp_path / "d")]
    done = run_member(Service(command, "second", tmp_path, service.ports[0]))
    assert done.returncode == 1
    assert "C | discovery: " in done.stderr
    assert "address already in use" in done.stderr

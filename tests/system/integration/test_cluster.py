"""Members as processes: their data survives restarts, and is valid only in their own cluster."""

import signal
from functools import partial

import pytest

from jepsen_like.cluster.members import Member, Response, wait_until
from tests.system.integration.conftest import StartCluster
from tests.system.integration.support import (
    etcdctl,
    put,
    start,
    wait_for_log,
)

pytestmark = pytest.mark.timeout(180)


def get(member: Member, key: str) -> Response:
    return member.call("GET", f"/v2/keys/{key}?quorum=true&sorted=true")


def test_single_member_keeps_its_keys_after_sigkill_and_sigterm(
    start_cluster: StartCluster,
) -> None:
    (member,) = start_cluster(1).members
    for number in range(50):
        put(member, f"kept/{number}", str(number))
    before = get(member, "kept")
    assert len(before.body["node"]["nodes"]) == 50
    for ending in (signal.SIGKILL, signal.SIGTERM):
        member.signal(ending)
        start(member)
        assert get(member, "kept").body == before.body


@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGTERM])
def test_the_cluster_stays_available_when_the_leader_exits(
    start_cluster: StartCluster, ending: signal.Signals
) -> None:
    cluster = start_cluster(3)
    old, (other, _) = cluster.leader(), cluster.followers()
    put(old, "kept", "1")
    old.signal(ending)

    write = partial(other.call, "PUT", "/v2/keys/after", {"value": "2"}, 1.0)
    wait_until("a write is accepted", lambda: write().status in (200, 201))
    start(old)
    assert [get(old, key).body["node"]["value"] for key in ("kept", "after")] == ["1", "2"]


def test_cluster_keeps_its_keys_after_all_members_are_killed(start_cluster: StartCluster) -> None:
    cluster = start_cluster(3)
    for number in range(20):
        put(cluster.members[number % 3], f"kept/{number}", str(number))
    cluster.kill()
    cluster.start()
    for member in cluster.members:
        nodes = get(member, "kept").body["node"]["nodes"]
        assert {node["value"] for node in nodes} == {str(number) for number in range(20)}


def test_member_with_data_of_another_cluster_is_rejected_by_peers(
    start_cluster: StartCluster,
) -> None:
    """The member keeps its name and addresses, but starts with another cluster's data."""
    (outsider,) = start_cluster(1).members
    outsider.terminate()
    cluster = start_cluster(3)
    leader, host = cluster.leader(), cluster.followers()[0]
    host.terminate()
    own_data, host.data_dir = host.data_dir, outsider.data_dir
    host.initial_cluster_state = "existing"
    start(host)
    wait_for_log(host, "request cluster ID mismatch")
    put(leader, "mine", "1")
    assert get(host, "mine").status == 404
    host.terminate()
    host.data_dir = own_data
    start(host)
    assert get(host, "mine").body["node"]["value"] == "1"


@pytest.mark.etcdctl
def test_etcdctl_works_while_one_member_is_down(start_cluster: StartCluster) -> None:
    """`tests/system/sidebyside` compares all its commands with their effect on a real etcd."""
    cluster = start_cluster(3)
    cluster.leader().kill()
    cluster.leader()
    urls = ",".join(member.client_url for member in cluster.members if member.running)
    assert etcdctl("--endpoints", urls, "set", "/one/down", "fine") == "fine\n"
    health = etcdctl("--endpoints", urls, "cluster-health", status=5)
    assert "is unreachable" in health
    assert "cluster is degraded" in health

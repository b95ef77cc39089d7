"""Members as processes: what they have on their disks outlives them, and no other cluster."""

from __future__ import annotations

import signal

import pytest

from jepsen_like.cluster.members import Response, Member, call, wait_until
from tests.system.integration.conftest import StartCluster

pytestmark = pytest.mark.timeout(180)


def put(member: Member, key: str, value: str) -> None:
    assert call(member.client_url, "PUT", f"/v2/keys/{key}", {"value": value}).status == 201


def get(member: Member, key: str) -> Response:
    return call(member.client_url, "GET", f"/v2/keys/{key}?quorum=true&sorted=true")


def test_lone_member_keeps_everything_however_it_ends(start_cluster: StartCluster) -> None:
    (member,) = start_cluster(1).members
    for number in range(50):
        put(member, f"kept/{number}", str(number))
    before = get(member, "kept")
    assert len(before.body["node"]["nodes"]) == 50
    for ending in (signal.SIGKILL, signal.SIGTERM):
        member.signal(ending)
        member.start()
        member.wait_ready()
        assert get(member, "kept").body == before.body


@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGTERM])
def test_others_go_on_when_the_leader_ends(
    start_cluster: StartCluster, ending: signal.Signals
) -> None:
    cluster = start_cluster(3)
    old, (other, _) = cluster.leader(), cluster.followers()
    put(old, "kept", "1")
    old.signal(ending)

    def is_accepted() -> bool:
        return call(other.client_url, "PUT", "/v2/keys/after", {"value": "2"}, 1.0).status in (
            200,
            201,
        )

    wait_until("a write is accepted", is_accepted)
    old.start()
    old.wait_ready()
    assert [get(old, key).body["node"]["value"] for key in ("kept", "after")] == ["1", "2"]


def test_all_members_killed_at_once_come_back_with_everything(start_cluster: StartCluster) -> None:
    cluster = start_cluster(3)
    for number in range(20):
        put(cluster.members[number % 3], f"kept/{number}", str(number))
    cluster.kill()
    cluster.start()
    for member in cluster.members:
        nodes = get(member, "kept").body["node"]["nodes"]
        assert {node["value"] for node in nodes} == {str(number) for number in range(20)}


def test_data_directory_of_another_cluster_is_refused(start_cluster: StartCluster) -> None:
    """The same name and addresses, but data of the other cluster: its peers do not talk to it."""
    (stranger,) = start_cluster(1).members
    stranger.terminate()
    cluster = start_cluster(3)
    leader, host = cluster.leader(), cluster.followers()[0]
    host.terminate()
    own_data, host.data_dir = host.data_dir, stranger.data_dir
    host.start()
    host.wait_ready()
    refused = "request cluster ID mismatch"
    wait_until("they are told apart", lambda: refused in host.log_file.read_text())
    put(leader, "mine", "1")
    assert get(host, "mine").status == 404
    host.terminate()
    host.data_dir = own_data
    host.start()
    host.wait_ready()
    assert get(host, "mine").body["node"]["value"] == "1"

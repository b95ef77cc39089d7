"""Members come and go while clients write: real processes, and the command line tool of etcd."""

from __future__ import annotations

import asyncio
import random
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster, Member, call, free_ports, wait_until
from jepsen_like.cluster.membership import MembershipChanges, members_request
from jepsen_like.cluster.process_cluster import ProcessCluster
from tests.system.integration import ctl
from tests.system.integration.conftest import StartCluster

pytestmark = pytest.mark.timeout(180)

REMOVED = (
    "etcdserver: the member has been permanently removed from the cluster",
    "etcdserver: the data-dir used by this member must be removed.",
)


def run(member: Member) -> tuple[int, str]:
    """Start a member that is expected to end by itself; exit code and log."""
    done = ctl.run(*member.arguments())
    return done.returncode, done.stderr


def change(via: Member, method: str, rest: str, body: dict[str, Any] | None = None) -> None:
    """One change of the members; repeated while the cluster holds it for too early."""

    def made() -> bool:
        status, answer = members_request(via, method, rest, body)
        assert status in (201, 204, 500), answer
        return status != 500

    wait_until(f"{method} {rest}", made)


def test_a_removed_member_ends_and_stays_out(tmp_path: Path) -> None:
    async def two_of_three_are_removed(cluster: ProcessCluster) -> list[int]:
        changes = MembershipChanges(cluster, random.Random())
        _, present, absent = cluster.numbers()
        await cluster.kill([absent])
        await changes.removed(absent)
        await changes.removed(present)
        assert await cluster.ended(present, 30) == 0
        return [present, absent]

    with ProcessCluster(3, tmp_path) as cluster:
        cluster.start(cluster.numbers())
        cluster.wait_ready()
        numbers = asyncio.run(two_of_three_are_removed(cluster))
        log = cluster.member(numbers[0]).log_file.read_text()
        assert all(log.count(line) == 1 for line in REMOVED)
        for number in numbers:
            code, log = run(cluster.member(number))
            assert code == 0, "it is told, or reads it in its own log"
            assert all(log.count(line) == 1 for line in REMOVED)


def test_the_last_member_ends_when_it_is_removed_without_the_check(tmp_path: Path) -> None:
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        (last,) = cluster.members
        last.extra_flags = ("--strict-reconfig-check=false",)
        cluster.start()
        (listed,) = last.call("GET", "/v2/members").body["members"]
        change(last, "DELETE", "/" + listed["id"])
        assert last.process is not None
        assert last.process.wait(20) == 0
        last.process = None
        code, log = run(last)
    assert code == 0
    assert all(log.count(line) == 1 for line in REMOVED)


def test_a_wiped_member_has_to_be_replaced(start_cluster: StartCluster) -> None:
    """Its id stands for promises that went with its disk."""
    cluster = start_cluster(3)
    wiped, via = cluster.followers()[0], cluster.leader()
    assert call(via.client_url, "PUT", "/v2/keys/k", {"value": "kept"}).status == 201
    wiped.kill()
    shutil.rmtree(wiped.data_dir)
    for state in ("new", "existing"):
        wiped.initial_cluster_state = state
        code, log = run(wiped)
        assert code == 1
        assert "has already been bootstrapped" in log
    members = call(via.client_url, "GET", "/v2/members").body["members"]
    ids = {member["name"]: member["id"] for member in members}
    change(via, "DELETE", "/" + ids[wiped.name])
    change(via, "POST", "", {"peerURLs": [wiped.peer_url]})
    wiped.start()
    wiped.wait_ready()
    wait_until("it has caught up", lambda: value_at(wiped, "k") == "kept")


def value_at(member: Member, key: str) -> str:
    return str(call(member.client_url, "GET", f"/v2/keys/{key}").body["node"]["value"])


def test_joining_needs_the_right_cluster(start_cluster: StartCluster, tmp_path: Path) -> None:
    cluster = start_cluster(1)
    ports = free_ports(2)
    (host,) = cluster.members
    stranger = Member(host.command, "x", tmp_path, (ports[0], ports[1]))
    stranger.initial_cluster_state = "existing"
    stranger.initial_cluster = f"x={stranger.peer_url},m1={host.peer_url}"
    code, log = run(stranger)
    assert code == 1
    assert re.search(
        r"C \| etcdmain: error validating peerURLs \{ClusterID:[0-9a-f]+ Members:\[&\{ID:.* "
        r"RemovedMemberIDs:\[\]\}: member count is unequal",
        log,
    )
    assert not stranger.data_dir.exists() or not list(stranger.data_dir.glob("member/wal/*.wal"))


@pytest.mark.realetcd
def test_a_cluster_of_etcd_members_is_no_place_to_join(tmp_path: Path) -> None:
    with Cluster(ETCD, 1, tmp_path) as cluster:
        (host,) = cluster.start().members
        ports = free_ports(2)
        stranger = Member(KVRAFT, "x", tmp_path, (ports[0], ports[1]))
        stranger.initial_cluster, stranger.extra_flags = "", (f"--join={host.client_url}",)
        before = host.call("GET", "/v2/members").body
        assert run(stranger)[0] == 1
        assert host.call("GET", "/v2/members").body == before
        stranger.extra_flags = ()
        stranger.initial_cluster_state = "existing"
        stranger.initial_cluster = f"x={stranger.peer_url},m1={host.peer_url}"
        change(host, "POST", "", {"peerURLs": [stranger.peer_url]})
        code, log = run(stranger)
        assert code == 1
        assert "incomptible with current running cluster" in log or "cluster of etcd members" in log

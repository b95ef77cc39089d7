"""Adding, removing and replacing members, with real processes."""

import asyncio
import random
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from jepsen_like.cluster.members import ETCD, Member, free_ports, wait_until
from jepsen_like.cluster.membership import MembershipChanges, members_request
from jepsen_like.cluster.process_cluster import ProcessCluster
from tests.system.integration.conftest import StartCluster
from tests.system.integration.support import (
    members_of,
    new_member,
    put,
    run_member,
    start,
    value_of,
    wait_exit,
)

pytestmark = pytest.mark.timeout(180)

REMOVED = (
    "etcdserver: the member has been permanently removed from the cluster",
    "etcdserver: the data-dir used by this member must be removed.",
)


def change(via: Member, method: str, rest: str, body: dict[str, Any] | None = None) -> None:
    """Make one membership change, and retry while the cluster responds with 500."""

    def made() -> bool:
        status, response = members_request(via, method, rest, body)
        assert status in (201, 204, 500), response
        return status != 500

    wait_until(f"{method} {rest}", made)


def test_removed_member_exits_and_cannot_restart(tmp_path: Path) -> None:
    async def two_of_three_are_removed(cluster: ProcessCluster) -> list[int]:
        changes = MembershipChanges(cluster, random.Random(1))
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
            done = run_member(cluster.member(number))
            assert done.returncode == 0, "a peer or its own log reports the removal"
            assert all(done.stderr.count(line) == 1 for line in REMOVED)


def test_last_member_exits_when_removed_without_strict_reconfig_check(
    start_cluster: StartCluster,
) -> None:
    (last,) = start_cluster(1, "--strict-reconfig-check=false").members
    change(last, "DELETE", "/" + members_of(last)[0]["id"])
    assert wait_exit(last) == 0
    done = run_member(last)
    assert done.returncode == 0
    assert all(done.stderr.count(line) == 1 for line in REMOVED)


def test_a_wiped_member_has_to_be_replaced(start_cluster: StartCluster) -> None:
    """The votes and acknowledgements made under its ID were lost with its disk."""
    cluster = start_cluster(3)
    wiped, via = cluster.followers()[0], cluster.leader()
    put(via, "k", "kept")
    wiped.kill()
    shutil.rmtree(wiped.data_dir)
    for state in ("new", "existing"):
        wiped.initial_cluster_state = state
        done = run_member(wiped)
        assert done.returncode == 1
        assert "has already been bootstrapped" in done.stderr
    ids = {member["name"]: member["id"] for member in members_of(via)}
    change(via, "DELETE", "/" + ids[wiped.name])
    change(via, "POST", "", {"peerURLs": [wiped.peer_url]})
    start(wiped)
    wait_until("it has caught up", lambda: value_of(wiped, "k") == "kept")


def test_cluster_stays_writable_while_all_peer_urls_change(start_cluster: StartCluster) -> None:
    """All updates precede the first restart, as in etcd's guide for moving to TLS."""
    members = start_cluster(3).members
    ids = {member["name"]: member["id"] for member in members_of(members[0])}

    def wait_for_write(via: Member) -> None:
        wait_until("a write succeeds", lambda: via.call("PUT", "/v2/keys/k").status in (200, 201))

    for member, port in zip(members, free_ports(3), strict=True):
        member.peer_url = f"http://{member.host}:{port}"
        change(members[0], "PUT", "/" + ids[member.name], {"peerURLs": [member.peer_url]})
    for member in members:
        wait_for_write(member)
    for member in members:
        member.kill()
        start(member)
        wait_for_write(member)


def test_joining_fails_if_the_member_list_does_not_match(
    start_cluster: StartCluster, tmp_path: Path
) -> None:
    (host,) = start_cluster(1).members
    newcomer = new_member(tmp_path, "x")
    newcomer.initial_cluster_state = "existing"
    newcomer.initial_cluster = f"x={newcomer.peer_url},m1={host.peer_url}"
    done = run_member(newcomer)
    assert done.returncode == 1
    assert re.search(
        r"C \| etcdmain: error validating peerURLs \{ClusterID:[0-9a-f]+ Members:\[&\{ID:.* "
        r"RemovedMemberIDs:\[\]\}: member count is unequal",
        done.stderr,
    )
    assert not newcomer.data_dir.exists() or not list(newcomer.data_dir.glob("member/wal/*.wal"))


@pytest.mark.realetcd
def test_joining_an_etcd_cluster_fails(start_cluster: StartCluster, tmp_path: Path) -> None:
    (host,) = start_cluster(1, command=ETCD).members
    newcomer = new_member(tmp_path, "x")
    newcomer.initial_cluster, newcomer.extra_flags = "", (f"--join={host.client_url}",)
    before = host.call("GET", "/v2/members").body
    assert run_member(newcomer).returncode == 1
    assert host.call("GET", "/v2/members").body == before
    newcomer.extra_flags = ()
    newcomer.initial_cluster_state = "existing"
    newcomer.initial_cluster = f"x={newcomer.peer_url},m1={host.peer_url}"
    change(host, "POST", "", {"peerURLs": [newcomer.peer_url]})
    done = run_member(newcomer)
    assert done.returncode == 1
    assert re.search(
        "incomptible with current running cluster|cluster of etcd members", done.stderr
    )

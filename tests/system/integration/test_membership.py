"""Members come and go while clients write: real processes, and the command line tool of etcd."""

from __future__ import annotations

import asyncio
import random
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from jepsen_like.cluster.members import ETCD, Member, wait_until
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
    """One change of the members; repeated while the cluster holds it for too early."""

    def made() -> bool:
        status, response = members_request(via, method, rest, body)
        assert status in (201, 204, 500), response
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
            done = run_member(cluster.member(number))
            assert done.returncode == 0, "it is told, or reads it in its own log"
            assert all(done.stderr.count(line) == 1 for line in REMOVED)


def test_the_last_member_ends_when_it_is_removed_without_the_check(
    start_cluster: StartCluster,
) -> None:
    (last,) = start_cluster(1, "--strict-reconfig-check=false").members
    change(last, "DELETE", "/" + members_of(last)[0]["id"])
    assert wait_exit(last) == 0
    done = run_member(last)
    assert done.returncode == 0
    assert all(done.stderr.count(line) == 1 for line in REMOVED)


def test_a_wiped_member_has_to_be_replaced(start_cluster: StartCluster) -> None:
    """Its id stands for promises that went with its disk."""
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


def test_joining_needs_the_right_cluster(start_cluster: StartCluster, tmp_path: Path) -> None:
    (host,) = start_cluster(1).members
    stranger = new_member(tmp_path, "x")
    stranger.initial_cluster_state = "existing"
    stranger.initial_cluster = f"x={stranger.peer_url},m1={host.peer_url}"
    done = run_member(stranger)
    assert done.returncode == 1
    assert re.search(
        r"C \| etcdmain: error validating peerURLs \{ClusterID:[0-9a-f]+ Members:\[&\{ID:.* "
        r"RemovedMemberIDs:\[\]\}: member count is unequal",
        done.stderr,
    )
    assert not stranger.data_dir.exists() or not list(stranger.data_dir.glob("member/wal/*.wal"))


@pytest.mark.realetcd
def test_a_cluster_of_etcd_members_is_no_place_to_join(
    start_cluster: StartCluster, tmp_path: Path
) -> None:
    (host,) = start_cluster(1, command=ETCD).members
    stranger = new_member(tmp_path, "x")
    stranger.initial_cluster, stranger.extra_flags = "", (f"--join={host.client_url}",)
    before = host.call("GET", "/v2/members").body
    assert run_member(stranger).returncode == 1
    assert host.call("GET", "/v2/members").body == before
    stranger.extra_flags = ()
    stranger.initial_cluster_state = "existing"
    stranger.initial_cluster = f"x={stranger.peer_url},m1={host.peer_url}"
    change(host, "POST", "", {"peerURLs": [stranger.peer_url]})
    done = run_member(stranger)
    assert done.returncode == 1
    assert re.search(
        "incomptible with current running cluster|cluster of etcd members", done.stderr
    )

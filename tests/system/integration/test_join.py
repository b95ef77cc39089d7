"""`--join` with real processes: members join and rejoin with one command line."""

import shlex
import shutil
from functools import partial
from pathlib import Path

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, Member, call, wait_until
from tests.server.transport.authority import Authority
from tests.system.integration.conftest import NewCluster, StartCluster
from tests.system.integration.support import (
    TIMEOUT_FLAGS,
    kvraftctl,
    log_of,
    members_of,
    put,
    run,
    run_member,
    start,
    tls_flags,
)

pytestmark = pytest.mark.timeout(180)


@pytest.fixture
def cluster(new_cluster: NewCluster) -> Cluster:
    """One running member, and two that are to join; each is given all client URLs."""
    cluster = new_cluster(3)
    first, *_ = cluster.members
    first.initial_cluster = f"{first.name}={first.peer_url}"
    put(start(first), "k", "kept")
    for member in cluster.members:
        member.initial_cluster = ""
        member.extra_flags = (f"--join={','.join(one.client_url for one in cluster.members)}",)
    return cluster


def is_caught_up(member: Member) -> bool:
    """Whether the member has the key, and lists each member once by name."""
    names = sorted(one["name"] for one in members_of(member))
    return names == ["m1", "m2", "m3"] and member.call("GET", "/v2/keys/k").status == 200


def test_two_members_join_at_once_and_any_member_rejoins_after_disk_loss(cluster: Cluster) -> None:
    _, *joining = cluster.members
    for member in joining:
        member.start()
    for member in joining:
        member.wait_ready()
        wait_until("the member has caught up", partial(is_caught_up, member))
    for member in cluster.members:
        wait_until("all members are voters", partial(all_vote, cluster))
        member.kill()
        shutil.rmtree(member.data_dir)
        start(member)
        wait_until("the member has rejoined", partial(is_caught_up, member))


def all_vote(cluster: Cluster) -> bool:
    metrics: bytes = call(cluster.leader().client_url, "GET", "/metrics").body
    return b"\nkvraft_voters 3\n" in metrics


def test_interrupted_join_completes_after_a_restart(cluster: Cluster) -> None:
    """The member is killed as soon as the cluster lists it."""
    first, second, _ = cluster.members
    second.start()
    wait_until("the member is listed", lambda: len(members_of(first)) == 2)
    second.kill()
    start(second)
    wait_until("the member has a name", lambda: all(one["name"] for one in members_of(first)))
    assert sorted(one["name"] for one in members_of(first)) == ["m1", "m2"]


def test_join_is_ignored_if_the_member_has_data(cluster: Cluster) -> None:
    first, *_ = cluster.members
    before = members_of(first)
    first.kill()
    first.extra_flags = ("--join=http://127.0.0.1:1",)
    start(first)
    assert members_of(first) == before


def test_rejected_member_leaves_no_data(cluster: Cluster) -> None:
    first, second, _ = cluster.members
    second.name = first.name
    done = run_member(second)
    assert done.returncode == 1
    assert "is still running; stop it, or choose another --name" in done.stderr
    assert not list(second.data_dir.glob("member/wal/*.wal"))
    assert len(members_of(first)) == 1


def hinted(text: str) -> list[str]:
    """The words of the last command or flag that a message suggests."""
    return shlex.split(text.split("`")[-2])


def test_joining_through_a_peer_url_fails_with_a_hint(cluster: Cluster) -> None:
    first, second, _ = cluster.members
    second.extra_flags = (f"--join={first.peer_url}",)
    done = run_member(second)
    assert done.returncode == 1
    assert f"is a peer URL; use client URLs: --join {first.client_url}\n" in done.stderr


def test_one_of_two_processes_with_the_same_name_joins(tmp_path: Path) -> None:
    with Cluster(KVRAFT, 3, tmp_path) as cluster:
        first, *twins = cluster.members
        first.initial_cluster = f"{first.name}={first.peer_url}"
        first.extra_flags = ("--strict-reconfig-check=false",)  # the check would serialize them
        for twin in twins:
            twin.name, twin.initial_cluster = "twin", ""
            twin.extra_flags = (f"--join={first.client_url}",)
            twin.start()
        wait_until("both wait", lambda: all("waiting to be" in one.log_tail() for one in twins))
        first.start()
        wait_until("one exits", lambda: any("another --name" in one.log_tail() for one in twins))
        wait_until("one has joined", lambda: all(one["name"] for one in members_of(first)))
        assert sorted(one["name"] for one in members_of(first)) == ["m1", "twin"]


def test_suggested_flags_rejoin_a_member_after_disk_loss(start_cluster: StartCluster) -> None:
    cluster = start_cluster(3)
    lost = cluster.followers()[0]
    wait_until("all have published", lambda: all(one.knows_addresses() for one in cluster.members))
    lost.kill()
    shutil.rmtree(lost.data_dir)
    flags = hinted(run_member(lost).stderr.splitlines()[-1])
    lost.initial_cluster, lost.extra_flags = "", tuple(flags)
    assert "will add this member when it starts." in run_member(lost, "--check").stdout
    start(lost)
    reservation = f"/v2/keys/_kvraft-joining-{lost.name.encode().hex()}?quorum=true"
    wait_until("the name is released", lambda: lost.call("GET", reservation).status == 404, 20)


def test_member_with_a_new_peer_url_updates_its_record(cluster: Cluster) -> None:
    """The moved member must vote: a two-member cluster has no quorum for the update without it."""
    first, second, spare = cluster.members
    start(second)
    metrics = partial(first.call, "GET", "/metrics")
    wait_until("both vote", lambda: b"\nkvraft_voters 2\n" in metrics().body)

    def is_recorded() -> bool:
        return [second.peer_url] in [one["peerURLs"] for one in members_of(first)]

    shutil.copytree(second.data_dir, spare.data_dir)
    assert "is a copy of its data" in run_member(spare).stderr

    second.kill()
    second.peer_url, spare.peer_url = spare.peer_url, second.peer_url
    second.start()
    wait_until("the member has updated its record", is_recorded)
    wait_until("the member has applied the update", lambda: members_of(second) == members_of(first))

    second.kill()
    second.peer_url, second.extra_flags = spare.peer_url, ()
    start(second)
    assert not is_recorded()
    _, *words = hinted(log_of(second))
    assert kvraftctl(*TIMEOUT_FLAGS, *words).returncode == 0
    wait_until("the record is updated", is_recorded)


def test_join_works_with_separate_client_and_peer_cas(tmp_path: Path) -> None:
    clients, members = Authority(tmp_path, "clients"), Authority(tmp_path, "members")
    peer, served = members.issue("peer", "127.0.0.1"), clients.issue("served", "127.0.0.1")
    with Cluster(KVRAFT, 2, tmp_path) as cluster:
        first, second = cluster.members
        for member in cluster.members:
            member.client_url = member.client_url.replace("http:", "https:")
            member.peer_url = member.peer_url.replace("http:", "https:")
            member.context = clients.context(served)
            member.extra_flags = (*tls_flags(served), *tls_flags(peer, "peer-"))
        first.initial_cluster, second.initial_cluster = f"{first.name}={first.peer_url}", ""
        start(first)
        second.extra_flags += ("--join", first.client_url)
        untrusted = ("--cert-file", peer.cert_file, "--key-file", peer.key_file)
        checked = run_member(second, *untrusted, "--check")
        assert checked.returncode == 1
        assert "--trusted-ca-file of the running members" in checked.stdout
        start(second)

        backup = ["backup", "-C", first.client_url, "--ca-file", str(clients.file), "--out"]
        words = hinted(run(*KVRAFT, *backup, str(tmp_path / "backup")).stderr)[1:]
        files = {"CERT.pem": served.cert_file, "KEY.pem": served.key_file}
        assert run(*KVRAFT, *(files.get(word, word) for word in words)).returncode == 0

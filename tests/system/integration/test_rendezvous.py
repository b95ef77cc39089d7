"""`--join` with `--initial-cluster`: the first start, lost disks, and waiting."""

import shutil
import signal
from functools import partial
from pathlib import Path

import pytest

from jepsen_like.cluster.members import Cluster, Member, free_ports, wait_until
from tests.server.transport.authority import Authority
from tests.system.integration.conftest import NewCluster
from tests.system.integration.support import (
    kvraftctl,
    put,
    run_member,
    start,
    tls_flags,
    value_of,
    wait_for_log,
)

pytestmark = pytest.mark.timeout(300)


def joining(cluster: Cluster) -> list[Member]:
    for member in cluster.members:
        member.extra_flags += (f"--join={','.join(one.client_url for one in cluster.members)}",)
    return cluster.members


def lose_disk(member: Member) -> None:
    member.kill()
    shutil.rmtree(member.data_dir)
    member.log_file.unlink()


def wait_until_all_vote(cluster: Cluster) -> None:
    def has_three_voters(member: Member) -> bool:
        return member.ready() and b"\nkvraft_voters 3\n" in member.call("GET", "/metrics").body

    for member in cluster.members:
        wait_until(f"{member.name} counts three voters", partial(has_three_voters, member))


def test_bootstrap_survives_a_crash_after_the_founder_has_decided(
    new_cluster: NewCluster,
) -> None:
    founder, second, third = joining(cluster := new_cluster(3))
    for member in (founder, second):
        member.start()
        wait_for_log(member, "not bootstrapping: m3 may have data")
    assert second.terminate() == -signal.SIGTERM
    second.log_file.unlink()
    founder.kill()
    for member in (second, third):
        member.start()
        wait_for_log(member, "not bootstrapping: m1 may have data")
    # The others cannot connect to this founder, so they crash before they receive its decision.
    start_flags = founder.extra_flags
    founder.extra_flags += (f"--listen-peer-urls=http://127.0.0.1:{free_ports(1)[0]}",)
    founder.start()
    wait_for_log(founder, "starting member")
    cluster.kill()
    founder.extra_flags = start_flags
    cluster.start()
    assert not any((member.data_dir / "bootstrap-seed").exists() for member in cluster.members)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flag", "reason"),
    [
        ("--initial-cluster-token=other", "--initial-cluster or its token differs"),
        ("--advertise-client-urls=http://127.0.0.1:1", "may lead to a cluster"),
    ],
)
def test_flags_that_disagree_prevent_the_bootstrap(
    new_cluster: NewCluster, flag: str, reason: str
) -> None:
    founder, second = joining(new_cluster(2))
    second.extra_flags += (flag,)
    second.start()
    wait_for_log(second, "m1 may have data")
    assert reason in run_member(founder, "--check").stdout
    founder.start()
    wait_for_log(founder, reason)
    assert not (founder.data_dir / "member").exists()


@pytest.mark.slow
def test_suggested_force_new_cluster_recovers_from_a_lost_majority(new_cluster: NewCluster) -> None:
    *lost, survivor = joining(cluster := new_cluster(3))
    cluster.start()
    put(survivor, "k", "kept")
    for member in lost:
        lose_disk(member)
    survivor.kill()
    for member in lost:
        member.start()
        wait_for_log(member, "run kvraft force-new-cluster")
    start(survivor, "--force-new-cluster")
    wait_until_all_vote(cluster)
    assert [value_of(member, "k") for member in lost] == ["kept", "kept"]


@pytest.mark.slow
def test_outdated_member_lists_do_not_bootstrap_a_second_cluster(new_cluster: NewCluster) -> None:
    first, *_ = joining(cluster := new_cluster(3))
    cluster.start()
    first.kill()
    first.extra_flags += (f"--initial-cluster=m1={first.peer_url}", f"--join={first.client_url}")
    start(first)
    wait_for_log(first, "to --initial-cluster, and the client URLs to --join")
    lose_disk(first)
    first.start()
    wait_for_log(first, "not bootstrapping: a member of the running cluster")
    assert not (first.data_dir / "member").exists()


@pytest.mark.slow
def test_a_replaced_member_is_ready_only_as_a_voter(new_cluster: NewCluster) -> None:
    lost, *_ = joining(cluster := new_cluster(3))
    cluster.start()
    lose_disk(lost)
    start(lost)
    wait_until("it is ready", lambda: lost.call("GET", "/readyz").status == 200)
    assert b"\nkvraft_voters 3\n" in lost.call("GET", "/metrics").body


@pytest.mark.slow
def test_bootstrap_and_rejoin_work_with_mutual_tls_auth_and_v3(
    new_cluster: NewCluster, tmp_path: Path
) -> None:
    ca = Authority(tmp_path)
    files = ca.issue("peer", "127.0.0.1")
    (password := tmp_path / "password").write_text("secret\r\n")
    flags = ("--enable-v3", f"--join-password-file={password}", *tls_flags(files, "peer-"))
    cluster = new_cluster(3, *flags)
    for member in cluster.members:
        member.peer_url = member.peer_url.replace("http:", "https:")
        member.initial_cluster = member.initial_cluster.replace("http:", "https:")
    founder, second, _ = joining(cluster)
    assert "will wait until it can join or bootstrap" in run_member(founder, "--check").stdout
    cluster.start()
    put(founder, "k", "kept")
    kvraftctl("--endpoints", second.client_url, "user", "add", "root:secret")
    for words in ("role add guest", "role grant guest --read --path /k", "auth enable"):
        kvraftctl("--endpoints", second.client_url, *words.split())
    lose_disk(founder)
    wait_until("--check passes", lambda: "will add this" in run_member(founder, "--check").stdout)
    rejected = run_member(founder, "--join-password-file=")
    assert (rejected.returncode, "pass the root password" in rejected.stderr) == (1, True)
    start(founder)
    wait_until_all_vote(cluster)
    assert value_of(founder, "k") == "kept"


@pytest.mark.slow
def test_a_member_rejoins_a_cluster_that_has_exceeded_its_quota(new_cluster: NewCluster) -> None:
    first, _, lost = joining(cluster := new_cluster(3, "--quota-backend-bytes=20000"))
    cluster.start()
    for member in cluster.members:
        while member.call("POST", "/v2/keys/full", {"value": ""}).status == 201:
            pass
    assert first.call("POST", "/v2/keys/full", {"value": ""}).body["errorCode"] == 111
    lose_disk(lost)
    start(lost)
    wait_until_all_vote(cluster)

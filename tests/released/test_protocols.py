"""Members of the previous release work beside today's; older members and observers are refused."""

import subprocess

import pytest

from jepsen_like.cluster import released
from jepsen_like.cluster.members import KVRAFT, Cluster, wait_until
from tests.released.members import restart, run_kvraft, run_under_leader
from tests.released.v3_contents import V3, call

TOO_OLD = "4a9ee21e"  # 0.17.0
REFUSAL = f"protocol 2, but its peer speaks 1; upgrade the older one to {released.PREVIOUS} first"
CTL = "kvraft_cli.main"
TTL_S = 600
STALE_S = 3  # a stored deadline that is this old differs from a current one

pytestmark = [pytest.mark.released, pytest.mark.timeout(300)]


def command_of(commit, tmp_path):
    released.unpack(tmp_path / "old", commit)
    return released.command(tmp_path / "old")


def wait_for_refusal(members):
    for member in members:
        wait_until("it logs the refusal", lambda one=member: REFUSAL in one.log_file.read_text())


def members_at(member):
    return member.call("GET", "/v2/members").body["members"]


def value_at(member):
    return member.call("GET", "/v2/keys/k?quorum=true").body["node"]["value"]


@pytest.mark.ci
def test_an_older_member_is_refused_until_it_is_upgraded(tmp_path):
    with Cluster(KVRAFT, 3, tmp_path) as cluster:
        old, *others = cluster.start().members
        old.terminate()
        old.command = command_of(TOO_OLD, tmp_path)
        old.start()
        wait_for_refusal(cluster.members)
        for member in others:
            member.wait_ready()
            assert member.call("PUT", "/v2/keys/k", {"value": member.name}).status in (200, 201)
            assert member.log_file.read_text().count(REFUSAL) == 1
        assert old.call("GET", "/v2/keys/k").status != 200
        restart(old)
        old.wait_ready()
        assert value_at(old) == others[-1].name


@pytest.mark.slow
def test_a_member_that_has_skipped_a_release_is_refused_and_can_go_back(tmp_path):
    old = command_of(TOO_OLD, tmp_path)
    with Cluster(old, 3, tmp_path) as cluster:
        new, other, _ = cluster.start().members
        restart(new)
        wait_for_refusal(cluster.members)
        other.wait_ready()
        assert other.call("PUT", "/v2/keys/k", {"value": "kept"}).status == 201
        assert new.call("GET", "/health").status != 200
        new.terminate()
        new.command = old
        new.start()
        new.wait_ready()
        assert value_at(new) == "kept"


@pytest.mark.slow
@pytest.mark.parametrize("way", ["--join", "member add"])
def test_a_new_member_of_an_older_cluster_exits_without_advising_a_recovery(tmp_path, way):
    with Cluster(command_of(TOO_OLD, tmp_path), 2, tmp_path) as cluster:
        old, new = cluster.members
        old.initial_cluster = f"{old.name}={old.peer_url}"
        old.start()
        old.wait_ready()
        flags = ["--initial-cluster=", f"--join={old.client_url}"]
        if way == "member add":
            run_kvraft("-C", old.client_url, "member", "add", "m2", new.peer_url, module=CTL)
            flags = ["--initial-cluster-state=existing"]
        new.command = KVRAFT
        done = subprocess.run(
            [*new.arguments(), *flags], capture_output=True, text=True, check=False
        )
        assert done.returncode == 1
        assert done.stderr.endswith(f"upgrade its cluster to {released.PREVIOUS} first\n")
        assert "force-new-cluster" not in done.stderr
        assert len(members_at(old)) == (2 if way == "member add" else 1)


@pytest.mark.slow
def test_an_older_new_member_is_refused_until_it_is_upgraded(tmp_path):
    with Cluster(KVRAFT, 2, tmp_path) as cluster:
        new, old = cluster.members
        new.initial_cluster = f"{new.name}={new.peer_url}"
        new.start()
        new.wait_ready()
        old.command = command_of(TOO_OLD, tmp_path)
        old.extra_flags = ("--initial-cluster=", f"--join={new.client_url}")
        old.start()
        wait_for_refusal(cluster.members)
        assert new.call("PUT", "/v2/keys/k", {"value": "kept"}).status == 201
        assert sorted(member["name"] for member in members_at(new)) == ["", new.name]
        restart(old)
        old.wait_ready()
        assert value_at(old) == "kept"


@pytest.mark.slow
@pytest.mark.parametrize("observer_is_old", [False, True])
def test_an_observer_and_its_source_refuse_an_older_release(tmp_path, observer_is_old):
    old = command_of(TOO_OLD, tmp_path)
    with Cluster(KVRAFT if observer_is_old else old, 2, tmp_path) as cluster:
        source, observer = cluster.members
        source.initial_cluster = observer.initial_cluster = f"{source.name}={source.peer_url}"
        source.start()
        source.wait_ready()
        assert source.call("PUT", "/v2/keys/k", {"value": "kept"}).status == 201
        observer.command = old if observer_is_old else KVRAFT
        observer.extra_flags = ("--proxy=observe",)
        observer.name = "observer"
        observer.start()
        wait_for_refusal([observer])
        assert observer.call("GET", "/v2/keys/k").status != 200
        restart(observer if observer_is_old else source)
        observer.wait_ready()
        assert value_at(observer) == "kept"


@pytest.mark.slow
def test_both_releases_see_a_renewal_under_either_leader(tmp_path):
    def ttl_s(member):
        return int(call(member, "lease/timetolive", ID=1)["TTL"])

    def renew_at_each():
        for renewer in (old, new):
            wait_until("the lease ages", lambda: ttl_s(new) < TTL_S - STALE_S)
            aged_s = ttl_s(new)
            call(renewer, "lease/keepalive", ID=1)
            assert min(map(ttl_s, cluster.members)) > aged_s

    with Cluster(KVRAFT, 3, tmp_path) as cluster:
        old, new, other = cluster.members
        old.command = command_of(released.COMMIT, tmp_path)
        for member in cluster.members:
            member.extra_flags = (V3,)
        cluster.start()
        call(new, "lease/grant", ID=1, TTL=TTL_S)
        for leaders in ([old], [new, other]):
            run_under_leader(cluster, leaders, renew_at_each)

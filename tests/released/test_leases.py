"""Lease renewals beside 0.6.0, whose members and observers read the deadlines from the log."""

import pytest

from jepsen_like.cluster import released
from jepsen_like.cluster.members import KVRAFT, Cluster, Observer, free_ports, wait_until
from tests.released.members import run_under_leader
from tests.released.v3_contents import V3, call

TTL_S = 600
STALE_S = 3  # a stored deadline that is this old is told from a current one

pytestmark = [pytest.mark.slow, pytest.mark.released, pytest.mark.timeout(300)]


@pytest.fixture
def old(tmp_path):
    released.unpack(tmp_path / "old", released.RELEASES["0.6.0"])
    return released.command(tmp_path / "old")


@pytest.fixture
def cluster(tmp_path):
    with Cluster(KVRAFT, 3, tmp_path) as cluster:
        for member in cluster.members:
            member.extra_flags = (V3, "--election-timeout=3000")
        cluster.start()
        call(cluster.members[0], "lease/grant", ID=1, TTL=TTL_S)
        yield cluster


def ttl_s(process):
    return int(call(process, "lease/timetolive", ID=1)["TTL"])


def renew(member):
    assert call(member, "lease/keepalive", ID=1)["result"]["TTL"] == str(TTL_S)


def assert_all_see_a_renewal(renewer, readers):
    wait_until("the lease ages", lambda: ttl_s(renewer) < TTL_S - STALE_S)
    aged_s = ttl_s(renewer)
    renew(renewer)
    for reader in readers:
        assert ttl_s(reader) > aged_s


def is_in_memory(cluster):
    """Only the leader counts a renewal that is not in the log."""

    def counts():
        lines = [one.call("GET", "/metrics").body.splitlines() for one in cluster.followers()]
        return [line for each in lines for line in each if "lease_renewed_total" in str(line)]

    before = counts()
    renew(cluster.leader())
    for member in cluster.members:
        ttl_s(member)  # it catches up
    return counts() == before


def test_leases_survive_a_downgrade_and_an_upgrade(cluster, old):
    members = cluster.members
    assert_all_see_a_renewal(members[0], members)
    assert is_in_memory(cluster)
    for command in (old, KVRAFT):
        for member in members:
            member.terminate()
            member.command = command
            member.start()
            cluster.wait_ready()
            if command is old and member is members[0]:  # it serves before it publishes its release
                wait_until("renewals enter the log", lambda: not is_in_memory(cluster))
            assert_all_see_a_renewal(members[1], members)
            if member is members[1]:
                for leaders in (members[:2], members[2:]):
                    run_under_leader(
                        cluster, leaders, lambda: assert_all_see_a_renewal(members[0], members)
                    )
    wait_until("renewals leave the log", lambda: is_in_memory(cluster))


def test_old_observer_reports_current_ttls(cluster, old, tmp_path):
    observer = Observer(old, "observer", tmp_path, tuple(free_ports(2)))
    observer.initial_cluster, observer.extra_flags = cluster.members[0].initial_cluster, (V3,)
    observer.start()
    try:
        observer.wait_ready()
        wait_until("renewals enter the log", lambda: not is_in_memory(cluster))
        assert_all_see_a_renewal(cluster.followers()[0], [observer, *cluster.members])
    finally:
        observer.kill()
    wait_until("renewals leave the log", lambda: is_in_memory(cluster))

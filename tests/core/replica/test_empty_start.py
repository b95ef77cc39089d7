"""What a member that starts without data may serve."""

from kvraft.core.raft.message import Append
from kvraft.core.replica.staleness import UNCONFIRMED, UNFILLED, Staleness
from tests.core.replica.replicas import ELECTION_TICKS, TIMEOUT_TICKS, Cluster


def after_running_alone(*, has_snapshot: bool = False) -> Cluster:
    """Member 3 has never had a leader. Its peers have a key."""
    cluster = Cluster(3)
    if has_snapshot:
        cluster.restart(3)
    cluster.isolate(3)
    cluster.elect(1)
    cluster.put(1, b"/a")
    cluster[3].readiness.catch_up()
    cluster.tick(2 * ELECTION_TICKS + 1)
    assert not cluster[3].readiness.accepting()
    return cluster


def test_member_serves_only_once_it_has_the_leaders_entries() -> None:
    cluster = after_running_alone()
    cluster.drop = lambda frame: type(frame) is Append and frame.to == 3
    cluster.tick(2)
    assert cluster[3].core.leader == 1
    assert not cluster[3].readiness.accepting()
    cluster.heal()
    cluster.tick(3)
    assert cluster[3].readiness.accepting()
    assert cluster.value(3, b"/a") == b"v"


def test_member_serves_no_data_if_its_leader_is_lost_before_the_catch_up() -> None:
    cluster = after_running_alone()
    cluster.heal()
    cluster.tick(3, only={1, 2})
    assert cluster.value(3, b"/a") == b"v"
    cluster.isolate(3)
    cluster.tick(TIMEOUT_TICKS)
    assert not cluster[3].readiness.accepting()


def test_only_a_member_without_a_snapshot_reports_that_it_has_no_data() -> None:
    """A restore from etcd writes a snapshot, but no entry from a leader."""
    for has_snapshot, reason in ((False, UNFILLED), (True, "")):
        replica = after_running_alone(has_snapshot=has_snapshot)[3]
        replica.core.has_filled_peer = True
        assert Staleness(replica).rejection_reason() == reason


def test_member_without_a_leader_sends_clients_away_after_the_request_timeout() -> None:
    cluster = after_running_alone()
    staleness = Staleness(cluster[3])
    assert staleness.rejection_reason() == ""
    cluster.tick(TIMEOUT_TICKS)
    assert staleness.rejection_reason() == UNCONFIRMED
    cluster.heal()
    cluster.tick(2)
    assert staleness.rejection_reason() == ""

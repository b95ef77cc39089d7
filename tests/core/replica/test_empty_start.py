"""What a member that starts without data may serve."""

from __future__ import annotations

from kvraft.core.raft.message import Append
from kvraft.core.replica.staleness import UNFILLED, Staleness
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
    assert cluster[3].readiness.auth_is_current()
    return cluster


def test_member_stops_serving_its_empty_store_once_it_has_a_leader() -> None:
    cluster = after_running_alone()
    cluster.drop = lambda frame: type(frame) is Append and frame.to == 3
    cluster.tick(2)
    assert cluster[3].core.leader == 1
    assert not cluster[3].readiness.auth_is_current()
    cluster.heal()
    cluster.tick(3)
    assert cluster[3].readiness.auth_is_current()
    assert cluster.value(3, b"/a") == b"v"


def test_member_serves_no_data_if_its_leader_is_lost_before_the_catch_up() -> None:
    cluster = after_running_alone()
    cluster.heal()
    cluster.tick(3, only={1, 2})
    assert cluster.value(3, b"/a") == b"v"
    cluster.isolate(3)
    cluster.tick(TIMEOUT_TICKS)
    assert not cluster[3].readiness.auth_is_current()
    assert cluster[3].readiness.is_replaying()


def test_only_a_member_without_a_snapshot_reports_that_it_has_no_data() -> None:
    """A restore from etcd writes a snapshot, but no entry from a leader."""
    for has_snapshot, reason in ((False, UNFILLED), (True, "")):
        replica = after_running_alone(has_snapshot=has_snapshot)[3]
        replica.core.has_filled_peer = True
        assert Staleness(replica).rejection_reason() == reason
        assert replica.readiness.auth_is_current() is has_snapshot

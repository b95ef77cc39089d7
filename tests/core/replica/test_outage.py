"""During an outage, a replica keeps no request that has timed out."""

import weakref

import pytest

from kvraft.core.replica.forwarder import ForwardOutbox
from kvraft.core.store.event import Event
from tests.core.replica.replicas import ELECTION_TICKS, TIMEOUT_TICKS, Cluster, renew


@pytest.mark.parametrize("via", [1, 2], ids=["leader", "follower"])
@pytest.mark.parametrize("delay_ticks", [0, 3 * ELECTION_TICKS], ids=["sent", "queued"])
def test_requests_that_time_out_are_freed(cluster: Cluster, via: int, delay_ticks: int) -> None:
    cluster.isolate(via)
    cluster.tick(delay_ticks)
    callbacks = weakref.WeakValueDictionary(
        write=cluster.put(via, b"/a"),
        read=cluster.read(via),
        renewal=renew(cluster, via, 1),
        change=cluster.add(via, "http://127.0.0.1:2390"),
    )
    assert len(callbacks) == 4
    cluster.tick(TIMEOUT_TICKS + ForwardOutbox.RESEND_TICKS)
    assert list(callbacks) == []


def test_writes_that_have_not_timed_out_keep_their_order(cluster: Cluster) -> None:
    cluster.isolate(2)
    cluster.tick(3 * ELECTION_TICKS)
    early = cluster.put(2, b"/early")
    cluster.tick(TIMEOUT_TICKS - 1)
    late = [cluster.put(2, b"/late", value) for value in (b"1", b"2")]
    cluster.tick()
    assert early.unavailable.definite
    cluster.heal()
    cluster.tick(2)
    assert all(isinstance(done.outcome, Event) for done in late)
    assert (cluster.value(1, b"/early"), cluster.value(1, b"/late")) == (None, b"2")

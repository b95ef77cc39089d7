"""Which leaders append a mark."""

from kvraft.core.raft.message import Append, AppendReply
from kvraft.core.store.marks import may_be_mark
from kvraft.core.store.request import decode_request
from tests.core.replica.replicas import Cluster


def marked(replica):
    """Return the indices of the marks in the log, and check their numbers."""
    entries = [entry for entry in replica.core.log.entries if may_be_mark(entry.data)]
    for sequence, entry in enumerate(entries, 1):
        assert decode_request(entry.data)[1].value.startswith(b"%d-%d-" % (sequence, entry.index))
    return [entry.index for entry in entries]


def test_mark_precedes_the_writes_that_waited_for_the_election():
    cluster = Cluster(3, writes_marks=True)
    for _ in range(50):
        cluster.put(1, b"/k")
    leader = cluster.elect(1)
    assert marked(leader) == [leader.core.term_start_index + 2]
    assert cluster[2].marks() == leader.marks()


def test_single_member_appends_no_mark():
    assert marked(Cluster(1, writes_marks=True).elect(1)) == []


def test_only_a_cold_start_appends_another_mark():
    cluster = Cluster(3, writes_marks=True)
    first = cluster.elect(1).marks().values
    cluster.incarnation += 1
    cluster.restart(2)
    cluster.tick(10)
    cluster[1].transfer_leadership(2)
    cluster.tick(10)
    write = cluster.put(2, b"/k", ttl=9)
    cluster.tick()
    assert (cluster[2].core.leader, write.outcome.node.value) == (2, b"v")
    assert cluster[2].marks().values == first

    for number in (1, 2, 3):
        cluster.restart(number)
    assert len(set(cluster.elect(3).marks().values) - set(first)) == 1


def test_next_leader_counts_a_mark_that_is_not_committed_yet():
    cluster = Cluster(3, writes_marks=True)
    # The first entry of the term is acknowledged, so that the leader sends the mark.
    cluster.drop = lambda frame: type(frame) is AppendReply and frame.index > 4
    cluster.elect(1)
    assert marked(cluster[2])[0] > cluster[2].core.commit
    cluster.isolate(1)
    cluster.tick(60)
    assert len(marked(cluster[2])) == 2


def test_next_leader_appends_a_mark_if_the_first_was_lost():
    cluster = Cluster(3, writes_marks=True)
    cluster.drop = lambda frame: type(frame) is Append
    cluster.elect(1)
    cluster.isolate(1)
    cluster.tick(60)
    assert len(marked(cluster[2])) == 1

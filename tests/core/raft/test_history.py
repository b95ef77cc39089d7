"""A member stops on proof of another history, and on nothing less."""

import pytest

from kvraft.core.raft.entry import Entry, HardState, Membership, SnapshotMeta
from kvraft.core.raft.message import Append, AppendReply, InstallSnapshot, PreVote
from kvraft.errors import HistoryDiverged
from tests.core.raft.cluster import Cluster
from tests.core.raft.drive import THREE, compact, flush, member, sent


def rolled_back(*, compacted=False):
    """Members 1 and 2 have lost ten committed entries. Member 3 has them, and is down."""
    cluster = Cluster((1, 2, 3))
    cluster.elect(1)
    images = [(host.disk, host.disk.hard_state, host.disk.entries) for host in cluster.up()[:2]]
    cluster.propose(1, *[b"lost"] * 10)
    cluster.tick()
    if compacted:
        cluster.snapshot(3)
    cluster.crash(3)
    for disk, hard_state, entries in images:
        disk.hard_state, disk.entries = hard_state, entries
    for number in (1, 2):
        cluster.hosts[number].start()
    cluster.elect(2)
    return cluster


def test_member_ahead_of_a_rolled_back_majority_stops(monkeypatch):
    monkeypatch.setattr("kvraft.core.raft.invariants.check_cluster", lambda cores: None)
    for compacted in (False, True):
        for writes in (1, 30):
            cluster = rolled_back(compacted=compacted)
            cluster.propose(2, *[b"later"] * writes)
            cluster.core(2).report_unreachable(3)
            cluster.restart(3)
            with pytest.raises(HistoryDiverged, match="leader 2 .* move it aside.* add it again"):
                cluster.tick(2)


def committed():
    """Member 1, which has committed entries 2 to 5 of terms 2, 2, 3 and 3."""
    core = member(terms=(2, 2, 3, 3), state=HardState(3, 0, 5))
    flush(core)
    return core


def append(term, previous, previous_term, commit, *terms, to=1):
    entries = [Entry(each, index, 0, b"x") for index, each in enumerate(terms, previous + 1)]
    return Append(to, 2, term, previous, previous_term, commit, entries, 0)


@pytest.mark.parametrize(
    "message",
    [
        append(4, 3, 2, 4, 4),
        append(4, 3, 2, 4, 4, 4, 4),
        append(4, 3, 2, 9, 4),
        append(4, 4, 4, 4),
        append(4, 5, 4, 6, 4),
        InstallSnapshot(1, 2, 4, SnapshotMeta(4, 4, THREE)),
    ],
)
def test_other_committed_entry_is_proof(message):
    with pytest.raises(HistoryDiverged):
        committed().step(message)


def test_learner_compares_the_last_entry_of_its_snapshot():
    core = member(terms=(3,), state=HardState(3, 0, 2), membership=Membership((2,), (1,)))
    flush(core)
    compact(core)
    with pytest.raises(HistoryDiverged):
        core.step(append(4, 2, 2, 2))


@pytest.mark.parametrize("compacted", [False, True])
@pytest.mark.parametrize(
    "message",
    [
        append(3, 1, 1, 1, 2, 2),  # delayed or repeated
        append(3, 2, 2, 5, 2, 3, 3),
        append(3, 4, 3, 5),
        append(3, 0, 0, 5),  # only solicits a reply
        append(4, 3, 2, 0),  # a probe
        InstallSnapshot(1, 2, 3, SnapshotMeta(3, 2, THREE)),
    ],
)
def test_old_messages_of_the_same_history_are_acknowledged(message, compacted):
    core = committed()
    if compacted:
        core.snapshot_taken(SnapshotMeta(5, 3, THREE))
        core.compact(5)
    core.step(message)
    assert sent(core) == [AppendReply(2, 1, message.term, 5, True, 0, 0)]


def test_delayed_append_of_a_deposed_leader_is_no_proof():
    """Figure 8 of the paper: the leader of term 4 has committed the entry of term 2."""
    for delayed in (append(3, 1, 1, 1, 3), append(3, 2, 3, 1, 3)):
        core = member(terms=(2,), state=HardState(3, 0, 1))
        core.step(PreVote(1, 3, 5, 3, 4, 2, 2))
        flush(core)
        assert (core.term, core.commit) == (3, 2)
        core.step(delayed)
        assert sent(core) == []
        assert core.log.last_term() == 2


def test_uncommitted_entries_are_replaced_as_after_a_forced_cluster():
    core = member(terms=(2, 2, 3, 3), state=HardState(3, 0, 3))
    core.step(append(4, 2, 2, 5, 2, 4, 4))
    assert sent(core) == [AppendReply(2, 1, 4, 5, True, 0, 0)]
    assert core.log.term_at(4) == 4


def test_observer_ignores_a_snapshot_of_a_stale_source():
    core = member(9, terms=(2, 3), state=HardState(3, 0, 3), membership=Membership((2,), ()))
    core.step(InstallSnapshot(9, 2, 3, SnapshotMeta(3, 2, THREE)))
    assert (core.installing, core.log.term_at(3)) == (None, 3)

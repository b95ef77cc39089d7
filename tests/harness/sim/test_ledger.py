"""Which frames may be sent, given the durable state."""

from jepsen_like.sim.ledger import DurableState
from kvraft.core.raft.entry import EMPTY_MEMBERSHIP as NO_MEMBERS
from kvraft.core.raft.entry import Entry, EntryKind, HardState, SnapshotMeta
from kvraft.core.raft.message import AppendReply, Vote, VoteReply
from kvraft.core.raft.ready import Persist

ENTRY = Entry(3, 1, int(EntryKind.NORMAL), b"")


def saved(
    state: HardState | None = None, entries: tuple[Entry, ...] = (), snapshot: int = 0
) -> DurableState:
    durable = DurableState()
    meta = SnapshotMeta(snapshot, 1, NO_MEMBERS) if snapshot else None
    durable.take(Persist(state, list(entries), meta, [], sync=True))
    return durable


def test_vote_may_be_sent_once_it_is_durable() -> None:
    for_two, own = VoteReply(2, 1, 3, True, 0, 0), Vote(2, 1, 3, 0, 0, False, 0, 0)
    assert not saved(HardState(3, 0, 0)).covers(for_two)
    assert not saved(HardState(2, 2, 0)).covers(for_two)
    assert saved(HardState(3, 2, 0)).covers(for_two)
    assert not saved(HardState(3, 2, 0)).covers(own)
    assert saved(HardState(3, 1, 0)).covers(own)


def test_vote_may_be_sent_once_a_later_term_is_durable() -> None:
    assert saved(HardState(4, 0, 0)).covers(VoteReply(2, 1, 3, True, 0, 0))


def test_entries_are_acknowledged_once_they_are_saved() -> None:
    accepted = AppendReply(2, 1, 3, 1, True, 0, 0)
    assert not saved().covers(accepted)
    assert saved(entries=(ENTRY,)).covers(accepted)
    assert saved(snapshot=1).covers(accepted)


def test_entries_replaced_by_a_later_leader_need_not_be_durable() -> None:
    """Both leaders' entries came in one batch: only the outcome is written."""
    accepted = AppendReply(2, 1, 3, 4, True, 0, 0)
    assert saved(entries=(Entry(4, 1, int(EntryKind.NORMAL), b""),)).covers(accepted)
    assert not saved(entries=(ENTRY,)).covers(accepted)


def test_a_rejection_needs_no_durable_state() -> None:
    assert saved().covers(VoteReply(2, 1, 3, False, 0, 0))
    assert saved().covers(AppendReply(2, 1, 3, 7, False, 0, 0))

"""Helpers that build a single consensus core and process its output."""

import random
from typing import Any

from kvraft.core.raft.core import RaftCore, Randomness, Role
from kvraft.core.raft.entry import Entry, HardState, Membership, SnapshotMeta
from kvraft.core.raft.message import Append, AppendReply, HeartbeatReply, PreVoteReply, VoteReply
from kvraft.core.raft.ready import Ready
from kvraft.core.raft.settings import RaftSettings
from kvraft.lib.limits import ENTRY_OVERHEAD_BYTES

THREE = Membership((1, 2, 3), ())


def member(
    me: int = 1,
    *,
    terms: tuple[int, ...] = (),
    state: HardState | None = None,
    membership: Membership = THREE,
    settings: RaftSettings | None = None,
    rng: Randomness | None = None,
) -> RaftCore:
    """A core whose log holds entries of these terms from index 2 on."""
    entries = [Entry(term, index, 0, b"x") for index, term in enumerate(terms, 2)]
    return RaftCore(
        settings or RaftSettings(me),
        rng or random.Random(me),
        hard_state=state or HardState(max((1, *terms)), 0, 1),
        snapshot=SnapshotMeta(1, 1, membership),
        entries=entries,
        applied=1,
    )


def flush(core: RaftCore) -> list[Ready]:
    """Process every Ready of the core, with a disk that never fails."""
    done = []
    while core.has_ready():
        ready = core.ready()
        done.append(ready)
        if ready.persist is not None:
            core.persisted(ready.persist)
        if ready.committed:
            core.applied_to(ready.committed[-1].index)
    return done


def sent(core: RaftCore) -> list[object]:
    """All messages that the core sends, including those that wait for a write."""
    messages: list[object] = []
    for ready in flush(core):
        messages += ready.messages
        messages += ready.persist.after if ready.persist is not None else []
    return messages


def elected(**options: object) -> RaftCore:
    """Member 1 as leader of term 2, before any follower has acknowledged an entry."""
    return elect(member(**options))


def elect(core: RaftCore) -> RaftCore:
    """Member 1 wins the next term with the vote of member 2."""
    core.campaign()
    flush(core)
    core.step(PreVoteReply(1, 2, core.term + 1, True, 0, 0))
    flush(core)
    core.step(VoteReply(1, 2, core.term, True, 0, 0))
    flush(core)
    return core


def leading(**options: object) -> RaftCore:
    """Like `elected`, but after the leader's first entry is committed."""
    core = elected(**options)
    core.step(AppendReply(1, 2, core.term, core.log.last, True, 0, 0))
    flush(core)
    assert core.role is Role.LEADER
    assert core.commit == core.log.last
    return core


def sent_to(core: RaftCore, to: int, kind: type) -> list[Any]:
    """The messages of one kind that the core sends to one member."""
    return [message for message in sent(core) if type(message) is kind and message.to == to]


def append(previous: int, *payloads: bytes, commit: int = 1, term: int = 1) -> Append:
    """An append from member 2 to member 1, in a log whose entries all have term 1."""
    entries = [Entry(1, index, 0, data) for index, data in enumerate(payloads, previous + 1)]
    return Append(1, 2, term, previous, 1, commit, entries, 0)


def acknowledge(core: RaftCore, sender: int, index: int | None = None) -> None:
    """The leader receives a member's acknowledgement, by default of its whole log."""
    core.step(AppendReply(1, sender, core.term, index or core.log.last, True, 0, 0))


def heartbeat_reply(core: RaftCore, sender: int) -> None:
    core.step(HeartbeatReply(1, sender, core.term, 0))


def tick(core: RaftCore, count: int = 1, *responsive: int) -> None:
    """Time passes; these members reply to each heartbeat."""
    for _ in range(count):
        core.tick()
        for sender in responsive:
            heartbeat_reply(core, sender)


def compact(core: RaftCore) -> SnapshotMeta:
    """Take a snapshot of all applied entries, and drop them."""
    meta = SnapshotMeta(core.applied, core.log.term_at(core.applied), core.membership)
    core.snapshot_taken(meta)
    core.compact(meta.index)
    return meta


def sized(size: int) -> bytes:
    """The payload of an entry that counts as this many bytes."""
    return bytes(size - ENTRY_OVERHEAD_BYTES)

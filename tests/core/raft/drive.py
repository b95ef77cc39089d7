"""Helpers that build a single consensus core and process its output."""

from __future__ import annotations

import random

from kvraft.core.raft.core import RaftCore, Role
from kvraft.core.raft.entry import Entry, HardState, Membership, SnapshotMeta
from kvraft.core.raft.message import AppendReply, PreVoteReply, VoteReply
from kvraft.core.raft.ready import Ready
from kvraft.core.raft.settings import RaftSettings

THREE = Membership((1, 2, 3), ())


def member(
    me: int = 1,
    *,
    terms: tuple[int, ...] = (),
    state: HardState | None = None,
    membership: Membership = THREE,
    settings: RaftSettings | None = None,
) -> RaftCore:
    """A core whose log holds entries of these terms from index 2 on."""
    entries = [Entry(term, index, 0, b"x") for index, term in enumerate(terms, 2)]
    return RaftCore(
        settings or RaftSettings(me),
        random.Random(me),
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
    core = member(**options)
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

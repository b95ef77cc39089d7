"""Removed members: when the others may tell them of it, and when they may stop.

A removed member was part of the majority that committed its removal, and may be the only one that
knows of the commit. So another member tells it only once it has that knowledge on its own disk. The
removed member stops once every majority of the remaining voters includes one that has told it. If
its own log lacks the removal, it does not know these voters, and waits for a few election timeouts
instead. A removed member that reaches no other one goes on running, and answers.

No I/O; time comes with the calls.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvraft.core.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Sequence

ELECTIONS_BEFORE_LEAVING = 3
"""Election timeouts: within two, all members that need a leader have asked for votes."""
TICKS_BEFORE_LEAVING = 2
"""So that answers and frames under way still leave."""


class Removals:
    """The removals that one member knows of, others' and its own."""

    def __init__(self, own_id: int, election_ns: int, tick_ns: int) -> None:
        self.rejected: frozenset[int] = frozenset()
        """Members whose removal this one has saved since its start: told, and not listened to."""
        self.own_ns: int | None = None
        """When this member learnt that it has been removed itself."""
        self._own_is_applied = False
        self._own_id = own_id
        self._election_ns = election_ns
        self._tick_ns = tick_ns
        self._unsaved: dict[int, int] = {}
        self._reported_by: set[int] = set()
        self._reported_ns: int | None = None

    # --- others -------------------------------------------------------------------------

    def applied(self, member: int, log_index: int, now_ns: int) -> None:
        """A removal has been applied at this index."""
        if member == self._own_id:
            self.own_removal_found(now_ns)
        else:
            self._unsaved[member] = log_index

    def commit_saved(self, commit: int) -> None:
        """It is on the disk that everything up to here is committed."""
        done = {member for member, index in self._unsaved.items() if index <= commit}
        if done:
            self._unsaved = {m: i for m, i in self._unsaved.items() if m not in done}
            self.rejected |= done

    def may_report(self, member: int) -> bool:
        """Whether a removed member may be refused for what it is."""
        return member not in self._unsaved

    # --- the own one --------------------------------------------------------------------

    def own_removal_found(self, now_ns: int) -> None:
        """The own removal has been found in the log or in a snapshot."""
        self._own_is_applied = True
        if self.own_ns is None:
            self.own_ns = now_ns

    def undo_own_removal(self) -> None:
        """The own removal is undone, as only the forcing of a new cluster does."""
        self.own_ns = None
        self._own_is_applied = False
        self._reported_by.clear()
        self._reported_ns = None

    def reported_by(self, by: int, now_ns: int) -> None:
        """Another member refuses this one, as it has been removed."""
        if self.own_ns is None:
            self.own_ns = now_ns
        self._reported_by.add(by)
        if self._reported_ns is None:
            self._reported_ns = now_ns

    def may_leave(self, others: Sequence[int], now_ns: int) -> bool:
        """Whether the cluster does without this member; `others` are the voters without it."""
        if self.own_ns is None:
            return False
        if not others:
            return now_ns - self.own_ns >= self._election_ns
        if self._reported_ns is None:
            return False
        waited_ns = now_ns - self._reported_ns
        silent = len(set(others) - self._reported_by)
        if silent < majority(len(others)):
            return waited_ns >= TICKS_BEFORE_LEAVING * self._tick_ns
        if self._own_is_applied:
            return False
        return waited_ns >= ELECTIONS_BEFORE_LEAVING * self._election_ns

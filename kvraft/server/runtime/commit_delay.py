"""Holds the leader's frames that no client waits for, while requests follow each other closely.

A leader sends each write twice: as an entry, and as an empty append with the commit index. For a
client that writes in a loop, the second message is about a third of the cluster's work. So during
such a run it is held briefly, and dropped if another append supersedes it. To Raft this is a slow
network. After an occasional write nothing is held, so followers apply it as early as possible.

Likewise, a linearizable read needs only a majority to reply to its heartbeat. During a run of reads
the heartbeats for the slower members are held, and each is superseded by the next. If one of the
faster members stops replying, one read waits for `HOLD_S`, and another member takes its place.

Invariant: the frames to each member stay in order.
"""

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable, Sequence
from time import monotonic
from typing import Final

from kvraft.core.raft.message import Append, Heartbeat
from kvraft.core.raft.progress import Progress
from kvraft.core.replica.forwarder import ForwardReply
from kvraft.core.replica.replica import Frame

# Frames are held for about this long, which is the event loop's shortest timer. A nearby client
# that writes in a loop usually sends its next write sooner.
HOLD_S: Final = 0.001
# Empty appends are held only after this many appends with entries in a row, each within `HOLD_S` of
# the previous commit. A shorter run does not predict another write.
MIN_RUN_APPENDS: Final = 8


class CommitDelay:
    """Filters the outgoing frames of one member."""

    def __init__(self, loop: AbstractEventLoop, send: Callable[[list[Frame]], None]) -> None:
        """`send` gets the held frames that nothing has superseded in time."""
        self._loop = loop
        self._send = send
        self._held: dict[int, Frame] = {}  # by recipient
        self._timer: TimerHandle | None = None
        self._committed_s = 0.0  # when the last empty append was due
        self._run_appends = 0
        self._heartbeat_s = 0.0  # when the last heartbeat round began
        # These members have recently forwarded writes. Their clients wait for the commit index, so
        # appends to them are never held.
        self._forwarders: set[int] = set()

    def filter(
        self, frames: list[Frame], now_s: float, voters: Sequence[Progress] = ()
    ) -> list[Frame]:
        """Return the frames to send now. `voters` are the other voters, if this member leads."""
        held = self._held
        due: list[Frame] = []
        is_read_run = now_s - self._heartbeat_s < HOLD_S
        for frame in frames:
            earlier = held.pop(frame.to, None) if held else None
            if earlier is not None and type(earlier) is not type(frame):
                due.append(earlier)
            can_wait = False
            if type(frame) is Append:
                can_wait = self._can_append_wait(frame, now_s)
            elif type(frame) is Heartbeat:
                self._heartbeat_s = now_s
                can_wait = is_read_run and _is_spare(frame.to, voters)
            elif type(frame) is ForwardReply:
                self._forwarders.add(frame.to)
            if can_wait:
                held[frame.to] = frame
            else:
                due.append(frame)
        if not held:
            self.cancel()
        elif self._timer is None:
            self._timer = self._loop.call_later(HOLD_S, self._release, monotonic())
        return due

    def _can_append_wait(self, append: Append, now_s: float) -> bool:
        if append.entries:
            is_run = now_s - self._committed_s < HOLD_S
            self._run_appends = self._run_appends + 1 if is_run else 0
            return False
        self._committed_s = now_s
        return self._run_appends >= MIN_RUN_APPENDS and append.to not in self._forwarders

    def tick(self) -> None:
        """Forget who has forwarded writes; a member that continues is noted again."""
        self._forwarders.clear()

    def cancel(self) -> None:
        """Drop the held frames."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._held.clear()

    def _release(self, held_since_s: float) -> None:
        if monotonic() - held_since_s < HOLD_S / 2:
            # uvloop counts whole milliseconds, so on a busy loop the timer may expire at once.
            self._timer = self._loop.call_later(HOLD_S, self._release, held_since_s - HOLD_S)
            return
        frames = list(self._held.values())
        self.cancel()
        self._send(frames)


def _is_spare(member: int, voters: Sequence[Progress]) -> bool:
    """Whether the leader has a majority with the voters whose replies are ahead of this member's.

    Among voters that have replied to the same round, the earlier in the list is ahead.
    """
    ranked = sorted(voters, key=lambda voter: -voter.read_round)
    needed = [voter.member for voter in ranked[: (len(voters) + 1) // 2]]
    return bool(needed) and member not in needed

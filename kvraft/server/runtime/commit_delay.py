"""Lets a new commit index travel with the next entries, while writes follow each other closely.

A leader sends each write twice: as an entry, and as an empty append with the commit index. For a
client that writes in a loop, the second message is about a third of the cluster's work. So during
such a run it is held briefly, and dropped if another append supersedes it. To Raft this is a slow
network. After an occasional write nothing is held, so followers apply it as early as possible.

Invariant: the frames to each member stay in order.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from typing import Final

from kvraft.core.raft.message import Append
from kvraft.core.replica.forwarder import ForwardReply
from kvraft.core.replica.replica import Frame

HOLD_S: Final = 0.001  # the event loop's shortest timer; a nearby client's next write comes sooner
MIN_RUN_APPENDS: Final = 8  # each within HOLD_S of a commit; fewer do not predict another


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
        self._forwarders: set[int] = set()  # their clients wait for the commit index

    def filter(self, frames: list[Frame], now_s: float) -> list[Frame]:
        """Return the frames to send now."""
        held = self._held
        due: list[Frame] = []
        for frame in frames:
            earlier = held.pop(frame.to, None) if held else None
            if type(frame) is not Append:
                if earlier is not None:
                    due.append(earlier)
                if type(frame) is ForwardReply:
                    self._forwarders.add(frame.to)
            elif frame.entries:
                if now_s - self._committed_s < HOLD_S:
                    self._run_appends += 1
                else:
                    self._run_appends = 0
            else:
                self._committed_s = now_s
                if self._run_appends >= MIN_RUN_APPENDS and frame.to not in self._forwarders:
                    held[frame.to] = frame
                    continue
            due.append(frame)
        if not held:
            self.cancel()
        elif self._timer is None:
            self._timer = self._loop.call_later(HOLD_S, self._release)
        return due

    def tick(self) -> None:
        """Forget who has forwarded writes; a member that continues is noted again."""
        self._forwarders.clear()

    def cancel(self) -> None:
        """Drop the held frames."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._held.clear()

    def _release(self) -> None:
        frames = list(self._held.values())
        self.cancel()
        self._send(frames)

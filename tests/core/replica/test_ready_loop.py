"""The Ready loop when there is no space for a snapshot."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvraft.core.raft.entry import Membership, SnapshotMeta
from kvraft.core.replica import limits
from kvraft.core.replica.ready_loop import ReadyLoop, SnapshotTask
from kvraft.core.replica.replica import SnapshotJob
from kvraft.errors import DiskFull

META = SnapshotMeta(1, 1, Membership((1,), ()))


class Silent:
    """Takes any call, and says nothing."""

    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *_, **__: None


class Timer(Silent):
    """Notes how long the loop wants to wait."""

    def __init__(self) -> None:
        self.delays_s: list[float] = []

    def now_s(self) -> float:
        return 0.0

    def later(self, seconds: float, call: Callable[[], Any]) -> None:
        self.delays_s.append(seconds)


def test_attempts_at_a_snapshot_become_rarer_while_there_is_no_space() -> None:
    timer = Timer()
    loop = ReadyLoop(Silent(), Silent(), timer, Silent(), max_snapshots=1, max_wals=1)
    attempt = SnapshotTask(timer, SnapshotJob(META, iter(())), Silent().on_done)

    def pause_s(error: DiskFull) -> float:
        loop._on_snapshot_done(attempt, error)
        return timer.delays_s[-1]

    pauses_s = [pause_s(DiskFull("full")) for _ in range(9)]
    assert pauses_s[0] == limits.SNAPSHOT_RETRY_S
    assert pauses_s == sorted(pauses_s)
    assert pauses_s[-2:] == [limits.SNAPSHOT_MAX_RETRY_S] * 2
    loop._on_snapshot_done(attempt, None)
    assert pause_s(DiskFull("full again")) == limits.SNAPSHOT_RETRY_S

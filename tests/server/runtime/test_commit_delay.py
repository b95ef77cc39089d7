"""When a commit index or a heartbeat is held, and when it is sent at once."""

import asyncio
from unittest.mock import Mock

import pytest

from kvraft.core.raft.entry import Entry
from kvraft.core.raft.message import Append, Heartbeat, ReadReply
from kvraft.core.raft.progress import Progress
from kvraft.core.replica.forwarder import ForwardReply, ForwardVerdict
from kvraft.server.runtime.commit_delay import HOLD_S, MIN_RUN_APPENDS, CommitDelay

pytestmark = pytest.mark.asyncio


def entries(to, index):
    return Append(to, 1, 1, index - 1, 1, index - 1, [Entry(1, index, 0, b"x")], 0)


def commit(to, index):
    return Append(to, 1, 1, index, 1, index, [], 0)


class Leader:
    """Writes to the followers 2 and 3."""

    def __init__(self):
        self.released = asyncio.Queue()
        self.delay = CommitDelay(asyncio.get_running_loop(), self.released.put_nowait)
        self.now_s = 100.0
        self.index = 0

    def write(self, after_s=HOLD_S / 2):
        """Return the followers that are sent the commit index at once."""
        self.index += 1
        self.now_s += after_s
        frames = [entries(2, self.index), entries(3, self.index)]
        assert self.delay.filter(frames, self.now_s) == frames
        frames = [commit(2, self.index), commit(3, self.index)]
        return [frame.to for frame in self.delay.filter(frames, self.now_s)]

    def begin_run(self):
        for _ in range(MIN_RUN_APPENDS):
            self.write()
        assert self.write() == []


async def test_occasional_writes_and_short_runs_are_committed_at_once():
    leader = Leader()
    for _ in range(20):
        assert leader.write(after_s=2 * HOLD_S) == [2, 3]
        assert leader.write() == [2, 3]


async def test_only_the_last_commit_index_of_a_run_is_sent():
    leader = Leader()
    leader.begin_run()
    for _ in range(50):
        assert leader.write() == []
    assert await leader.released.get() == [commit(2, leader.index), commit(3, leader.index)]
    assert leader.released.empty()
    assert leader.write(after_s=2 * HOLD_S) == [2, 3]


@pytest.mark.parametrize(("elapsed_s", "timers"), [(0, 2), (HOLD_S, 1)])
async def test_a_timer_that_expires_early_is_restarted_once(monkeypatch, elapsed_s, timers):
    leader, loop, send, clock = Leader(), Mock(), Mock(), Mock(return_value=0.0)
    monkeypatch.setattr("kvraft.server.runtime.commit_delay.monotonic", clock)
    leader.delay = CommitDelay(loop, send)
    leader.begin_run()
    clock.return_value = elapsed_s
    for _ in range(timers):
        send.assert_not_called()
        _, callback, *args = loop.call_later.call_args.args
        callback(*args)
    send.assert_called_once_with([commit(2, leader.index), commit(3, leader.index)])


async def test_another_frame_does_not_overtake_the_commit_index():
    leader = Leader()
    leader.begin_run()
    reply = ReadReply(2, 1, 1, 7, leader.index)
    assert leader.delay.filter([reply], leader.now_s) == [commit(2, leader.index), reply]
    assert await leader.released.get() == [commit(3, leader.index)]


async def test_a_follower_that_forwards_writes_does_not_wait():
    leader = Leader()
    leader.begin_run()
    leader.delay.filter([ForwardReply(2, 1, 1, 1, 1, ForwardVerdict.ACCEPTED)], leader.now_s)
    assert leader.write() == [2]
    leader.delay.tick()
    assert leader.write() == []


async def test_nothing_is_sent_after_cancel():
    leader = Leader()
    leader.begin_run()
    leader.delay.cancel()
    await asyncio.sleep(3 * HOLD_S)  # timers run in order, so the canceled one would have run
    assert leader.released.empty()


def heartbeat(to, read_round):
    return Heartbeat(to, 1, 1, 0, read_round, 0)


class ReadingLeader(Leader):
    def __init__(self, voters, learners=()):
        super().__init__()
        self.voters = [Progress(member, 1, 0, 1, 1) for member in voters]
        self.followers = [*voters, *learners]
        self.round = 0

    def read(self, replying, after_s=HOLD_S / 2):
        """Return the followers that are sent the heartbeat at once."""
        self.round += 1
        self.now_s += after_s
        frames = [heartbeat(member, self.round) for member in self.followers]
        sent = [frame.to for frame in self.delay.filter(frames, self.now_s, self.voters)]
        for voter in self.voters:
            if voter.member in replying:
                voter.read_round = self.round
        return sent


async def test_occasional_heartbeats_go_to_all_members():
    leader = ReadingLeader([2, 3], learners=[4])
    for _ in range(20):
        assert leader.read([2], after_s=2 * HOLD_S) == [2, 3, 4]


@pytest.mark.parametrize(
    ("voters", "fastest"), [([2], [2]), ([2, 3], [3]), ([2, 3, 4], [2, 4]), ([2, 3, 4, 5], [4, 5])]
)
async def test_run_of_reads_sends_heartbeats_to_the_fastest_majority(voters, fastest):
    leader = ReadingLeader(voters, learners=[9])
    assert leader.read(fastest) == [*voters, 9]
    for _ in range(20):
        assert leader.read(fastest) == fastest
    others = [member for member in leader.followers if member not in fastest]
    assert await leader.released.get() == [heartbeat(member, leader.round) for member in others]


async def test_voter_that_stops_replying_is_replaced():
    leader = ReadingLeader([2, 3])
    leader.read([2, 3])
    assert leader.read([]) == [2]
    assert await leader.released.get() == [heartbeat(3, leader.round)]
    leader.voters[1].read_round = leader.round
    assert leader.read([3]) == [3]


async def test_append_does_not_supersede_a_held_heartbeat():
    leader = ReadingLeader([2, 3])
    leader.read([2])
    leader.read([2])
    assert leader.delay.filter([entries(3, 1)], leader.now_s) == [heartbeat(3, 2), entries(3, 1)]

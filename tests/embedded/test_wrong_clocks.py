"""A node's results show `expiration` by its wall clock, also after a step."""

import asyncio
from datetime import datetime

import pytest

import kvraft
from kvraft.server import running_member
from tests.support.loops import LoopClock

pytestmark = [pytest.mark.ci, pytest.mark.asyncio(loop_factories=["virtual"])]


class SteppedClock(LoopClock):
    step_ns = 0

    def wall_ns(self):
        return super().wall_ns() + self.step_ns


@pytest.mark.parametrize("step_s", [7200, -7200])
async def test_expiration_follows_a_step_of_the_clock(monkeypatch, step_s):
    monkeypatch.setattr(running_member, "SystemClock", SteppedClock)
    async with kvraft.Cluster(1, sockets=False) as cluster:
        node = cluster.nodes[0]
        await node.set("/d/old", "v", ttl=600)
        monkeypatch.setattr(SteppedClock, "step_ns", step_s * 10**9)
        await asyncio.sleep(1)  # in virtual time
        written = await node.set("/d/key", "v", ttl=600)
        directory = (await node.get("/d", recursive=True)).node
        now_s = SteppedClock().wall_ns() / 1e9
        for shown in (written.node, (await node.get("/d/key")).node, *directory.nodes):
            end_s = datetime.fromisoformat(shown.expiration).timestamp()
            assert end_s - now_s == pytest.approx(shown.ttl, abs=1)
            assert shown.ttl >= 599

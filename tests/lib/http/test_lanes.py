"""The queue in front of a pool's connections, in virtual time."""

import asyncio
import math

import pytest

from kvraft.lib.http.lanes import TICK_S, Lanes
from kvraft.testing import virtual
from kvraft.testing.virtual import now


class Server:
    """Each request that gets its turn uses up one unit of capacity."""

    def __init__(self, capacity, width=3):
        self.capacity, self.width, self.sent = capacity, width, []
        self.lanes = Lanes(lambda: self.capacity)

    def request(self, kind, name="", stall_s=1):
        async def send():
            has_turn, waited_s = await self.lanes.enter(kind, self.width, stall_s)
            if has_turn:
                self.capacity -= 1
                self.sent.append(name or kind)
            return now(), waited_s

        return asyncio.create_task(send())

    async def dialed(self, connected=True):
        self.capacity += 1
        self.lanes.on_dialed(connected)
        await asyncio.sleep(0)

    async def responded(self, kind, served=True):
        self.capacity += 1
        self.lanes.leave(kind, served)
        await asyncio.sleep(0)


def in_virtual_time(test):
    return lambda: virtual.run(test(), debug=False)


@in_virtual_time
async def test_example_of_the_module():
    server = Server(capacity=2)
    for number in range(5):
        server.request("write", f"write {number}")
    server.request("read")
    await asyncio.sleep(0.01)
    await server.dialed()
    await server.dialed()
    assert server.sent == ["write 0", "write 1", "read", "write 2"]
    await server.responded("read")
    assert server.sent == ["write 0", "write 1", "read", "write 2"]
    await server.responded("write")
    assert server.sent[4:] == ["write 3"]


@in_virtual_time
async def test_a_new_request_takes_no_turn_that_is_promised_to_another():
    server = Server(capacity=0)
    server.request("write", "first")
    await asyncio.sleep(0)
    server.request("read")
    server.capacity = 1
    server.lanes.on_dialed(True)
    await asyncio.sleep(0.01)
    assert server.sent == ["first"]


@in_virtual_time
async def test_capacity_that_is_freed_silently_is_found():
    server = Server(capacity=0)
    waiting = server.request("read")
    await asyncio.sleep(0.5)
    server.capacity = 1
    await waiting
    assert server.sent == ["read"]


@pytest.mark.parametrize(
    ("event", "width", "waited_s"),
    [
        (lambda lanes: None, 2, 1),
        (lambda lanes: lanes.leave("write", served=True), 2, 1.6),
        (lambda lanes: lanes.leave("write", served=False), 2, 1),
        (lambda lanes: lanes.leave("read", served=True), 2, 1),
        (lambda lanes: lanes.on_dialed(True), math.inf, 1.6),
        (lambda lanes: lanes.on_dialed(False), math.inf, 1),
        (lambda lanes: lanes.on_dialed(True), 2, 1),
    ],
)
def test_a_request_gives_up_after_a_time_without_progress(event, width, waited_s):
    async def main():
        server = Server(capacity=2, width=width)
        server.request("read")
        server.request("write")
        early = server.request("write", stall_s=2)
        await asyncio.sleep(1)
        began_s, waiting = now(), server.request("write")
        await asyncio.sleep(0.6)
        event(server.lanes)
        assert await waiting == pytest.approx((began_s + waited_s, waited_s), abs=1.5 * TICK_S)
        await early
        assert server.sent == ["read", "write"]
        await server.dialed()
        await server.request("other")
        assert server.sent[2:] == ["other"]

    virtual.run(main(), debug=False)


@in_virtual_time
async def test_a_blocked_event_loop_is_no_stall():
    server = Server(capacity=0)
    waiting = server.request("write")
    await asyncio.sleep(0)
    asyncio.get_running_loop().now_s += 60
    resumed_s = now()
    assert await waiting == pytest.approx((resumed_s + 1, 1), abs=3 * TICK_S)


@in_virtual_time
async def test_cancelled_requests_leak_no_turn():
    server = Server(capacity=0, width=1)
    dropped, admitted, last, cancelled = (server.request("write", name) for name in "abcd")
    await asyncio.sleep(0)
    dropped.cancel()
    server.capacity = 1
    server.lanes.on_dialed(True)
    admitted.cancel()
    await last
    cancelled.cancel()
    await asyncio.wait([cancelled])
    assert server.sent == ["c"]
    await server.responded("write")
    await server.request("write", "e")
    assert server.sent == ["c", "e"]
    assert [task.cancelled() for task in (dropped, admitted, cancelled)] == [True] * 3


@in_virtual_time
async def test_a_request_that_is_cancelled_as_it_gives_up_frees_no_turn():
    for is_cancelled_first in (True, False):
        server = Server(capacity=1, width=1)
        server.request("write", "a")
        waiting, last = server.request("write", stall_s=2 * TICK_S), server.request("write", "b", 5)
        await asyncio.sleep(1.5 * TICK_S)
        server.capacity = 2
        if is_cancelled_first:
            waiting.cancel()
        server.lanes._tick(now() - 2 * TICK_S)
        waiting.cancel()
        await last
        assert (waiting.cancelled(), server.sent) == (True, ["a"])


@in_virtual_time
async def test_a_cancelled_turn_is_no_progress():
    server = Server(capacity=0)
    admitted, waiting = server.request("write"), server.request("write")
    began_s = now()
    await asyncio.sleep(0.6)
    server.capacity = 1
    server.lanes.on_dialed(False)
    server.capacity = 0
    admitted.cancel()
    assert await waiting == pytest.approx((began_s + 1, 1), abs=1.5 * TICK_S)


@in_virtual_time
async def test_a_turn_begins_after_the_tasks_that_start_beside_it():
    server, began_s = Server(capacity=1), now()
    first = server.request("write")

    async def slow_start():
        asyncio.get_running_loop().now_s += 60

    await asyncio.create_task(slow_start())
    assert await first == (began_s + 60, 0)


@in_virtual_time
async def test_nothing_runs_once_the_last_request_has_left():
    server, checks = Server(capacity=0), []
    waiting = server.request("write", stall_s=100)
    await asyncio.sleep(1)
    waiting.cancel()
    await asyncio.sleep(1)
    server.lanes._admit = lambda: checks.append(now())
    await asyncio.sleep(1)
    assert not checks

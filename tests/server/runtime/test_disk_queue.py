"""Disk jobs run in order, in a thread or on the loop, and are reported on the loop."""

import asyncio
import threading
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import pytest
import pytest_asyncio

from kvraft.server.runtime import disk_queue
from kvraft.server.runtime.disk_queue import AdaptiveQueue, DiskQueue, InlineQueue, ThreadQueue

pytestmark = pytest.mark.asyncio


class FakeClock:
    """A clock that moves only when a job takes its time."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_s = 0.0
        monkeypatch.setattr(disk_queue, "monotonic", lambda: self.now_s)

    def job(self, takes_s: float) -> str:
        self.now_s += takes_s
        return threading.current_thread().name


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> FakeClock:
    return FakeClock(monkeypatch)


@pytest_asyncio.fixture(params=[ThreadQueue, InlineQueue, AdaptiveQueue])
async def disk(request: pytest.FixtureRequest) -> AsyncIterator[DiskQueue]:
    queue = request.param(asyncio.get_running_loop(), "test-disk")
    yield queue
    await queue.close()


@pytest_asyncio.fixture
async def adaptive(clock: FakeClock) -> AsyncIterator[AdaptiveQueue]:
    queue = AdaptiveQueue(asyncio.get_running_loop(), "test-disk")
    yield queue
    await queue.close()


async def test_jobs_run_and_are_reported_in_order(disk: DiskQueue) -> None:
    ran: list[int] = []
    reported: list[int] = []
    for number in range(100):
        disk.submit(partial(ran.append, number), lambda *_, n=number: reported.append(n))
    assert ran == [] or type(disk) is ThreadQueue, "never within `submit`"
    assert reported == []
    await disk.close()
    assert ran == reported == list(range(100))


async def test_job_errors_are_reported_and_the_queue_continues(
    disk: DiskQueue, clock: FakeClock
) -> None:
    outcomes: list[tuple[Any, BaseException | None]] = []

    def fail() -> None:
        clock.now_s += 0.001
        raise OSError("no such disk")

    disk.submit(fail, lambda *outcome: outcomes.append(outcome))
    for _ in range(3):
        with pytest.raises(OSError, match="no such disk"):
            await disk.run(fail)
    ((result, error),) = outcomes
    assert result is None
    assert isinstance(error, OSError)
    assert await disk.run(lambda: 7) == 7


@pytest.mark.parametrize("disk", [ThreadQueue], indirect=True)
async def test_a_thread_runs_jobs_and_the_loop_reports_them(disk: DiskQueue) -> None:
    names: list[str] = []

    def note(*_: object) -> None:
        names.append(threading.current_thread().name)

    disk.submit(note, note)
    await disk.close()
    assert names == ["test-disk", threading.main_thread().name]


@pytest.mark.parametrize("disk", [ThreadQueue], indirect=True)
async def test_cancelled_caller_does_not_block_the_queue(disk: DiskQueue) -> None:
    gate = threading.Event()
    task = asyncio.create_task(disk.run(gate.wait))
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    gate.set()
    assert await disk.run(lambda: 7) == 7


# --- the adaptive queue -------------------------------------------------------------------


async def test_fast_disk_needs_no_thread(adaptive: AdaptiveQueue, clock: FakeClock) -> None:
    threads = {await adaptive.run(lambda: clock.job(0.0001)) for _ in range(100)}
    assert threads == {threading.main_thread().name}


async def test_fast_disk_uses_the_thread_if_the_loop_must_not_block(
    adaptive: AdaptiveQueue, clock: FakeClock
) -> None:
    adaptive.may_block_loop = False
    assert await adaptive.run(lambda: clock.job(0.0001)) == "test-disk"


@pytest.mark.ci
@pytest.mark.parametrize("slow_s", [0.001, 0.01, 1.0])
async def test_jobs_of_a_slow_disk_rarely_run_on_the_event_loop(
    adaptive: AdaptiveQueue, clock: FakeClock, slow_s: float
) -> None:
    threads = [await adaptive.run(lambda: clock.job(slow_s)) for _ in range(2000)]
    on_loop = threads.count(threading.main_thread().name)
    assert 1 <= on_loop <= 2000 * 0.07
    assert threads[0] == threading.main_thread().name
    assert threads[1] == "test-disk"


async def test_one_slow_sync_moves_jobs_to_the_thread_only_briefly(
    adaptive: AdaptiveQueue, clock: FakeClock
) -> None:
    await adaptive.run(lambda: clock.job(0.004))
    threads = [await adaptive.run(lambda: clock.job(0.0001)) for _ in range(1000)]
    assert threads.count("test-disk") == 64
    assert threads[-1] == threading.main_thread().name


async def test_jobs_stay_on_the_loop_despite_outliers_until_the_disk_is_slow(
    adaptive: AdaptiveQueue, clock: FakeClock
) -> None:
    takes_s = ([0.0001] * 50 + [0.003]) * 20
    threads = {await adaptive.run(partial(clock.job, seconds)) for seconds in takes_s}
    assert threads == {threading.main_thread().name}
    slow = [await adaptive.run(partial(clock.job, 0.003)) for _ in range(3)]
    assert slow[-1] == "test-disk"


async def test_jobs_stay_in_order_when_switching_between_loop_and_thread(
    adaptive: AdaptiveQueue, clock: FakeClock
) -> None:
    order: list[int] = []
    takes_s = [0.0001, 0.002, 0.0001, 0.0001] * 50

    def job(number: int) -> None:
        order.append(number)
        clock.now_s += takes_s[number]

    waiting = []
    for number in range(len(takes_s)):
        waiting.append(asyncio.ensure_future(adaptive.run(lambda number=number: job(number))))
        if number % 7 == 0:
            await asyncio.sleep(0)
    await asyncio.gather(*waiting)
    assert order == list(range(len(takes_s)))


async def test_closing_again_after_a_slow_job_returns(clock: FakeClock) -> None:
    queue = AdaptiveQueue(asyncio.get_running_loop(), "test-disk")
    await queue.run(partial(clock.job, 1.0))
    await queue.close()
    await asyncio.wait_for(queue.close(), 10)

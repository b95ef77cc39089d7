"""`Portal`, a thread with an event loop: calls, iteration, shutdown and errors."""

import asyncio
import os
import signal
import threading
from collections.abc import AsyncIterator, Iterator

import pytest

from kvraft.client import background_loop
from kvraft.client.loopthread import Portal
from tests.client.conftest import raised_in_fork


@pytest.fixture
def portal() -> Iterator[Portal]:
    portal = Portal()
    yield portal
    portal.close()
    assert threading.active_count() == 1


async def add(a: int, *, b: int) -> int:
    await asyncio.sleep(0)
    return a + b


async def count(end: int) -> AsyncIterator[int]:
    for number in range(end):
        await asyncio.sleep(0)
        yield number


def test_call_returns_results_and_propagates_exceptions(portal: Portal) -> None:
    assert portal.call(add, 1, b=2) == 3

    async def fail() -> None:
        raise KeyError("x")

    with pytest.raises(KeyError, match="x"):
        portal.call(fail)


def test_unused_portal_starts_no_thread() -> None:
    portal = Portal()
    assert threading.active_count() == 1
    portal.close()
    portal.close()
    with pytest.raises(RuntimeError, match="closed"):
        portal.call(add, 1, b=2)
    assert threading.active_count() == 1


def test_call_works_from_several_threads(portal: Portal) -> None:
    sums: list[int] = []
    threads = [
        threading.Thread(target=lambda n=n: sums.append(portal.call(add, n, b=n))) for n in range(8)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(sums) == [2 * n for n in range(8)]


def test_call_works_inside_another_event_loop(portal: Portal) -> None:
    async def main() -> int:
        return portal.call(add, 1, b=2)

    assert asyncio.run(main()) == 3


def test_call_from_the_portals_thread_raises_instead_of_deadlocking(portal: Portal) -> None:
    async def nested() -> int:
        return portal.call(add, 1, b=2)

    with pytest.raises(RuntimeError, match="would deadlock"):
        portal.call(nested)


def test_iterate_yields_items_until_closed(portal: Portal) -> None:
    assert list(portal.iterate(count(3))) == [0, 1, 2]
    with portal.iterate(count(3)) as numbers:
        assert next(numbers) == 0
    assert list(numbers) == []


def test_iteration_can_be_closed_from_another_thread(portal: Portal) -> None:
    async def never() -> AsyncIterator[int]:
        await asyncio.Event().wait()
        yield 0

    numbers = portal.iterate(never())
    timer = threading.Timer(0.1, numbers.close)
    timer.start()
    assert list(numbers) == []
    timer.join()


def test_next_raises_after_its_timeout(portal: Portal) -> None:
    class Slow:
        def __aiter__(self) -> Slow:
            return self

        async def __anext__(self) -> int:
            await asyncio.Event().wait()
            return 0

    numbers = portal.iterate(Slow())
    with pytest.raises(TimeoutError):
        numbers.next(0.05)
    numbers.close()


def test_close_runs_callbacks_and_cancels_pending_calls() -> None:
    portal = Portal()
    ended: list[str] = []

    async def last() -> None:
        ended.append("last")

    portal.on_close(last)

    async def forever() -> None:
        threading.Timer(0.05, portal.close).start()
        try:
            await asyncio.Event().wait()
        finally:
            ended.append("cancelled")

    with pytest.raises(RuntimeError, match="was closed"):
        portal.call(forever)
    portal.close()
    assert ended == ["last", "cancelled"]


def test_ctrl_c_cancels_the_call(portal: Portal) -> None:
    cancelled = threading.Event()

    async def forever() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    timer = threading.Timer(0.1, lambda: os.kill(os.getpid(), signal.SIGINT))
    timer.start()
    with pytest.raises(KeyboardInterrupt):
        portal.call(forever)
    assert cancelled.wait(5)
    timer.join()
    assert portal.call(add, 1, b=2) == 3


def test_an_iteration_continues_right_after_ctrl_c(portal: Portal, monkeypatch) -> None:
    items, retried = asyncio.Queue(), threading.Event()

    class Items:
        def __anext__(self):
            return items.get()

    def interrupt(future, submit) -> None:
        submit()
        # The loop then gets the cancellation and the next call together.
        portal._loop._call_soon(retried.wait)
        monkeypatch.setattr(background_loop, "submit_and_wait", retry)
        raise KeyboardInterrupt

    def retry(future, submit) -> None:
        monkeypatch.undo()
        background_loop.submit_and_wait(future, lambda: (submit(), retried.set()))

    iteration = portal.iterate(Items())
    portal.call(int)
    monkeypatch.setattr(background_loop, "submit_and_wait", interrupt)
    with pytest.raises(KeyboardInterrupt):
        iteration.next()
    with pytest.raises(TimeoutError):
        iteration.next(timeout_s=0)
    portal.call(items.put_nowait, 7)
    assert iteration.next() == 7


@pytest.mark.ci
def test_call_in_a_forked_child_raises(portal: Portal) -> None:
    assert portal.call(add, 1, b=2) == 3

    def use() -> None:
        try:
            portal.call(add, 1, b=2)
        finally:
            portal.close()  # neither waits nor fails

    assert "create a new client or node after the fork" in raised_in_fork(use)


def test_items_that_arrived_together_take_one_call_and_end_with_their_source(
    portal: Portal, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Burst:
        _closed = False
        numbers = iter(range(5))

        def __aiter__(self) -> Burst:
            return self

        async def __anext__(self) -> int:
            if self._closed:
                raise StopAsyncIteration
            return next(self.numbers)

        def _take_arrived(self) -> int | None:
            return next(self.numbers, None)

    items = portal.iterate(source := Burst())
    assert next(items) == 0
    with monkeypatch.context() as patch:
        patch.setattr(portal, "call", None)
        assert [next(items), next(items)] == [1, 2]
    source._closed = True
    assert list(items) == []

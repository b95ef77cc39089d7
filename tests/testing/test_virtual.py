"""The event loop in virtual time."""

import asyncio

import pytest

from kvraft.testing import virtual


@pytest.mark.parametrize("days", [1, 200, 36_500])
def test_a_due_timer_runs_however_much_time_has_passed(days):
    async def main():
        loop, due = asyncio.get_running_loop(), asyncio.Event()
        loop.now_s += days * 86_400
        loop.call_at(loop.time(), due.set)
        for _ in range(2):
            await asyncio.sleep(0)
        return due.is_set()

    assert virtual.run(main())

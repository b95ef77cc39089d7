"""Waiting for futures without taking their outcome."""

import asyncio

import pytest

from kvraft.lib.system.loops import wait_until_done
from kvraft.testing.virtual import now

pytestmark = pytest.mark.asyncio(loop_factories=["virtual"])


@pytest.mark.parametrize(("timeout_s", "waited_s"), [(None, 2), (3, 2), (2, 2), (1, 1)])
async def test_the_wait_ends_with_the_first_future_or_the_timeout(timeout_s, waited_s):
    slow, quick = (asyncio.create_task(asyncio.sleep(delay_s)) for delay_s in (5, 2))
    began_s = now()
    await wait_until_done(slow, quick, timeout_s=timeout_s)
    assert now() - began_s == pytest.approx(waited_s)
    await asyncio.gather(slow, quick)


async def test_a_cancellation_passes_in_neither_direction():
    future = asyncio.get_running_loop().create_future()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(wait_until_done(future), 1)
    assert future.cancel()
    await wait_until_done(future)

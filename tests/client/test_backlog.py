"""A client's copy of a work queue."""

import asyncio

from kvraft.client.backlog import LONG_QUEUE
from kvraft.testing import virtual
from kvraft.testing.fakekeys import FakeKeys


def test_losses_after_the_last_event_leave_no_job_skipped():
    """Many tasks lose their races together, and the winners then work for a long time."""

    async def main():
        queue = FakeKeys().queue("work")
        keys = [await queue.put(number) for number in range(2 * LONG_QUEUE)]
        backlog = queue._get_backlog()
        offered = [await backlog.pop(wait=True)]
        for seed in range(16):
            backlog.record_loss(seed)
        async with asyncio.timeout(60):
            while {node.key for node, _ in offered} != set(keys):
                offered.append(await backlog.pop(wait=True))
        backlog._watch_task.cancel()
        assert [node.key for node, _ in offered] != keys, "no job was skipped"

    virtual.run(main())

"""`stop` cancels a start at any point, and leaves nothing running."""

import asyncio
import itertools

import pytest

from kvraft import Cluster, Node, NodeStopped
from tests.support.loops import TIMEOUT_S, until
from tests.support.sockets import ANY, descriptors

pytestmark = [pytest.mark.ci, pytest.mark.asyncio]

SUBJECTS = {
    "memory": lambda path: Node(),
    "disk": lambda path: Node(path, client_url=ANY),
    "peer": lambda path: Node(path, client_url=ANY, peer_url=ANY),
    "cluster": lambda path: Cluster(3),
}


@pytest.mark.parametrize("kind", SUBJECTS)
async def test_stop_cancels_the_start_at_any_point(tmp_path, kind):
    before = descriptors(), asyncio.all_tasks()
    # A start that waits for a thread takes many iterations, so the steps grow.
    for attempt in itertools.count():
        subject = SUBJECTS[kind](tmp_path / str(attempt))
        start = asyncio.create_task(subject.start())
        for _ in range(attempt + int(1.5**attempt / 20) + 1):
            await asyncio.sleep(0)
        had_started = start.done()
        await subject.stop()
        (outcome,) = await asyncio.gather(start, return_exceptions=True)
        assert not any(node.running for node in getattr(subject, "nodes", [subject]))
        assert not start.cancelling()
        await until(lambda: descriptors() <= before[0] and asyncio.all_tasks() <= before[1])
        if outcome is None:
            # A cluster stops its nodes in tasks, so its start can still end first.
            assert had_started or (kind == "cluster" and attempt)
            break
        assert isinstance(outcome, NodeStopped)


async def test_node_starts_again_after_a_stopped_start(tmp_path):
    node = Node(tmp_path)
    outcomes = await asyncio.gather(node.start(), node.stop(), node.kill(), return_exceptions=True)
    assert isinstance(outcomes[0], NodeStopped)
    assert outcomes[1:] == [None, None]
    async with node:
        assert (await node.set("/a", "1")).value == "1"


@pytest.mark.parametrize("is_cancelled_too", [False, True])
async def test_stop_does_not_wait_for_a_join(tmp_path, is_cancelled_too):
    connected = asyncio.Event()

    def hang_up(reader, writer):
        connected.set()
        writer.close()

    async with await asyncio.start_server(hang_up, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        node = Node(tmp_path / "b", name="b", peer_url=ANY, join=url)
        start = asyncio.create_task(node.start())
        async with asyncio.timeout(TIMEOUT_S):
            await connected.wait()
            if is_cancelled_too:
                start.cancel()
            await node.stop()
        assert not list(tmp_path.iterdir())
        with pytest.raises(asyncio.CancelledError if is_cancelled_too else NodeStopped):
            await start

"""The client on in-memory connections, and the transport of those connections."""

import asyncio
from typing import cast

import pytest

from kvraft.client.errors import ClientError, DidNotHappen
from kvraft.embedded.cluster import Cluster
from kvraft.embedded.memory_client import PIPE_HIGH_WATER_BYTES, PipeEnd, connect_protocols
from kvraft.embedded.node import Node
from tests.support.loops import each_loop

pytestmark = pytest.mark.asyncio


@pytest.mark.ci
@each_loop
async def test_large_bodies_and_long_listings_round_trip() -> None:
    async with Node() as node, node.client(timeout_s=60) as client:
        large = "x" * (15 * PIPE_HIGH_WATER_BYTES)
        await client.set("/large/a", large)
        assert (await client.get("/large/a")).value == large
        await asyncio.gather(*(client.set(f"/large/{n}", "y" * 50_000) for n in range(30)))
        listing = await client.get("/large", recursive=True)
        assert len(listing.node.nodes) == 31
        assert listing == await node.get("/large", recursive=True)


@each_loop
async def test_concurrent_requests_all_succeed() -> None:
    async with Node() as node, node.client(timeout_s=60) as client:
        writes = (client.create_in_order("/queue", str(n)) for n in range(100))
        made = await asyncio.gather(*writes)
        assert len({result.key for result in made}) == 100
    assert not asyncio.all_tasks() - {asyncio.current_task()}


@pytest.mark.ci
async def test_stopped_node_refuses_connections() -> None:
    node = Node()
    async with node.client(timeout_s=1) as client:
        with pytest.raises(DidNotHappen):
            await client.set("/a", "1")
        await node.start()
        assert (await client.set("/a", "1")).created
        await node.kill()
        with pytest.raises(ClientError):
            await client.set("/a", "2")
        await node.start()
        assert (await client.get("/a")).value == "1"
        await node.stop()


async def test_a_client_of_all_members_survives_the_loss_of_one() -> None:
    async with Cluster(3, sockets=False) as cluster, cluster.client() as client:
        await client.set("/a", "1")
        async with client.watch("/a") as events:
            await cluster.kill(cluster.leader())
            await client.set("/a", "2")
            event = await anext(events)
            assert event.node is not None
            assert event.node.value == "2"
        assert len(await client.members()) == 3
        leader = await client.leader()
        assert leader is not None
        assert leader.name == cluster.leader().name
        assert await client.health()


async def test_version_stats_and_watches_work_in_memory() -> None:
    async with Node() as node, node.client() as client:
        assert (await client.version())["etcdserver"]
        async with client.watch("/a") as events:
            await node.set("/a", "1")
            assert (await anext(events)).node.value == "1"
            assert (await client.store_stats())["watchers"] == 1
        assert (await client.store_stats())["watchers"] == 0


async def test_a_paused_node_responds_once_resumed() -> None:
    async with Node() as node, node.client() as client:
        await client.set("/a", "1")
        node.pause()
        waiting = asyncio.ensure_future(client.get("/a"))
        await asyncio.sleep(0.02)
        assert not waiting.done()
        await node.resume()
        assert (await waiting).value == "1"


# --- the transport behaves like a socket -----------------------------------------------------


class Recorder(asyncio.Protocol):
    def __init__(self, half_open: bool = False) -> None:
        self.events: list[object] = []
        self.half_open = half_open
        self.transport: PipeEnd

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("PipeEnd", transport)

    def data_received(self, data: bytes) -> None:
        self.events.append(data)

    def eof_received(self) -> bool:
        self.events.append("end")
        return self.half_open

    def pause_writing(self) -> None:
        self.events.append("pause")

    def resume_writing(self) -> None:
        self.events.append("resume")

    def connection_lost(self, exc: Exception | None) -> None:
        self.events.append(type(exc) if exc else "lost")


def pair(half_open: bool = False) -> tuple[Recorder, Recorder]:
    one, other = Recorder(half_open), Recorder(half_open)
    connect_protocols(asyncio.get_running_loop(), one, other)
    return one, other


async def run_loop_briefly(count: int = 4) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def test_bytes_are_delivered_in_order_and_asynchronously() -> None:
    one, other = pair()
    one.transport.write(b"a")
    one.transport.writelines([b"b", bytearray(b"c")])
    assert other.events == []
    await run_loop_briefly()
    assert b"".join(cast("list[bytes]", other.events)) == b"abc"
    other.transport.write(b"back")
    await run_loop_briefly()
    assert one.events == [b"back"]


async def test_slow_reader_pauses_the_writer() -> None:
    one, other = pair()
    other.transport.pause_reading()
    one.transport.write(b"x" * PIPE_HIGH_WATER_BYTES)
    assert one.events == []
    one.transport.write(b"y")
    assert one.events == ["pause"]
    assert one.transport.get_write_buffer_size() == PIPE_HIGH_WATER_BYTES + 1
    await run_loop_briefly()
    assert other.events == []
    other.transport.resume_reading()
    await run_loop_briefly()
    assert one.events == ["pause", "resume"]
    assert len(cast("bytes", other.events[0])) == PIPE_HIGH_WATER_BYTES + 1


async def test_transport_close_delivers_buffered_data_first() -> None:
    one, other = pair()
    other.transport.pause_reading()
    one.transport.write(b"last")
    one.transport.close()
    one.transport.write(b"too late")
    await run_loop_briefly()
    assert one.events == []
    assert one.transport.is_closing()
    other.transport.resume_reading()
    await run_loop_briefly()
    assert one.events == ["lost"]
    assert other.events == [b"last", "end", "lost"]


async def test_transport_abort_discards_data_and_resets_the_peer() -> None:
    one, other = pair()
    one.transport.write(b"never read")
    one.transport.abort()
    await run_loop_briefly()
    assert one.events == ["lost"]
    assert other.events == [ConnectionResetError]
    other.transport.write(b"nobody")
    other.transport.close()
    await run_loop_briefly()
    assert other.events == [ConnectionResetError]


async def test_half_closed_connection_still_receives() -> None:
    one, other = pair(half_open=True)
    one.transport.write(b"question")
    one.transport.write_eof()
    await run_loop_briefly()
    assert other.events == [b"question", "end"]
    other.transport.write(b"answer")
    other.transport.close()
    await run_loop_briefly()
    assert one.events == [b"answer", "end"]
    one.transport.close()
    await run_loop_briefly()
    assert one.events[-1] == other.events[-1] == "lost"


async def test_writing_to_a_closed_peer_resets_the_connection() -> None:
    one, other = pair(half_open=True)
    other.transport.close()
    await run_loop_briefly()
    one.transport.write(b"x")
    await run_loop_briefly()
    assert one.events == ["end", ConnectionResetError]


async def test_set_protocol_redirects_received_data() -> None:
    one, other = pair()
    successor = Recorder()
    other.transport.set_protocol(successor)
    one.transport.write(b"x")
    await run_loop_briefly()
    assert successor.events == [b"x"]
    assert other.transport.get_extra_info("socket") is None

"""Detecting that a member has exited: its stream closes, and its port refuses connections."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from kvraft.server.runtime.frames import frame_from_wire
from kvraft.server.transport import limits
from kvraft.server.transport.hub import PeerHub
from kvraft.server.transport.listener import PeerConnection, has_stream, peer_protocol_factory
from kvraft.server.transport.memory import MemoryNetwork
from tests.server.transport.members import (
    CLUSTER,
    PEER,
    SELF,
    FakeMember,
    Port,
    calling,
    encoder,
)
from tests.support.loops import until
from tests.support.sockets import closed_url

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(20)]


@contextlib.asynccontextmanager
async def connected_hub(*urls: str) -> AsyncIterator[tuple[PeerHub, list[int]]]:
    """A hub that is connected to one of these URLs, and the refusals that it reports."""
    refusals: list[int] = []
    hub = PeerHub(
        CLUSTER,
        PEER,
        encoder(),
        on_unreachable=lambda _: None,
        on_state=lambda *_: None,
        on_removed=lambda _: None,
        on_refused=refusals.append,
    )
    try:
        hub.update({SELF: urls})
        await until(lambda: bool(hub.connected()))
        yield hub, refusals
    finally:
        await hub.close()


async def test_probe_detects_a_port_that_closes_after_accepting_it(
    port: Port, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PEER_RECONNECT_MS", 60_000)
    monkeypatch.setattr(limits, "PEER_PROBE_MS", 60_000)
    async with connected_hub(port.url) as (hub, refusals):
        hub.probe(SELF)
        await until(lambda: len(port.connections) == 2)
        assert not refusals
        port.close()
        await until(lambda: refusals == [SELF])


async def test_probe_of_a_live_member_reports_nothing_and_disconnects(port: Port) -> None:
    async with connected_hub(port.url) as (hub, refusals):
        before = asyncio.all_tasks()
        for _ in range(10):
            hub.probe(SELF)
        (probe,) = asyncio.all_tasks() - before
        await probe
        await until(lambda: len(port.connections) == 1)
        assert not refusals
        assert not port.member.warnings


@pytest.mark.usefixtures("fast_reconnect")
async def test_refused_connection_is_reported_only_for_the_last_working_url(port: Port) -> None:
    async with connected_hub(port.url, closed_url()) as (_, refusals):
        port.cut()
        await until(lambda: len(port.member.callers) == 2)
        assert not refusals
        port.close()
        await until(lambda: len(refusals) > 1)


async def test_a_half_open_stream_is_superseded_by_a_newer_one() -> None:
    member, closed = FakeMember(), list[int]()
    connections: set[PeerConnection] = set()
    factory = peer_protocol_factory(member, frame_from_wire, connections, closed.append)
    async with await asyncio.get_running_loop().create_server(factory, "127.0.0.1") as server:
        port = Port(member, server, connections, "http")
        async with calling(port) as old:
            await old.upgrade()
            async with calling(port) as new:
                await new.upgrade()
                assert has_stream(connections, PEER)
            await until(lambda: bool(closed))
            assert not has_stream(connections, PEER)
        await until(lambda: not connections)
    assert closed == [PEER]


async def test_memory_network_reports_no_refusal_across_a_blocked_link() -> None:
    network = MemoryNetwork()
    refusals: dict[int, list[int]] = {number: [] for number in (1, 2, 3, 4)}
    first, *_ = [
        network.join(
            FakeMember(number),
            on_unreachable=lambda _: None,
            on_removed=lambda _: None,
            on_refused=seen.append,
        )
        for number, seen in refusals.items()
    ]
    network.block(1, 2)
    network.block(3, 1)
    await first.close()
    await asyncio.sleep(0)
    assert refusals == {1: [], 2: [], 3: [], 4: [1]}

"""The harness's connections as a foreign peer, and how it reads the responses."""

import pytest

from jepsen_like.faults.foreign_peers import MISMATCH, NO_RESPONSE, call_as_peer
from kvraft.server.transport.handshake import STATUS_REMOVED, Hello
from tests.server.transport.members import CLUSTER, HELLO, PEER, SELF, FakeMember, listening
from tests.support.loops import until
from tests.support.sockets import closed_url

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(20)]


async def test_a_peer_of_another_cluster_is_rejected() -> None:
    member = FakeMember()
    async with listening(member) as port:
        assert await call_as_peer(port.url, Hello(CLUSTER + 1, PEER, SELF)) == MISMATCH
        assert await call_as_peer(port.url, Hello(CLUSTER, PEER, SELF + 5)) == MISMATCH
    assert member.frames == []


async def test_a_removed_peer_is_rejected() -> None:
    member = FakeMember()
    member.removed.add(PEER)
    async with listening(member) as port:
        assert await call_as_peer(port.url, HELLO) == STATUS_REMOVED
    assert member.frames == []


async def test_an_accepted_peer_delivers_its_frames() -> None:
    member = FakeMember()
    async with listening(member) as port:
        assert await call_as_peer(port.url, HELLO) == 101
        await until(lambda: len(member.frames) == 2)


async def test_a_closed_port_is_not_a_rejection() -> None:
    assert await call_as_peer(closed_url(), HELLO) == NO_RESPONSE

"""A member compares the marks of its open peer streams again when it applies a mark."""

import asyncio
from types import SimpleNamespace

import pytest

from kvraft import Node
from kvraft.core.store.marks import mark_record
from kvraft.server.transport.handshake import Hello
from tests.core.store.histories import marks_at
from tests.server.transport.members import FakeMember, calling, listening
from tests.support.loops import until

MARK_INDEX = 1000  # beyond the node's log, so that the handshakes find no contradiction


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize(("nonce", "stays_open"), [(1, True), (2, False)])
async def test_only_a_contradicting_mark_ends_the_streams_in_both_directions(nonce, stays_open):
    peer = FakeMember()
    peer.marks = marks_at(MARK_INDEX, {MARK_INDEX: 1})
    async with listening(peer) as port, Node(peer_url="http://127.0.0.1:0") as node:
        await node.wait_ready()
        member = node.running_member.member
        peer.cluster_id = member.cluster_id
        async with node.client(timeout_s=60) as client:
            peer.member_id = int((await client.add_member([port.url])).id, 16)
        await until(lambda: peer.frames)
        outgoing = member._hub._peers[peer.member_id]._transport

        async with calling(SimpleNamespace(number=int(node.peer_url.split(":")[2]))) as caller:
            hello = Hello(member.cluster_id, peer.member_id, member.member_id, marks=peer.marks)
            await caller.upgrade(hello=hello)
            (incoming,) = (connection._transport for connection in member._peer_connections)

            applied = asyncio.get_running_loop().create_future()
            member.propose(mark_record(marks_at(MARK_INDEX - 1, {}), nonce), applied.set_result)
            await applied
            await node.set("/later", "1")
            assert [not each.is_closing() for each in (incoming, outgoing)] == [stays_open] * 2

"""A killed leader is replaced without an election timeout, in memory and over sockets."""

from __future__ import annotations

import asyncio

import pytest

from kvraft.embedded.cluster import Cluster
from kvraft.server.transport.peer import Peer
from tests.support.loops import each_loop, until


@pytest.mark.ci
@pytest.mark.timeout(45)  # less than the election timeout
@pytest.mark.parametrize("peer_sockets", [False, True])
@each_loop
async def test_requests_in_flight_survive_two_leaders(peer_sockets: bool) -> None:
    cluster = Cluster(5, sockets=False, peer_sockets=peer_sockets, tick_ms=50, election_ticks=990)
    await cluster.start()
    try:
        for key in ("/first", "/second"):
            leader = await cluster.wait_leader()
            await leader.set("/kept", key)
            others = [node for node in cluster.nodes if node.running and node is not leader]
            links = [node.running_member.member._hub for node in (leader, *others)]
            await until(lambda hubs=links: all(len(h.connected()) == len(hubs) - 1 for h in hubs))
            for node in others:
                await node.get("/kept", quorum=True)
            leader.running_member.pause()
            write = asyncio.ensure_future(others[0].create(key, "once"))
            read = asyncio.ensure_future(others[1].get("/kept", quorum=True))
            await asyncio.sleep(0)
            await cluster.kill(leader)
            assert (await write).value == "once"
            assert (await read).value == key
    finally:
        await cluster.stop()


@pytest.mark.ci
@pytest.mark.asyncio
async def test_a_new_cluster_repeats_lost_pre_votes_before_the_election_timeout(monkeypatch):
    links, send = set(), Peer.send

    def drop_until_all_have_campaigned(peer, frames):
        if len(links) < 3 * 2:
            links.add((peer.hello.sender, peer.member_id))
        else:
            send(peer, frames)

    monkeypatch.setattr(Peer, "send", drop_until_all_have_campaigned)
    cluster = Cluster(3, sockets=False, peer_sockets=True, tick_ms=50, election_ticks=990)
    async with asyncio.timeout(45), cluster:
        assert await cluster.wait_leader() in cluster.nodes

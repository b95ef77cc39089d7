"""A killed leader is replaced without an election timeout, in memory and over sockets."""

import asyncio

import pytest

from kvraft.embedded.cluster import Cluster
from kvraft.server.runtime.member import Member
from kvraft.server.transport.peer import Peer
from tests.support.loops import each_loop, until


@pytest.fixture(autouse=True)
def early_campaigner(monkeypatch):
    """Only one member campaigns early. On a busy machine several would do so at once, and their
    split vote would last for an election timeout.
    """
    chosen, campaign_early = [], Member.campaign_early

    def campaign_if_first(member, *arguments):
        if not chosen:
            chosen.append(member)
            campaign_early(member, *arguments)

    monkeypatch.setattr(Member, "campaign_early", campaign_if_first)
    return chosen


@pytest.mark.ci
@pytest.mark.timeout(45)  # less than the election timeout
@pytest.mark.parametrize("peer_sockets", [False, True])
@each_loop
async def test_requests_in_flight_survive_two_leader_failures(peer_sockets, early_campaigner):
    cluster = Cluster(5, sockets=False, peer_sockets=peer_sockets, tick_ms=50, election_ticks=990)
    await cluster.start()
    try:
        for member in early_campaigner:  # it must not take part in the failovers
            for timer in member._campaign_timers:
                timer.cancel()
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
    reached, send = set(), Peer.send

    def drop_the_first_frames(peer, frames):
        if len(reached) == 2:  # the two recipients of the first pre-votes
            send(peer, frames)
        else:
            reached.add(peer.member_id)

    monkeypatch.setattr(Peer, "send", drop_the_first_frames)
    cluster = Cluster(3, sockets=False, peer_sockets=True, tick_ms=50, election_ticks=990)
    async with asyncio.timeout(45), cluster:
        assert await cluster.wait_leader() in cluster.nodes

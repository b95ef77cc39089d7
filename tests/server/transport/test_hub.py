"""The hub follows the membership and gives each frame to its member."""

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from kvraft.core.raft.message import Heartbeat
from kvraft.server.transport import limits
from kvraft.server.transport.handshake import Hello
from kvraft.server.transport.hub import PeerHub
from tests.server.transport.members import CLUSTER, FakeMember, encoder, listening
from tests.support.loops import until

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.timeout(20),
    pytest.mark.usefixtures("fast_reconnect"),
]

OWN = 9


@pytest_asyncio.fixture
async def hub() -> AsyncIterator[PeerHub]:
    """No frame of these tests is for a member that is known but unreachable."""
    unreachable: list[int] = []
    made = PeerHub(
        CLUSTER,
        OWN,
        encoder(),
        on_unreachable=unreachable.append,
        on_state=lambda *_: None,
        on_removed=lambda _: None,
    )
    yield made
    await made.close()
    assert unreachable == []


def beat(to: int, round_: int = 0) -> Heartbeat:
    return Heartbeat(to, OWN, 7, 1, round_, 9)


async def test_each_frame_goes_to_its_member(hub: PeerHub) -> None:
    members = FakeMember(1), FakeMember(2)
    async with listening(members[0]) as one, listening(members[1]) as two:
        hub.update({1: [one.url], 2: [two.url], OWN: ["http://127.0.0.1:1"]})
        await until(lambda: hub.connected() == {1, 2})
        hub.send([beat(1, 1), beat(2, 2), beat(1, 3), beat(OWN), beat(77)])
        await until(lambda: bool(members[0].frames and members[1].frames))
        assert [frame.read_round for frame in members[0].frames] == [1, 3]
        assert [frame.read_round for frame in members[1].frames] == [2]
        await hub.close()


async def test_removed_member_is_disconnected(hub: PeerHub) -> None:
    async with listening(FakeMember(1)) as one, listening(FakeMember(2)) as two:
        hub.update({1: [one.url], 2: [two.url]})
        await until(lambda: hub.connected() == {1, 2})
        hub.update({2: [two.url]})
        assert hub.connected() == {2}
        assert hub.last_working_url(1) == ""
        await until(lambda: not one.connections)
        hub.send([beat(1)])
        await hub.close()


async def test_hub_reconnects_when_a_member_changes_its_url(hub: PeerHub) -> None:
    async with listening(FakeMember(1)) as old, listening(FakeMember(1)) as new:
        hub.update({1: [old.url]})
        await until(lambda: hub.connected() == {1})
        hub.update({1: [new.url]})
        await until(lambda: len(new.connections) == 1 and not old.connections)
        assert hub.last_working_url(1) == new.url
        await hub.close()


async def test_old_url_is_used_until_a_new_one_works(hub: PeerHub) -> None:
    member, stranger = FakeMember(1), FakeMember(2)
    async with listening(member) as old, listening(stranger) as wrong:
        hub.update({1: [old.url]})
        await until(hub.connected)
        hub.update({1: [wrong.url]})
        hub.send([beat(1)])
        await until(lambda: member.frames and stranger.warnings)
        assert hub.last_working_url(1) == old.url
        [broken] = old.connections
        broken.abort()
        await until(lambda: old.connections - {broken})
        async with listening(FakeMember(1)) as new:
            hub.update({1: [new.url]})
            await until(lambda: new.connections and not old.connections)
            await hub.close()


@pytest.mark.parametrize("is_removed", [False, True])
async def test_new_url_is_dropped_if_the_update_is_undone(hub: PeerHub, is_removed: bool) -> None:
    async with listening(FakeMember(1)) as old:
        hub.update({1: [old.url]})
        await until(hub.connected)
        hub.update({1: ["http://127.0.0.1:1"]})
        hub.update({} if is_removed else {1: [old.url]})
        assert not hub._successors
        assert hub.connected() == (set() if is_removed else {1})
        await hub.close()


async def test_hub_uses_the_reachable_one_of_several_urls(hub: PeerHub) -> None:
    async with listening(FakeMember(1)) as one:
        dead = "http://127.0.0.1:1"
        hub.update({1: [dead, one.url]})
        assert hub.last_working_url(1) == dead
        await until(lambda: hub.connected() == {1})
        assert hub.last_working_url(1) == one.url
        await hub.close()


async def test_unchanged_membership_keeps_the_connections(hub: PeerHub) -> None:
    async with listening(FakeMember(1)) as one:
        hub.update({1: [one.url]})
        await until(lambda: hub.connected() == {1})
        [before] = one.connections
        hub.update({1: [one.url]})
        assert hub.connected() == {1}
        assert one.connections == {before}
        await hub.close()


async def test_member_without_urls_gets_no_connection(hub: PeerHub) -> None:
    hub.update({1: []})
    assert hub.connected() == set()
    hub.send([beat(1)])


async def test_hello_has_the_cluster_sender_and_recipient_ids(hub: PeerHub) -> None:
    assert hub.hello(5) == Hello(CLUSTER, OWN, 5)


async def test_dial_timeouts_follow_the_election_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PEER_CONNECT_TIMEOUT_MS", 0)
    callbacks = dict.fromkeys(("on_unreachable", "on_state", "on_removed"), lambda *_: None)
    hub = PeerHub(CLUSTER, OWN, encoder(), election_ms=60_000, **callbacks)
    member = FakeMember()
    async with listening(member) as port:
        hub.update({member.member_id: [port.url]})
        await until(hub.connected)
        assert hub.connected() == {member.member_id}
        await hub.close()

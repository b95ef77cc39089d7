"""The peer port of an observer."""

from types import SimpleNamespace

import pytest

from kvraft.server.observer.peer_port import ObserverConnection, ObserverPeers
from tests.server.observer.sources import observed


@pytest.mark.asyncio
async def test_an_observer_feeds_others_only_while_it_follows_a_source():
    follower = SimpleNamespace(search=SimpleNamespace(url=""))
    peers = ObserverPeers(observed(), follower, 1)
    assert peers.feed(0, 0, []) == ()
    follower.search.url = "http://a:1"
    assert isinstance(peers.feed(0, 0, []), ObserverConnection)

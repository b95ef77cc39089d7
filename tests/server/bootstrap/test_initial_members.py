"""The initial members, from flags, discovery or DNS."""

import logging

import pytest

from kvraft.core import ids
from kvraft.lib.program.logs import LogLine
from kvraft.lib.program.process import StartRefused
from kvraft.server.bootstrap import discovery as client
from kvraft.server.bootstrap import srv
from kvraft.server.bootstrap.discovery_errors import ClusterFull, DiscoveryFailed, SrvFailed
from kvraft.server.bootstrap.initial_members import initial_peer_urls, with_initial_members
from tests.server.bootstrap.helpers import parsed

pytestmark = pytest.mark.asyncio

URL = "http://d:1/v2/keys/token"
LINES = (LogLine(logging.ERROR, "etcdmain", "why"),)


def _settings(*words):
    return parsed("--initial-advertise-peer-urls=http://a:1", "--name=a", "--data-dir=/d", *words)


class FakeCall:
    """Returns or raises `outcome`, and records its arguments."""

    def __init__(self, outcome):
        self.outcome = outcome

    async def __call__(self, *arguments, **named):
        self.arguments = arguments, named
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome


async def test_initial_cluster_flag_is_used_unchanged():
    given = _settings("--initial-cluster", "a=http://a:1,b=http://b:1")
    assert await with_initial_members(given) is given
    assert await initial_peer_urls(given) == ("http://a:1", "http://b:1")


async def test_discovery_provides_the_initial_cluster_and_token(monkeypatch):
    call = FakeCall("b=http://b:1,a=http://a:1")
    monkeypatch.setattr(client, "join_cluster", call)
    found = await with_initial_members(_settings("--discovery", URL, "--discovery-proxy", "p:1"))
    assert found.initial_cluster == {"a": ("http://a:1",), "b": ("http://b:1",)}
    assert found.initial_cluster_token == URL
    own_id = ids.member_id(("http://a:1",), URL)
    named = {"data_dir": "/d", "receipt": None}
    assert call.arguments == ((URL, "p:1", "a", own_id, ("http://a:1",)), named)


async def test_discovery_errors_fail_startup(monkeypatch):
    monkeypatch.setattr(client, "join_cluster", FakeCall(DiscoveryFailed("x", LINES)))
    with pytest.raises(StartRefused) as caught:
        await with_initial_members(_settings("--discovery", URL))
    assert caught.value.lines == LINES
    monkeypatch.setattr(client, "join_cluster", FakeCall(ClusterFull(URL)))
    with pytest.raises(ClusterFull):
        await with_initial_members(_settings("--discovery", URL))


async def test_proxy_gets_peer_urls_from_discovery(monkeypatch):
    monkeypatch.setattr(client, "get_cluster", FakeCall("b=http://b:1,c=http://a:1"))
    given = _settings("--discovery", URL, "--proxy", "on")
    assert await initial_peer_urls(given) == ("http://a:1", "http://b:1")
    monkeypatch.setattr(client, "get_cluster", FakeCall(DiscoveryFailed("x", LINES)))
    with pytest.raises(StartRefused):
        await initial_peer_urls(given)


@pytest.mark.parametrize("proxy", [False, True])
async def test_srv_records_provide_the_initial_members(monkeypatch, proxy):
    call = FakeCall("a=http://a:1,0=http://b:1")
    monkeypatch.setattr(srv, "srv_cluster", call)
    given = _settings("--discovery-srv", "e.com", "--initial-cluster-token", "t")
    if proxy:
        assert await initial_peer_urls(given) == ("http://a:1", "http://b:1")
    else:
        found = await with_initial_members(given)
        assert found.initial_cluster == {"a": ("http://a:1",), "0": ("http://b:1",)}
        assert found.initial_cluster_token == "t"
    assert call.arguments == (
        ("e.com", "a", ("http://a:1",)),
        {"proxy": proxy, "is_new": not proxy},
    )
    monkeypatch.setattr(srv, "srv_cluster", FakeCall(SrvFailed("x", LINES)))
    with pytest.raises(StartRefused) as caught:
        await with_initial_members(given)
    assert [line.text for line in caught.value.lines] == [
        "why",
        "error setting up initial cluster: x",
    ]

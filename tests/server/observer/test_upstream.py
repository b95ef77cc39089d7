"""A member's response is held until the observer has applied the change, but not for too long."""

import asyncio

import pytest
import pytest_asyncio

from jepsen_like.cluster.members import call
from kvraft.client.client import Client
from kvraft.client.errors import Unauthorized
from kvraft.server.observer import upstream
from kvraft.server.observer.upstream import OWN_WRITE_TIMEOUT_S
from kvraft.testing.control import AsyncCluster
from tests.support.loops import TIMEOUT_S, until

pytestmark = pytest.mark.asyncio


@pytest_asyncio.fixture
async def observed():
    """An observer of one member, and its client URL."""
    async with AsyncCluster(1) as cluster:
        name = await cluster.add_observer()
        yield cluster._observers[name]._running_server(), cluster.url(name)


async def assert_denied_after(observer, change, client):
    """Make a change while the observer lags: it must apply to the very next read."""
    assert (await client.get("/secret")).value == "1"
    await observer._stop_following()

    async def change_and_read():
        await change()
        await client.get("/secret")

    reading = asyncio.create_task(change_and_read())
    await until(lambda: reading.done() or bool(observer.state._apply_waiters))
    observer._start_following()
    with pytest.raises(Unauthorized):
        await reading


@pytest.mark.ci
async def test_changes_of_auth_are_enforced_once_they_are_acknowledged(observed, monkeypatch):
    monkeypatch.setattr(upstream, "OWN_WRITE_TIMEOUT_S", TIMEOUT_S)
    monkeypatch.setattr(upstream, "OWN_WRITE_MIN_TIMEOUT_S", TIMEOUT_S)
    observer, url = observed
    async with (
        Client(url, username="root", password="pw", timeout_s=TIMEOUT_S) as root,
        Client(url, timeout_s=TIMEOUT_S) as guest,
    ):
        await root.set("/secret", "1")
        await root.auth.add_user("root", "pw")
        await root.auth.add_role("guest")
        await assert_denied_after(observer, guest.auth.enable, guest)
        await root.auth.grant("guest", read=["/*"])
        await assert_denied_after(observer, lambda: root.auth.revoke("guest", read=["/*"]), guest)
        await assert_denied_after(observer, lambda: root.auth.set_password("root", "new"), root)


@pytest.mark.parametrize("source", ["", "http://silent.invalid:2380"])
async def test_wait_for_a_forwarded_write_is_shorter_than_client_timeouts(
    observed, monkeypatch, source
):
    observer, url = observed
    await observer._stop_following()
    observer.follower.search.url = source
    waits_s = []
    timeout_s = upstream._ReadYourWritesForwarding._timeout_s
    monkeypatch.setattr(
        upstream._ReadYourWritesForwarding,
        "_timeout_s",
        lambda forwarding: waits_s.append(timeout_s(forwarding)) or 0,
    )
    async with Client(url) as client:
        await client.set("/a", "1")
        assert waits_s[0] <= OWN_WRITE_TIMEOUT_S < 5, "the library's default timeout"
        assert source or waits_s[0] < 1, "etcdctl's default timeout"


async def test_store_statistics_exclude_reads_served_by_the_observer(observed):
    """The manual lists this as a difference from a member."""
    _, url = observed
    async with Client(url) as client:
        await client.set("/a", "1")
        before = await asyncio.to_thread(call, url, "GET", "/v2/stats/store")
        await client.get("/a")
        after = await asyncio.to_thread(call, url, "GET", "/v2/stats/store")
    assert after.body["getsSuccess"] == before.body["getsSuccess"]

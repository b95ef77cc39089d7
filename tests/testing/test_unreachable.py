"""Auth is enabled while a member is unreachable; its stale state must not admit anonymous users."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp
import pytest

from kvraft.client.client import Client
from kvraft.testing.control import AsyncCluster

pytestmark = pytest.mark.asyncio

type Step = Callable[[AsyncCluster, str], Awaitable[object]]

ANONYMOUS_REQUESTS: dict[str, tuple[str, str, dict[str, Any]]] = {
    "creates a root user": (
        "PUT",
        "/v2/auth/users/mallory",
        {"json": {"user": "mallory", "password": "m", "roles": ["root"]}},
    ),
    "grants everything to guests": (
        "PUT",
        "/v2/auth/roles/guest",
        {"json": {"role": "guest", "permissions": {"kv": {"read": ["/*"], "write": ["/*"]}}}},
    ),
    "adds a member": ("POST", "/v2/members", {"json": {"peerURLs": ["http://127.0.0.1:1"]}}),
    "sets a key": ("PUT", "/v2/keys/stolen", {"data": {"value": "s"}}),
    "sets a key with a TTL": ("PUT", "/v2/keys/stolen", {"data": {"value": "s", "ttl": "100"}}),
    "creates a key in order": ("POST", "/v2/keys/queue", {"data": {"value": "s"}}),
    "deletes a tree": ("DELETE", "/v2/keys/kept?recursive=true", {}),
    "reads with quorum": ("GET", "/v2/keys/kept?quorum=true&recursive=true", {}),
    "takes a backup": ("GET", "/v2/admin/backup?quorum=true", {}),
}


async def send(url: str, request: tuple[str, str, dict[str, Any]]) -> tuple[int, bytes]:
    method, path, body = request
    async with (
        aiohttp.ClientSession() as session,  # a separate connection per request
        session.request(method, url + path, **body) as response,
    ):
        return response.status, await response.read()


async def enable_auth(url: str) -> None:
    """Enable auth, with no permissions for guests."""
    async with Client(url, username="root", password="r", timeout_s=30) as client:
        await client.auth.add_user("root", "r")
        await client.auth.enable()
        await client.auth.remove_role("guest")


FAULTS: dict[str, tuple[Step, Step]] = {
    "stopped": (AsyncCluster.stop, AsyncCluster.restart),
    "paused": (AsyncCluster.pause, AsyncCluster.resume),
    "partitioned": (
        lambda cluster, name: cluster.partition([name]),
        lambda cluster, _: cluster.heal(),
    ),
}


@pytest.mark.ci
@pytest.mark.parametrize("fault", FAULTS)
async def test_member_that_missed_auth_enable_rejects_anonymous_requests(fault: str) -> None:
    inject, recover = FAULTS[fault]
    async with AsyncCluster(3) as cluster, cluster.client(timeout_s=30) as client:
        await client.set("/kept/a", "1")
        leader = await cluster.wait_leader()
        follower = next(name for name in cluster.members if name != leader)
        url = cluster.url(follower)
        await inject(cluster, follower)
        await enable_auth(cluster.url(leader))
        if fault == "stopped":
            await recover(cluster, follower)
        pending = [asyncio.ensure_future(send(url, one)) for one in ANONYMOUS_REQUESTS.values()]
        if fault != "stopped":
            await asyncio.wait(pending, timeout=0.05)  # most have arrived; it does not matter which
            await recover(cluster, follower)
        responses = dict(zip(ANONYMOUS_REQUESTS, await asyncio.gather(*pending), strict=True))
        assert {name: status for name, (status, _) in responses.items()} == dict.fromkeys(
            ANONYMOUS_REQUESTS, 401
        )
        async with cluster.client(username="root", password="r", timeout_s=30) as root:
            tree = await root.get("/", recursive=True, quorum=True)
            assert [node.key for node in tree.node.walk() if not node.dir] == ["/kept/a"]
            assert [user.name for user in await root.auth.users()] == ["root"]
            assert [role.name for role in await root.auth.roles()] == ["root"]
            assert len(await root.members()) == 3

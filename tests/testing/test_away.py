"""Auth is switched on while a member is away; its old state must let no stranger in."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp
import pytest

from kvraft.client.client import Client
from kvraft.testing.control import AsyncCluster

pytestmark = pytest.mark.asyncio

Step = Callable[[AsyncCluster, str], Awaitable[object]]

STRANGERS: dict[str, tuple[str, str, dict[str, Any]]] = {
    "makes herself root": (
        "PUT",
        "/v2/auth/users/mallory",
        {"json": {"user": "mallory", "password": "m", "roles": ["root"]}},
    ),
    "gives a role to all": (
        "PUT",
        "/v2/auth/roles/guest",
        {"json": {"role": "guest", "permissions": {"kv": {"read": ["/*"], "write": ["/*"]}}}},
    ),
    "adds a member": ("POST", "/v2/members", {"json": {"peerURLs": ["http://127.0.0.1:1"]}}),
    "sets a key": ("PUT", "/v2/keys/stolen", {"data": {"value": "s"}}),
    "sets a key for a while": ("PUT", "/v2/keys/stolen", {"data": {"value": "s", "ttl": "100"}}),
    "creates a key in order": ("POST", "/v2/keys/queue", {"data": {"value": "s"}}),
    "deletes a tree": ("DELETE", "/v2/keys/kept?recursive=true", {}),
    "reads the newest": ("GET", "/v2/keys/kept?quorum=true&recursive=true", {}),
    "takes a backup": ("GET", "/v2/admin/backup?quorum=true", {}),
}


async def send(url: str, request: tuple[str, str, dict[str, Any]]) -> tuple[int, bytes]:
    method, path, body = request
    async with (
        aiohttp.ClientSession() as session,  # a connection of its own for each
        session.request(method, url + path, **body) as response,
    ):
        return response.status, await response.read()


async def protect(url: str) -> None:
    """Switch auth on, without any right for guests."""
    async with Client(url, username="root", password="r", timeout_s=30) as client:
        await client.auth.add_user("root", "r")
        await client.auth.enable()
        await client.auth.remove_role("guest")


AWAY: dict[str, tuple[Step, Step]] = {
    "stopped": (AsyncCluster.stop, AsyncCluster.restart),
    "paused": (AsyncCluster.pause, AsyncCluster.resume),
    "cut off": (lambda cluster, name: cluster.partition([name]), lambda cluster, _: cluster.heal()),
}


@pytest.mark.ci
@pytest.mark.parametrize("way", AWAY)
async def test_a_member_that_was_away_lets_no_stranger_in(way: str) -> None:
    leave, come_back = AWAY[way]
    async with AsyncCluster(3) as cluster, cluster.client(timeout_s=30) as client:
        await client.set("/kept/a", "1")
        leader = await cluster.wait_leader()
        away = next(name for name in cluster.members if name != leader)
        url = cluster.url(away)
        await leave(cluster, away)
        await protect(cluster.url(leader))
        if way == "stopped":
            await come_back(cluster, away)
        pending = [asyncio.ensure_future(send(url, one)) for one in STRANGERS.values()]
        if way != "stopped":
            await asyncio.wait(pending, timeout=0.05)  # most have arrived; it does not matter which
            await come_back(cluster, away)
        responses = dict(zip(STRANGERS, await asyncio.gather(*pending), strict=True))
        assert {name: status for name, (status, _) in responses.items()} == dict.fromkeys(
            STRANGERS, 401
        )
        async with cluster.client(username="root", password="r", timeout_s=30) as root:
            tree = await root.get("/", recursive=True, quorum=True)
            assert [node.key for node in tree.node.walk() if not node.dir] == ["/kept/a"]
            assert [user.name for user in await root.auth.users()] == ["root"]
            assert [role.name for role in await root.auth.roles()] == ["root"]
            assert len(await root.members()) == 3

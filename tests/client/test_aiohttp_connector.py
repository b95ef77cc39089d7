"""Clients whose connections an aiohttp connector makes."""

from __future__ import annotations

from pathlib import Path

import aiohttp
import pytest

from kvraft import Client, DidNotHappen, OutcomeUnknown
from tests.server.transport.authority import Authority
from tests.support.scripted import Scripted, breaks, says


@pytest.mark.asyncio
async def test_connections_come_from_the_connector_and_go_back_to_it() -> None:
    async with Scripted() as server, aiohttp.TCPConnector(limit=1) as connector:
        async with Client(server.url, connector=connector) as client:
            for _ in range(3):
                assert (await client.set("/a", "1")).value == "1"
            server.act = breaks(b"")
            with pytest.raises(OutcomeUnknown):
                await client.set("/a", "2")
            server.act = says(200, {"action": "get", "node": {"key": "/a", "value": "1"}})
            assert (await client.get("/a")).value == "1"  # the limit of one is free again
        assert not connector.closed


@pytest.mark.asyncio
async def test_tls_is_the_clients(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    async with Scripted(tls=authority.server_context()) as server, aiohttp.TCPConnector() as one:
        async with Client(server.url, connector=one, tls=authority.context()) as client:
            assert (await client.set("/a", "1")).value == "1"
        async with Client(server.url, connector=one) as client:
            with pytest.raises(DidNotHappen, match="certificate"):
                await client.set("/a", "1")


@pytest.mark.asyncio
async def test_no_server_listens(nowhere: str) -> None:
    async with (
        aiohttp.TCPConnector() as connector,
        Client(nowhere, connector=connector) as client,
    ):
        with pytest.raises(DidNotHappen, match="connection refused"):
            await client.set("/a", "1")

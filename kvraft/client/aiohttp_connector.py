"""Lets a `Client` make its connections with an aiohttp connector that the application passed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import aiohttp
from yarl import URL

from kvraft.lib.http.client_connection import Connection
from kvraft.lib.http.pool import ContextSource, Dial


def connector_dialer(
    connector: aiohttp.BaseConnector, tls: ContextSource, connect_timeout_s: float
) -> Dial:
    """Return a dial function that uses `connector`, and releases each connection when it ends."""

    async def dial(endpoint: str, factory: Callable[[], Connection]) -> Connection:
        secure = endpoint.startswith("https:")
        request = aiohttp.ClientRequest(
            "GET",
            URL(endpoint, encoded=True),
            loop=asyncio.get_running_loop(),
            ssl=tls() if secure else True,
        )
        timeout = aiohttp.ClientTimeout(connect=connect_timeout_s)
        try:
            pooled = await connector.connect(request, [], timeout)
        except aiohttp.ClientConnectorError as error:
            raise error.os_error from error
        transport, connection = pooled.transport, factory()
        assert transport is not None, "a new connection has a transport"
        connection.on_close = pooled.close
        transport.set_protocol(connection)
        connection.connection_made(transport)
        return connection

    return dial

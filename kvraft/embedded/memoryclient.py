"""The usual client, talking to nodes of the same program without any socket.

Each host name stands for a node; one that is not running refuses the connection, as a closed port
does.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from kvraft.client.client import Client
from kvraft.client.errors import DidNotHappen
from kvraft.embedded.pipe import connect_protocols
from kvraft.lib.net.addresses import server_address

if TYPE_CHECKING:
    from kvraft.lib.http.connection import Connection
    from kvraft.lib.http.pool import Dial

Accept = Callable[[], asyncio.Protocol]
"""Makes the server's side of a new connection. Raises NodeStopped."""


class MemoryClient(Client):
    def __init__(
        self, endpoints: Sequence[str], nodes: Mapping[str, Accept], **settings: Any
    ) -> None:
        """`nodes` by the host in their URL; `settings`: see `Client`."""
        super().__init__(endpoints, **settings)
        self._nodes = nodes

    def _dial(self) -> Dial:
        return self._connect

    async def _connect(self, endpoint: str, factory: Callable[[], Connection]) -> Connection:
        try:
            server = self._nodes[server_address(endpoint).host]()
        except (KeyError, DidNotHappen) as error:
            number = errno.ECONNREFUSED
            raise ConnectionRefusedError(number, os.strerror(number)) from error
        connection = factory()
        connect_protocols(asyncio.get_running_loop(), connection, server)
        return connection

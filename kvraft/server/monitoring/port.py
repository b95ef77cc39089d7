"""The port of `--listen-metrics-urls`, for scrapers and probes that must not reach the keys.

It passes a few paths on to the client port's handler. It serves `/livez` itself, so that a member
is alive while it still waits for its cluster.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from kvraft.lib.program.logs import logger
from kvraft.server.api.probes import add_liveness_routes
from kvraft.server.http.exchange import Exchange
from kvraft.server.http.listener import Listener, listen
from kvraft.server.http.port import Port
from kvraft.server.http.router import Router
lazy from kvraft.lib.http.guards import Guards
lazy from kvraft.server.bootstrap.addresses import SocketsByUrl
lazy from kvraft.server.transport.tls import Tls

# This is enough for a few scrapers and probes. It is low because these connections use file
# descriptors that are reserved for peers and files (`RESERVED_DESCRIPTORS`).
MAX_CONNECTIONS: Final = 32


class MonitoringPort:
    """Serves `/metrics`, `/health`, `/livez` and `/readyz`, and nothing else."""

    def __init__(self, guards: Guards) -> None:
        self.serve: Callable[[Exchange], None] = _reject_while_starting
        """The handler of the client port, once there is one."""
        router: Router[Exchange] = Router()
        add_liveness_routes(router)
        for path in (b"/metrics", b"/health", b"/readyz", b"/readyz/"):
            router.add(path, (b"GET", b"HEAD"), self._pass_on)
        loop = asyncio.get_running_loop()
        self._port = Port(
            loop, guards, router.serve, max_connections=MAX_CONNECTIONS, max_body_bytes=0
        )
        self._listeners: list[Listener] = []

    def _pass_on(self, exchange: Exchange) -> None:
        self.serve(exchange)

    async def start(self, bound: SocketsByUrl, tls: Tls) -> None:
        """Listen, if there are any URLs. Raises OSError; `stop` must be called even then."""
        port = self._port
        if tls.files.prefers_http2:
            port.serve_routes_over_http2()
        for url, sockets in bound.items():
            self._listeners.append(
                await listen(port.loop, port.connection, sockets, tls.listener(url))
            )
            logger("etcdmain").info("listening for metrics on %s", url)
        if bound:
            port.start()

    async def stop(self) -> None:
        for listener in self._listeners:
            listener.close()
        await self._port.drain(0)


def _reject_while_starting(exchange: Exchange) -> None:
    exchange.respond_message(503, "the member is starting")

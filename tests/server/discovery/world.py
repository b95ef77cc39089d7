"""A discovery service in this process, with its real listener, over a fake member."""

import io
import json
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Self

from kvraft.core.store.request import Op, Request
from kvraft.server.discovery.backend import Backend
from kvraft.server.discovery.embedded import MemberBackend
from kvraft.server.discovery.listener import DiscoveryListener
from kvraft.server.discovery.routes import REGISTRY
from kvraft.server.discovery.service import DiscoveryService, RateLimit
from tests.server.api.fakes import FakeService
from tests.support.raw_http import Response, connecting

TOKEN = "0123456789abcdef0123456789abcdef"


class World:
    """A discovery service and its store, connected by `backend`."""

    def __init__(
        self,
        backend: Callable[[FakeService], Backend] = MemberBackend,
        *,
        token_ttl_s: int = 0,
        new_rate: RateLimit | None = None,
        max_connections: int = 100,
    ) -> None:
        self.store = FakeService()
        self.access_log = io.StringIO()
        self.service = DiscoveryService(
            backend(self.store), "http://host", token_ttl_s=token_ttl_s, new_rate=new_rate
        )
        self.server = DiscoveryListener(self.service, max_connections, self.access_log)
        self.url = ""
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        port = await self.server.start("http://127.0.0.1:0")
        self.url = self.service.host = f"http://127.0.0.1:{port}"
        self.connect = await self._running.enter_async_context(connecting("127.0.0.1", port))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()
        await self.server.stop()

    async def request(
        self, method: str, target: str, body: str | None = None, **headers: str
    ) -> Response:
        """One request on a new connection; a body is a form unless the headers say otherwise."""
        if body is not None:
            headers.setdefault("Content-Type", "application/x-www-form-urlencoded")
        lines = (f"{name}: {value}" for name, value in headers.items())
        client = await self.connect()
        return await client.request(method, target, *lines, body=(body or "").encode())

    async def new(self, size: int = 3) -> str:
        """Create a token and return its path."""
        reply = await self.request("GET", f"/new?size={size}")
        assert reply.status == 200, reply
        return reply.text.removeprefix(self.url)

    # --- direct access to the store, bypassing the service ------------------------------

    def put(self, path: str, value: str, ttl_s: int | None = None) -> None:
        key = f"{REGISTRY}{path}".encode()
        self.apply(Request(Op.SET, key, value.encode(), ttl_seconds=ttl_s))

    def delete(self, path: str) -> None:
        self.apply(Request(Op.DELETE, f"{REGISTRY}{path}".encode(), recursive=True))

    def apply(self, request: Request) -> None:
        self.store.commit(request, lambda outcome: None)

    def value(self, path: str) -> str:
        body = self.store.store.get_body(f"{REGISTRY}{path}".encode(), False, False, 0)
        assert isinstance(body, bytes)
        value: str = json.loads(body)["node"]["value"]
        return value

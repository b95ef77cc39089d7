"""A discovery service in this process: real front and pages, a store that agrees with itself."""

from __future__ import annotations

import io
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, NamedTuple, Self

import aiohttp
from yarl import URL

from kvraft.core.store.request import Op, Request
from kvraft.server.discovery.backend import Backend, BackendRequest, BackendResponse
from kvraft.server.discovery.embedded import MemberBackend
from kvraft.server.discovery.listener import DiscoveryListener
from kvraft.server.discovery.routes import REGISTRY
from kvraft.server.discovery.service import DiscoveryService, RateLimit
from tests.server.api.fakes import FakeService

TOKEN = "0123456789abcdef0123456789abcdef"


class Reply(NamedTuple):
    """One answer as a client sees it."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode()

    @property
    def document(self) -> Any:
        return json.loads(self.body)


class World:
    """A service with its store; `backend` stands between them if it is given."""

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
        self.front = DiscoveryListener(self.service, max_connections, self.access_log)
        self.url = ""
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        port = await self.front.start("http://127.0.0.1:0")
        self.url = self.service.host = f"http://127.0.0.1:{port}"
        self._session = aiohttp.ClientSession(
            skip_auto_headers=("Content-Type",), timeout=aiohttp.ClientTimeout(total=10)
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._session is not None
        await self._session.close()
        await self.front.stop()

    async def ask(self, method: str, target: str, body: str | None = None, **headers: str) -> Reply:
        """One request; redirects are not followed, and paths are sent as they are."""
        assert self._session is not None
        if isinstance(body, str):
            headers.setdefault("Content-Type", "application/x-www-form-urlencoded")
        async with self._session.request(
            method,
            URL(self.url + target, encoded=True),
            data=body,
            headers=headers,
            allow_redirects=False,
        ) as response:
            raw = await response.read()
            return Reply(response.status, dict(response.headers), raw)

    async def new(self, size: int = 3) -> str:
        """A new token; its path on the service."""
        reply = await self.ask("GET", f"/new?size={size}")
        assert reply.status == 200, reply
        return reply.text.removeprefix(self.url)

    # --- what others do behind the service's back ---------------------------------------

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


class Recording:
    """A backend that notes the questions it passes on."""

    def __init__(self, inner: Backend) -> None:
        self._inner = inner
        self.questions: list[BackendRequest] = []

    async def start(self) -> None:
        await self._inner.start()

    async def stop(self) -> None:
        await self._inner.stop()

    @asynccontextmanager
    async def ask(self, question: BackendRequest) -> AsyncIterator[BackendResponse]:
        self.questions.append(question)
        async with self._inner.ask(question) as answer:
            yield answer

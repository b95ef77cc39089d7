"""The embedded backend of the discovery service: a member in the same process, called directly.

`_ResultHandler` turns the results of operations on keys into a `BackendResponse`, where
`api/member_connection.py` writes them to a socket.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from http import HTTPStatus

from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.store.errors import StoreError
from kvraft.core.store.event import Event
from kvraft.core.store.path import clean
from kvraft.lib.clock import http_date
from kvraft.server.api.errors import RAFT_INTERNAL, STORE_ERRORS, ErrorCode, error_body
from kvraft.server.api.keys import Keys, StartupQueue
from kvraft.server.api.limits import VIEW_SLICE_NODES
from kvraft.server.api.params import BadParameters, parse_params
from kvraft.server.api.service import Service
from kvraft.server.discovery.backend import BackendRequest, BackendResponse
from kvraft.server.http.scheduling import LoopBudget
lazy from kvraft.core.store.view import DirectoryView
lazy from kvraft.core.store.watch import Watcher


class MemberBackend:
    """The key space of a member in this process."""

    def __init__(self, service: Service) -> None:
        self._service = service
        loop = asyncio.get_running_loop()
        self._keys = Keys(service, StartupQueue(service, loop), LoopBudget(loop))

    async def start(self) -> None:
        """Nothing to do: the caller starts the member."""

    async def stop(self) -> None:
        """Nothing to do: the caller stops the member."""

    @asynccontextmanager
    async def request(self, request: BackendRequest) -> AsyncIterator[BackendResponse]:
        handler = _ResultHandler(self._service)
        try:
            self._dispatch(request, handler)
            yield await handler.response
        finally:
            handler.abandon()

    def _dispatch(self, request: BackendRequest, handler: _ResultHandler) -> None:
        method = request.method.encode()
        path = clean(request.key.encode("utf-8", "surrogateescape"))
        try:
            query = request.query.encode("utf-8", "surrogateescape")
            params = parse_params(query, request.body, method, _content_type(request))
        except BadParameters as bad:
            handler.on_error(bad.code, bad.cause, 0)
            return
        {
            "GET": self._keys.get,
            "PUT": self._keys.put,
            "DELETE": self._keys.delete,
        }[request.method](path, params, handler)


def _content_type(request: BackendRequest) -> bytes:
    for name, value in request.headers:
        if name.lower() == "content-type":
            return value.encode("utf-8", "surrogateescape")
    return b""


class _ResultHandler:
    """Receives the result of one request; implements `api.keys.ResultHandler`."""

    authorizer = None  # the service needs no permission

    def __init__(self, service: Service) -> None:
        self.response: asyncio.Future[BackendResponse] = asyncio.get_running_loop().create_future()
        self._service = service
        self._watcher: Watcher | None = None
        self._view: DirectoryView | None = None
        self._watcher_ready = asyncio.Event()

    # --- callbacks of the key operations -----------------------------------------------

    def on_read(self, index: int, body: bytes) -> None:
        self._respond(HTTPStatus.OK, self._success_headers(index), body)

    def on_write(self, result: Event | StoreError | Unavailable) -> None:
        if isinstance(result, Event):
            self._respond_with_event(result, result.body())
        else:
            self._respond_with_error(result)

    def on_write_no_value(self, result: Event | StoreError | Unavailable) -> None:
        if isinstance(result, Event):
            self._respond_with_event(result, result.no_value_body())
        else:
            self._respond_with_error(result)

    def on_error(self, code: ErrorCode, cause: bytes, index: int) -> None:
        body = error_body(code, cause, index)
        self._respond(code.status, self._common_headers(index), body)

    def on_listing(self, index: int, view: DirectoryView) -> None:
        self._view = view
        self._respond_streaming(self._success_headers(index), self._listing_chunks(view))

    def on_watch(self, index: int, watcher: Watcher) -> None:
        self._watcher = watcher
        watcher.owner = self
        if watcher.events or watcher.closed:
            self._watcher_ready.set()
        self._respond_streaming(self._success_headers(index), self._event_chunks(watcher))

    def watch_ready(self, watcher: Watcher) -> None:
        """Wake the event stream: the watcher has events, or has been dropped."""
        self._watcher_ready.set()

    def abandon(self) -> None:
        """Release the response, the watcher and the listing when the caller is done."""
        self.response.cancel()
        watcher, self._watcher = self._watcher, None
        if watcher is not None:
            watcher.owner = None
            self._service.store.unwatch(watcher)
        view, self._view = self._view, None
        if view is not None:
            view.close()

    # --- responses ---------------------------------------------------------------------

    def _respond_with_event(self, event: Event, body: bytes) -> None:
        status = HTTPStatus.CREATED if event.created else HTTPStatus.OK
        self._respond(status, self._success_headers(event.index), body)

    def _respond_with_error(self, result: StoreError | Unavailable) -> None:
        if isinstance(result, StoreError):
            self.on_error(STORE_ERRORS[result.kind], result.cause, result.index)
        else:
            self.on_error(RAFT_INTERNAL, result.cause.encode(), 0)

    def _common_headers(self, index: int) -> tuple[tuple[str, str], ...]:
        return (
            ("Content-Type", "application/json"),
            ("Date", http_date()),
            ("X-Etcd-Cluster-Id", self._service.cluster_id_hex.decode()),
            ("X-Etcd-Index", str(index)),
        )

    def _success_headers(self, index: int) -> tuple[tuple[str, str], ...]:
        service = self._service
        return (
            *self._common_headers(index),
            ("X-Raft-Index", str(service.applied_index)),
            ("X-Raft-Term", str(service.applied_term)),
        )

    def _respond(self, status: int, headers: tuple[tuple[str, str], ...], body: bytes) -> None:
        if not self.response.done():
            self.response.set_result(
                BackendResponse(status, headers, len(body), _single_chunk(body))
            )

    def _respond_streaming(
        self, headers: tuple[tuple[str, str], ...], chunks: AsyncIterator[bytes]
    ) -> None:
        # The request may have been cancelled while the member was still catching up.
        if self.response.done():
            self.abandon()
        else:
            self.response.set_result(BackendResponse(HTTPStatus.OK, headers, None, chunks))

    async def _event_chunks(self, watcher: Watcher) -> AsyncIterator[bytes]:
        while True:
            while watcher.events:
                yield watcher.events.popleft().body()
                if not watcher.stream:
                    return
            if watcher.closed:
                return
            self._watcher_ready.clear()
            await self._watcher_ready.wait()

    async def _listing_chunks(self, view: DirectoryView) -> AsyncIterator[bytes]:
        for data in view.json_chunks(VIEW_SLICE_NODES):
            if data:
                yield data
            await asyncio.sleep(0)


async def _single_chunk(body: bytes) -> AsyncIterator[bytes]:
    yield body

"""Serves the web UI to browsers, and the data that only the UI needs.

Clients other than browsers still get a 404 at `/`. If the UI is read-only, the guards of the port
reject its writes. They recognize it by its Referer, so other clients are not restricted.
"""

import json
from functools import cache, partial
from typing import Final
lazy from importlib.resources import files
lazy from urllib.parse import parse_qs

from kvraft.core.auth.model import User
from kvraft.core.auth.permission import below
from kvraft.core.store.errors import StoreError
from kvraft.core.store.path import clean
from kvraft.core.store.view import PREVIEW_BYTES, NameQuery
from kvraft.lib.http.guards import WEB_UI_PATH
from kvraft.server.api.access import NeededPermission
from kvraft.server.api.client_port import ClientPort
from kvraft.server.api.errors import INVALID_FORM, STORE_ERRORS
from kvraft.server.api.member_connection import MemberConnection
from kvraft.server.http.response import JSON, PLAIN_ERROR, V3_READ_ONLY_PREFIX
from kvraft.server.http.router import HTML, NOT_FOUND
from kvraft.server.webui.modes import CLUSTER_PATH, ENTRY_PATHS, OFF, READ, READ_ONLY_HEADER
lazy from kvraft.server.running_member import RunningMember
lazy from kvraft.server.v3.api import V3Api
lazy from kvraft.server.webui.cluster import ClusterStatus
lazy from kvraft.server.webui.v3 import METHODS

# A listing or a search returns at most this many names. They take about 20 MB, and a browser sorts
# them in 0.5 s.
MAX_NAMES: Final = 200_000
# This limits the number of parameters in a query string. `_parse_name_query` uses eight.
MAX_FIELDS: Final = 10
# This limits the search text; preparing a search for that much takes 3 ms. The v3 list of leases
# names longer keys only on request.
MAX_TEXT_BYTES: Final = 4096
# This much of a lock's value includes its holder's PID and time, after a host name of 64 bytes.
LONG_PREVIEW_BYTES: Final = 128


NAMES: Final = WEB_UI_PATH + b"names/"
LOGIN: Final = WEB_UI_PATH + b"login"
_INDEX: Final = "index.html"
_CONTENT_TYPES: Final = {
    "html": HTML,
    "css": b"Content-Type: text/css; charset=utf-8\r\n",
    "js": b"Content-Type: text/javascript; charset=utf-8\r\n",
}
# Nothing from elsewhere is loaded or called, and no other site shows the page in a frame.
_HEADERS: Final = (
    b"Cache-Control: no-cache\r\n"
    b"Content-Security-Policy: default-src 'self'; img-src data:; base-uri 'none'; "
    b"form-action 'none'; frame-ancestors 'none'\r\n"
    b"%bReferrer-Policy: same-origin\r\nX-Content-Type-Options: nosniff\r\n"
)
# A logged-in user's data must not stay on the browser's disk.
_NO_STORE: Final = b"Cache-Control: no-store\r\n"


def add_web_ui(port: ClientPort, mode: str) -> None:
    """Serve the web UI on this port, unless the mode is `off`."""
    if mode == OFF:
        return
    routes = WebUiRoutes(port, mode)
    port.guards.web_ui_read_only = mode == READ
    port.router.add(b"/", (), routes.root)
    port.router.add(WEB_UI_PATH, (b"GET",), routes.file)
    port.router.add(LOGIN, (b"GET",), routes.login)
    port.router.add(NAMES, (b"GET",), routes.names)


class MemberRoutes:
    """The routes that need more of a member than its client port; their code loads on first use."""

    def __init__(self, running: RunningMember) -> None:
        self._running = running
        self._status: ClusterStatus | None = None
        # This member's status report is served even without a web UI. Other members fetch it for
        # their UIs, and it is also used for checks such as comparing settings.
        running.member.report = self._report
        if running.config.ui != OFF:
            router = running.client_port.router
            router.add(CLUSTER_PATH, (b"GET",), self._serve_cluster)
            if running.v3 is not None:
                router.add(V3_READ_ONLY_PREFIX + b"ui/", (), partial(_serve_v3, running.v3))

    async def stop(self) -> None:
        if self._status is not None:
            await self._status.stop()

    def _load_status(self) -> ClusterStatus:
        self._status = self._status or ClusterStatus(self._running)
        return self._status

    def _report(self) -> bytes:
        return b"" if self._running.paused else json.dumps(self._load_status().report()).encode()

    def _serve_cluster(self, exchange: MemberConnection) -> None:
        document = {**self._load_status().document(), "isForwarded": bool(exchange.field(b"via"))}
        exchange.respond(200, _NO_STORE + JSON, json.dumps(document).encode())


def _serve_v3(api: V3Api, exchange: MemberConnection) -> None:
    api.serve_gateway(METHODS, exchange)


class WebUiRoutes:
    """The routes of the web UI."""

    def __init__(self, port: ClientPort, mode: str) -> None:
        self._port = port
        self._mode = mode

    def root(self, exchange: MemberConnection) -> None:
        """Serve the UI to browsers, and a 404 for all unknown paths."""
        is_entrance = exchange.path in ENTRY_PATHS and exchange.method == b"GET"
        if is_entrance and b"text/html" in (exchange.field(b"accept") or b""):
            self._send(exchange, _INDEX)
        else:
            exchange.respond(404, PLAIN_ERROR, NOT_FOUND)

    def file(self, exchange: MemberConnection) -> None:
        self._send(exchange, exchange.path[len(WEB_UI_PATH) :].decode("latin-1") or _INDEX)

    def _send(self, exchange: MemberConnection, name: str) -> None:
        content = _load_files().get(name)
        if content is None:
            exchange.respond(404, PLAIN_ERROR, NOT_FOUND)
            return
        if name == _INDEX:
            mode = READ if exchange.field(READ_ONLY_HEADER) else self._mode
            content = content.replace(b'data-mode=""', b'data-mode="%b"' % mode.encode())
        exchange.respond(200, _HEADERS % _CONTENT_TYPES[name.rpartition(".")[2]], content)

    def login(self, exchange: MemberConnection) -> None:
        """Report whether the credentials are valid, which other rejections do not reveal."""
        access = self._port.access

        def callback(user: User | None) -> None:
            exchange.respond(200, _NO_STORE + JSON, b"false\n" if user is None else b"true\n")

        access.when_ready(exchange, lambda: access.identify(exchange, callback))

    def names(self, exchange: MemberConnection) -> None:
        """Serve `/ui/names/`, a directory and a slash: see `NameQuery` for the query."""
        path = clean(exchange.path[len(NAMES) - 1 :])
        try:
            name_query = _parse_name_query(exchange.query)
        except ValueError as error:
            exchange.on_error(INVALID_FORM, str(error).encode(), 0)
            return
        needed = NeededPermission(below(path), write=False, recursive=True)
        self._port.access.admit(exchange, needed, lambda: self._list(exchange, path, name_query))

    def _list(self, exchange: MemberConnection, path: bytes, name_query: NameQuery) -> None:
        service = self._port.service
        store = service.store
        try:
            names = store.names(path, name_query, service.now_ns())
        except StoreError as error:
            exchange.on_error(STORE_ERRORS[error.kind], error.cause, error.index)
        else:
            exchange.on_listing(store.index, names, _NO_STORE)


def _parse_name_query(query: bytes) -> NameQuery:
    """Parse the query of a request for names. Raises ValueError."""
    # Given bytes, `parse_qs` accepts only ASCII. Latin-1 preserves every byte.
    fields = parse_qs(query.decode("latin-1"), encoding="latin-1", max_num_fields=MAX_FIELDS)
    given = {name.encode("latin-1"): values[0].encode("latin-1") for name, values in fields.items()}
    limit = int(given.get(b"limit", MAX_NAMES))
    if limit < 1:
        raise ValueError(f"limit {limit} is less than 1")
    text = given.get(b"text", b"")
    if len(text) > MAX_TEXT_BYTES:
        raise ValueError(f"the text is longer than {MAX_TEXT_BYTES} bytes")
    return NameQuery(
        text,
        b"values" in given,
        b"recursive" in given,
        b"hidden" in given,
        0 if b"count" in given else min(limit, MAX_NAMES),
        b"details" in given,
        LONG_PREVIEW_BYTES if b"long" in given else PREVIEW_BYTES,
    )


@cache
def _load_files() -> dict[str, bytes]:
    """Load all files of the web UI; they are few and small."""
    return {entry.name: entry.read_bytes() for entry in (files(__package__) / "files").iterdir()}

"""Maps request paths to handlers, and responds with 301, 404 or 405 where there is none.

A route is an exact path, or a prefix if it ends in a slash; the longest match wins. A handler
receives the exchange and responds through it, immediately or later (etcd-2.3.8.md, sections 1 and
16).
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from kvraft.server.http.exchange import Exchange
from kvraft.server.http.response import PLAIN_ERROR, TEXT
from kvraft.server.http.target import clean_path, redirect_location, redirect_page

NOT_FOUND: Final = b"404 page not found\n"
TOO_LONG: Final = b"The path has empty or relative segments, and is too long for a redirect\n"
METHOD_NOT_ALLOWED: Final = b"Method Not Allowed\n"
HTML: Final = b"Content-Type: text/html; charset=utf-8\r\n"


class Route(NamedTuple):
    """A handler and its allowed methods; an empty tuple allows all."""

    handler: Callable[[Any], None]
    methods: tuple[bytes, ...]


class Router[E: Exchange]:
    """The routes of one port; `E` is the class of its connections."""

    __slots__ = ("_exact", "_prefixes")

    def __init__(self) -> None:
        self._exact: dict[bytes, Route] = {}
        self._prefixes: list[tuple[bytes, Route]] = []

    def add(self, path: bytes, methods: tuple[bytes, ...], handler: Callable[[E], None]) -> None:
        """Add or replace a route; a path that ends in a slash serves everything below it, too."""
        route = Route(handler, methods)
        if path.endswith(b"/"):
            routes = {**dict(self._prefixes), path: route}
            self._prefixes = sorted(routes.items(), key=lambda entry: -len(entry[0]))
        else:
            self._exact[path] = route

    def find(self, path: bytes) -> Route | None:
        route = self._exact.get(path)
        if route is not None:
            return route
        for prefix, route in self._prefixes:
            if path.startswith(prefix):
                return route
        return None

    def serve(self, exchange: E) -> None:
        """Route a request whose path is decoded but not yet cleaned."""
        path = exchange.path
        method = exchange.method
        if method == b"OPTIONS":
            exchange.respond(200, b"", b"")
            return
        cleaned = clean_path(path)
        if cleaned != path:
            redirect(exchange, cleaned)
            return
        route = self.find(path)
        if route is None:
            exchange.respond(404, PLAIN_ERROR, NOT_FOUND)
        elif route.methods and method not in route.methods:
            reject_method(exchange, route.methods)
        else:
            route.handler(exchange)


def reject_method(exchange: Exchange, methods: tuple[bytes, ...]) -> None:
    """Respond with 405 and the allowed methods."""
    headers = b"Allow: %b\r\n%b" % (b",".join(methods), PLAIN_ERROR)
    exchange.respond(405, headers, METHOD_NOT_ALLOWED)


def redirect(exchange: Exchange, cleaned: bytes) -> None:
    """Redirect to the clean path, keeping the query."""
    target = redirect_location(cleaned, exchange.query)
    if target is None:
        exchange.respond(414, PLAIN_ERROR, TOO_LONG)
        return
    is_get = exchange.method == b"GET"
    headers = b"Location: %b\r\n" % target
    if is_get or exchange.method == b"HEAD":
        headers = HTML + headers
    exchange.respond(301, headers, redirect_page(target) if is_get else b"")


def respond_plain_text(exchange: Exchange, text: bytes) -> None:
    """Respond with 200 and a text whose type Go would guess."""
    exchange.respond(200, b"", text, TEXT)

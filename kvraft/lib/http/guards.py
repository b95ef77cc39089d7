"""Checks the Host and Origin of requests, and builds CORS headers.

A page of a foreign site must not reach a server through the user's browser: neither by DNS
rebinding (Host), nor by posting a form (Origin). Only browsers can be misled like that, so by
default only requests that look like a browser's must use one of the server's names: other clients
may use any name, as with etcd 2.3. A whitelist makes the rule strict for all clients.
"""

import re
from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final, NamedTuple

# The cache of accepted Host headers is limited, because clients can send any number of variants.
MAX_KNOWN_HOSTS: Final = 1024
# A longer Host header is not cached. A host name has at most 255 bytes, and a port may follow.
MAX_KNOWN_HOST_BYTES: Final = 300


_HOST = re.compile(rb"[A-Za-z0-9!$%&()*+,\-.:;=\['\]_~]*").fullmatch
FOREIGN_HOST_TEXT: Final = (
    b"The host name %b is not allowed; add it to this member's --host-whitelist\n"
)
FOREIGN_ORIGIN_TEXT: Final = b"Requests that change data are not accepted from other origins\n"
UNSAFE_METHODS: Final = frozenset((b"PUT", b"POST", b"PATCH", b"DELETE"))
WEB_UI_READ_ONLY_TEXT: Final = (
    b"The web UI is read-only; to allow changes, start the members with --ui=edit, and also the "
    b"proxy or observer, if any, that serves this URL\n"
)
WEB_UI_PATH: Final = b"/ui/"
"""The path of a member's web UI. Its requests come from there, even if it was opened at `/`."""


def host_name(host: bytes) -> bytes:
    """The name in a Host header, without the port and in lower case."""
    if host[:1] == b"[":
        return host[1:].partition(b"]")[0].lower()
    return host.partition(b":")[0].lower()


def is_ip_address(name: bytes) -> bool:
    """Whether a host is written as an IP address, which no attacker can rebind."""
    try:
        ip_address(name.decode("ascii"))
    except ValueError:
        return False
    return True


_CORS_HEADERS: Final = (
    b"Access-Control-Allow-Headers: accept, content-type, authorization\r\n"
    b"Access-Control-Allow-Methods: POST, GET, OPTIONS, PUT, DELETE\r\n"
    b"Access-Control-Allow-Origin: %b\r\n"
)
# Not Sec-Fetch-Mode: Node's fetch sends it too, and a browser sends Sec-Fetch-Site with it.
_BROWSER_HEADERS: Final = frozenset((b"origin", b"referer", b"sec-fetch-site"))


def from_browser(fields: Iterable[tuple[bytes, bytes]]) -> bool:
    """Whether a request has headers that only browsers send; a page cannot remove them."""
    for name, value in fields:
        lowered = name.lower()
        if lowered in _BROWSER_HEADERS:
            return True
        if lowered == b"user-agent" and value.startswith(b"Mozilla/"):
            return True
    return False


def _is_from_web_ui(referer: bytes | None) -> bool:
    path = (referer or b"").partition(b"://")[2].partition(b"/")[2]
    return path.startswith(WEB_UI_PATH[1:])


def web_ui_stream_headers(referer: bytes | None) -> bytes:
    """Return the header that keeps nginx from buffering a stream, if the web UI requests it."""
    return b"X-Accel-Buffering: no\r\n" if referer and _is_from_web_ui(referer) else b""


class RejectionTexts(NamedTuple):
    """The bodies of 403 responses, with advice for legitimate users."""

    host: bytes
    """With `%b` for the requested host."""
    origin: bytes


MEMBER_REJECTION_TEXTS: Final = RejectionTexts(FOREIGN_HOST_TEXT, FOREIGN_ORIGIN_TEXT)


class Guards:
    """The rules of one client port; without rules everything well-formed passes."""

    __slots__ = (
        "_hosts",
        "_origins",
        "_texts",
        "known_hosts",
        "needs_origin",
        "web_ui_read_only",
        "strict",
    )

    def __init__(
        self,
        hosts: Iterable[str] | None = None,
        cors_origins: Iterable[str] = (),
        *,
        strict: bool = False,
        texts: RejectionTexts = MEMBER_REJECTION_TEXTS,
    ) -> None:
        """`hosts`: the names allowed besides IP addresses and localhost; None or `*` allows all.

        `strict`: other names are denied to all clients, not to browsers only.
        """
        self.strict = strict
        self._texts = texts
        names = None if hosts is None else frozenset(name.lower().encode() for name in hosts)
        self._hosts = None if names is None or b"*" in names else names | {b"localhost", b""}
        self._origins = frozenset(origin.encode() for origin in cors_origins)
        self.needs_origin = bool(self._origins)
        self.known_hosts: set[bytes] = set()
        self.web_ui_read_only = False  # see `accepts_referer`

    def is_well_formed(self, host: bytes) -> bool:
        """Whether Go's HTTP server would accept this as the value of a Host header."""
        return _HOST(host) is not None

    def accepts_host(self, host: bytes) -> bool:
        """Whether a well-formed host is one of ours; if so, it may be cached in `known_hosts`."""
        if self._hosts is not None:
            name = host_name(host)
            if name not in self._hosts and not is_ip_address(name):
                return False
        if self.needs_origin:
            # With CORS the host is not cached: requests to known hosts take the server's fast path,
            # which adds no CORS headers.
            return True
        if len(host) <= MAX_KNOWN_HOST_BYTES:
            if len(self.known_hosts) >= MAX_KNOWN_HOSTS:
                self.known_hosts.clear()
            self.known_hosts.add(host)
        return True

    def check_host(self, host: bytes, fields: Iterable[tuple[bytes, bytes]]) -> bytes:
        """The rejection text for a request with a foreign host name; empty if it is allowed."""
        if self.accepts_host(host) or not (self.strict or from_browser(fields)):
            return b""
        return self._texts.host % host

    def check_origin(self, method: bytes, origin: bytes | None, host: bytes) -> bytes:
        """The rejection text for a cross-origin write; empty if it is allowed."""
        if origin is None or method not in UNSAFE_METHODS or self.accepts_origin(origin, host):
            return b""
        return self._texts.origin

    def accepts_origin(self, origin: bytes, host: bytes) -> bool:
        """Whether a page of this origin may change data here."""
        if b"*" in self._origins or origin in self._origins:
            return True
        return origin.partition(b"://")[2] == host

    def accepts_referer(self, referer: bytes | None) -> bool:
        """False for a write from the member's own web UI while that is read-only."""
        return not (self.web_ui_read_only and _is_from_web_ui(referer))

    def cors_headers(self, origin: bytes | None) -> bytes:
        """The CORS headers of the response to this origin.

        If they depend on the origin, every response has `Vary: Origin`, for caches.
        """
        if b"*" in self._origins:
            return _CORS_HEADERS % b"*"
        if not self._origins:
            return b""
        return (_CORS_HEADERS % origin if origin in self._origins else b"") + b"Vary: Origin\r\n"

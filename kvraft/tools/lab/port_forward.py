"""Forwards ports of the real machine to those of a host.

`main` opens the port outside the lab, and a socket stays in the network where it was opened; the
supervisor connects to the host from the lab's network. Clients connect to the addresses that
members advertise; outside, those may belong to other machines, so they are replaced by the
forwarded ports.
"""

import asyncio
import re
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import httptools

from kvraft.tools.lab.user_gate import UserGate

# At most this many bytes are read at once from an outside client or a host.
PIPE_BYTES: Final = 64 << 10

_FORBIDDEN_RESPONSE: Final = (
    b"HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
    b"This lab belongs to another user; `kvraft lab up` starts one of your own.\n"
)
# The responses to these paths contain the URLs of members, which are rewritten for outside clients.
_MEMBER_LIST_PATHS: Final = frozenset((b"/v2/members", b"/v2/machines"))

_HEADERS_END: Final = b"\r\n\r\n"
_CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


class ExternalAccess(NamedTuple):
    """The users that may connect, and the URLs that replace those of members."""

    gate: UserGate
    urls: Mapping[bytes, bytes]


async def forward(
    listening: socket.socket, host: str, ports: Sequence[int], outside: ExternalAccess | None = None
) -> asyncio.Server:
    """Start forwarding connections to the first of the host's ports that is open."""
    return await asyncio.start_server(partial(_serve, host, ports, outside), sock=listening)


async def _serve(
    host: str,
    ports: Sequence[int],
    outside: ExternalAccess | None,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    if outside and not outside.gate.admits(writer.get_extra_info("socket")):
        writer.write(_FORBIDDEN_RESPONSE)
        writer.close()
        return
    requests = _UrlRewriter(outside.urls if outside else {})
    with suppress(OSError):
        from_host, to_host = await _connect(host, ports)
        await asyncio.gather(
            _copy(reader, to_host, requests.observe_request),
            _copy(from_host, writer, requests.rewrite_response),
        )
        to_host.close()
    writer.close()


async def _connect(
    host: str, ports: Sequence[int]
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    for port in ports[:-1]:
        with suppress(ConnectionRefusedError):
            return await asyncio.open_connection(host, port)
    return await asyncio.open_connection(host, ports[-1])


class _UrlRewriter:
    """Detects requests for member URLs on a connection, and rewrites their responses."""

    def __init__(self, urls: Mapping[bytes, bytes]) -> None:
        self._urls = urls
        self._parser = httptools.HttpRequestParser(self) if urls else None
        self._url = b""
        # `_response` buffers a response that must be rewritten.
        # It is None if no such response is due.
        self._response: bytes | None = None

    def on_url(self, url: bytes) -> None:
        """Called by the parser."""
        self._url += url

    def on_message_complete(self) -> None:
        """Called by the parser. A client waits for the response before it sends more."""
        assert self._parser is not None
        if (
            self._url.partition(b"?")[0] in _MEMBER_LIST_PATHS
            and self._parser.get_method() == b"GET"
        ):
            self._response = b""
        self._url = b""

    def observe_request(self, data: bytes) -> bytes:
        """Parse a part of a request, and return it unchanged."""
        if self._parser is not None:
            try:
                self._parser.feed_data(data)
            except httptools.HttpParserError, httptools.HttpParserUpgrade:
                self._parser = None  # the member will reject the request
        return data

    def rewrite_response(self, data: bytes) -> bytes:
        """Return the part of the responses that can be forwarded now."""
        if self._response is None:
            return data
        self._response += data
        headers, end, body = self._response.partition(_HEADERS_END)
        length = _CONTENT_LENGTH.search(headers)
        if not end or (length and len(body) < int(length[1])):
            return b""
        self._response = None
        if length is None:
            return headers + end + body
        for inside, outside in self._urls.items():
            body = body.replace(inside, outside)
        return (
            b"%b%d%b" % (headers[: length.start(1)], len(body), headers[length.end(1) :])
            + end
            + body
        )


async def _copy(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, change: Callable[[bytes], bytes]
) -> None:
    """Copy until the end of the input, and end the output as well."""
    try:
        while data := await reader.read(PIPE_BYTES):
            writer.write(change(data))
            await writer.drain()
        if writer.can_write_eof():
            writer.write_eof()
    except OSError:
        writer.close()

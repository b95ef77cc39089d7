"""The answering half of a client connection: from results to bytes on the wire.

One exchange lives as long as its connection and serves one request after the other, so that an
answer costs no objects of its own. It implements the reply that the operations on keys expect,
and a general `respond` for everything else. Knows nothing of parsing or of the order of requests.

Invariants: one `_finish` for each request; nothing is written once the connection is gone.
The framing is Go's: small answers carry a length, larger ones are chunked (etcd-2.3.8.md,
section 6).
"""

from __future__ import annotations

from asyncio import Transport
from enum import IntEnum
from typing import TYPE_CHECKING, Final, Protocol

from kvraft.server.http.limits import SMALL_RESPONSE_BYTES
from kvraft.server.http.response import JSON, LAST_CHUNK, message, status_line

if TYPE_CHECKING:
    from kvraft.server.http.port import Port


class Stage(IntEnum):
    """The stages of the end of a connection. It never goes back."""

    OPEN = 0
    DRAINING = 1  # pending requests are answered; later input is thrown away
    LINGERING = 2  # the last answer is on its way
    CLOSING = 3  # and the transport was told to close after it
    GONE = 4


GONE: Final = Stage.GONE


class Stream(Protocol):
    """An answer of unknown length that is being written."""

    @property
    def is_open_ended(self) -> bool:
        """Whether it may have no end. Who sends nothing more gets the rest of any other one."""

    def resume(self) -> None:
        """The client has taken what was written; more may follow."""

    def shut_down(self) -> None:
        """The server stops: write the rest, or break off so that the client sees it."""

    def abandon(self) -> None:
        """The client is gone: let go of everything."""


class Exchange:
    """Answers the requests of one connection, one at a time."""

    __slots__ = (
        "_close",
        "_head_only",
        "_http10",
        "_input_ended",
        "_outbox",
        "_plain",
        "_stage",
        "_stream",
        "body",
        "body_too_large",
        "client",
        "content_type",
        "cors",
        "fields",
        "method",
        "path",
        "paused",
        "port",
        "query",
        "target",
        "transport",
    )

    transport: Transport

    def __init__(self, port: Port) -> None:
        self.port = port
        self._outbox = port.outbox
        self.client = ("", 0)  # host and port, once they were asked for
        # The request being answered; what a plain request does not need may be stale.
        self.method = b""
        self.target = b""  # path and query as they were sent
        self.path = b""
        self.query = b""
        self.content_type: bytes | None = None
        self.fields: list[tuple[bytes, bytes]] = []
        self.body = b""
        self.body_too_large = False
        # The form of the answer: plain means HTTP/1.1, kept alive, not HEAD, no CORS.
        self._plain = True
        self._http10 = False
        self._head_only = False
        self._close = False
        self.cors = b""  # headers for pages of other origins
        # The connection.
        self.paused = False
        self._input_ended = False  # the client sends nothing more
        self._stage = Stage.OPEN
        self._stream: Stream | None = None

    def field(self, name: bytes) -> bytes | None:
        """The first header of this name, which is in small letters."""
        for spelling, value in self.fields:
            if spelling.lower() == name:
                return value
        return None

    def _finish(self) -> None:
        """The answer is complete; implemented by the connection, which knows what is next."""
        raise NotImplementedError

    def _count_response(self, status: int, client_s: float = 0.0) -> None:
        """Hook for metrics; `client_s` is how long the client kept a stream waiting."""

    def _forget_request(self) -> None:
        """Let go of a request that is not needed any more: it may be large."""
        self.target = self.path = self.query = self.body = b""
        self.content_type = None
        self.fields = []

    def send(self, response: bytes) -> None:
        """Send the answer that has waited in the outbox."""
        if self._stage is not GONE:
            self.transport.write(response)

    def _write(self, data: bytes) -> None:
        """Send at once, but after what waits in the outbox."""
        self._outbox.flush()
        self.transport.write(data)

    def respond_with_stream(self, headers: bytes, stream: Stream) -> None:
        """Answer with what a stream writes."""
        if self._stage is GONE:
            stream.abandon()
            return
        self._begin(200, headers)
        if self._head_only:
            stream.abandon()
            self._count_response(200)
            self._finish()
            return
        self._stream = stream
        stream.resume()

    # --- any other answer --------------------------------------------------------------

    def respond(self, status: int, headers: bytes, body: bytes, guessed: bytes = b"") -> None:
        """Answer with a complete body.

        `headers` are lines in order of their names; `guessed` is a Content-Type that Go
        would have derived from the body, and therefore puts elsewhere.
        """
        if self._stage is GONE:
            return
        self._stream = None  # if it was to come from elsewhere
        small = len(body) <= SMALL_RESPONSE_BYTES
        bodiless = self._head_only or status == 204
        lines = [status_line(status, self._http10), self.cors, headers, self.port.date_line]
        length_known = small and status != 204 and not (self._head_only and not body)
        if length_known:
            lines.append(b"Content-Length: %d\r\n" % len(body))
        if guessed and body:
            lines.append(b"Content-Type: %b\r\n" % guessed)
        if not small:
            self.port.budget.spend(len(body))
        chunked = not (small or bodiless or self._http10)
        if self._http10 and not (length_known or bodiless):
            self._close = True
        lines.append(self._connection_line())
        lines.append(b"Transfer-Encoding: chunked\r\n\r\n" if chunked else b"\r\n")
        if bodiless:
            self._write(b"".join(lines))
        else:
            if chunked:
                lines += (b"%x\r\n" % len(body), body, b"\r\n", LAST_CHUNK)
            else:
                lines.append(body)
            self._write(b"".join(lines))
        self._count_response(status)
        self._finish()

    def respond_message(self, status: int, text: str, headers: bytes = b"") -> None:
        """Answer with the error document of the routes beside the keys."""
        self.respond(status, JSON + headers, message(text))

    def _connection_line(self) -> bytes:
        if self._http10:
            return b"" if self._close else b"Connection: keep-alive\r\n"
        return b"Connection: close\r\n" if self._close else b""

    # --- streams -----------------------------------------------------------------------

    def _begin(self, status: int, headers: bytes) -> None:
        if self._stage is GONE:
            return
        if self._http10:
            self._close = True
        chunked = b"" if self._http10 or self._head_only else b"Transfer-Encoding: chunked\r\n"
        self._write(
            b"%b%b%b%b%b%b\r\n"
            % (
                status_line(status, self._http10),
                self.cors,
                headers,
                self.port.date_line,
                self._connection_line(),
                chunked,
            )
        )

    def chunk(self, data: bytes) -> None:
        """Write a piece of a stream."""
        self.chunks([data])

    def chunks(self, pieces: list[bytes]) -> None:
        """Write several pieces of a stream at once, each as a chunk of its own."""
        if not self._http10:
            pieces = [b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces]
        # In one: `writelines` of Python 3.12.0 to 3.12.8 never tells that a client is slow.
        self._write(pieces[0] if len(pieces) == 1 else b"".join(pieces))

    def end_stream(self, client_s: float = 0.0) -> None:
        """Complete a stream, whose client has kept it waiting for so long."""
        self._stream = None
        if not self._http10:
            self._write(LAST_CHUNK)
        self._count_response(200, client_s)
        self._finish()

    def abort_response(self) -> None:
        """Close the connection without the end of the answer, once what was written is sent."""
        raise NotImplementedError

    # --- what another server has answered ----------------------------------------------

    def defer_response(self, stream: Stream) -> None:
        """The answer comes from elsewhere; `stream` hears it if the client goes before that."""
        self._stream = stream

    def relay_headers(self, status: bytes, headers: bytes, sized: bool, body: bytes = b"") -> None:
        """Begin with the code and reason, and the headers, that it has said.

        `sized`: they state the length, or there is no body. Then `relay_body` takes what follows
        the beginning of the body, otherwise `chunk` takes all of it.
        """
        if self._http10 and not sized:
            self._close = True
        self._write(
            b"".join(
                (
                    b"HTTP/1.0 " if self._http10 else b"HTTP/1.1 ",
                    status,
                    b"\r\n",
                    self.cors,
                    headers,
                    self._connection_line(),
                    b"" if sized or self._http10 else b"Transfer-Encoding: chunked\r\n",
                    b"\r\n",
                    body,
                )
            )
        )

    def relay_body(self, data: bytes) -> None:
        """Write a piece of a body whose length has been said."""
        self._write(data)

    def relay_end(self, sized: bool) -> None:
        """Complete such an answer."""
        self._stream = None
        if not (sized or self._http10):
            self._write(LAST_CHUNK)
        self._finish()

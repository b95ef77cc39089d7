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
from bisect import bisect_left
from collections.abc import Callable
from enum import IntEnum
from time import monotonic as now
from typing import TYPE_CHECKING, Final, Protocol

from kvraft.core.auth.authversion import SWITCH_BIT
from kvraft.core.histogram import Histogram
from kvraft.core.replica.outcomes import Unavailable
from kvraft.core.store.errors import StoreError
from kvraft.core.store.event import Event
from kvraft.server.api.errors import RAFT_INTERNAL, STORE_ERRORS, ErrorCode, error_body
from kvraft.server.api.limits import SMALL_RESPONSE_BYTES
from kvraft.server.api.request_metrics import BOUNDS_S, COUNTED, GET, HEAD, OTHER, QUICK_S, WATCH
from kvraft.server.api.service import Service
from kvraft.server.api.streams import Listing, WatchResponse
from kvraft.server.http.response import JSON, LAST_CHUNK, message, status_line

if TYPE_CHECKING:
    from kvraft.core.store.names import NameListing
    from kvraft.core.store.request import Request
    from kvraft.core.store.view import DirectoryView
    from kvraft.core.store.watch import Watcher
    from kvraft.server.api.client_port import ClientPort, Port
    from kvraft.server.api.params import Params


HEALTH: Final = b"/health"  # beside the keys, the only read that asks other members

# Sent to clients that ask for it: unlike one of etcd's, a stream of ours has all events from
# waitIndex on, and ends when it cannot go on (etcd-2.3.8.md, section 15).
COMPLETE_STREAM: Final = b"X-Kvraft-Stream: complete\r\n"


def wants_complete_stream(fields: list[tuple[bytes, bytes]]) -> bool:
    """Whether a client asks for that header; not through a proxy, which may hold events back."""
    names = {name.lower() for name, _ in fields}
    return b"x-kvraft-stream" in names and b"x-forwarded-for" not in names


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
        "_began_s",
        "_close",
        "_counts",
        "_durations",
        "_head_only",
        "_http10",
        "_input_ended",
        "_kind",
        "_outbox",
        "_plain",
        "_received",
        "_service",
        "_stage",
        "_stream",
        "body",
        "body_too_large",
        "client",
        "content_type",
        "cors",
        "fields",
        "auth_records",
        "member",
        "method",
        "params",
        "path",
        "paused",
        "port",
        "query",
        "target",
        "transport",
    )

    transport: Transport
    # Only set where a member answers.
    member: ClientPort
    _service: Service
    _received: list[int]
    _durations: list[Histogram]

    def __init__(self, port: Port, member: ClientPort | None) -> None:
        self.port = port
        self._outbox = port.outbox
        self._counts = member is not None
        if member is not None:
            self.member = member
            self._service = member.service
            self._received = member.metrics.received
            self._durations = member.metrics.durations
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
        self.auth_records = SWITCH_BIT  # what has allowed it; see `Judge`, which this is
        self.params: Params | None = None  # of a form that took several turns to read
        self._kind = OTHER  # what it counts as
        self._began_s = 0.0  # when it was complete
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

    # --- see `ClientJudge` --------------------------------------------------------------

    @property
    def judge(self) -> Exchange:
        return self

    def reauthorize(self, request: Request | None, go_on: Callable[[], None]) -> None:
        self.member.access.reauthorize(self, request, go_on)

    def judge_read_again(self, path: bytes, params: Params, go_on: Callable[[], None]) -> None:
        if self.member.auth.guarded:
            self.member.access.admit_read(self, path, params, go_on)
        else:
            go_on()

    def field(self, name: bytes) -> bytes | None:
        """The first header of this name, which is in small letters."""
        for spelling, value in self.fields:
            if spelling.lower() == name:
                return value
        return None

    def _finish(self) -> None:
        """The answer is complete; implemented by the connection, which knows what is next."""
        raise NotImplementedError

    def _forget_request(self) -> None:
        """Let go of a request that is not needed any more: it may be large."""
        self.target = self.path = self.query = self.body = b""
        self.content_type = self.params = None
        self.fields = []

    def send(self, response: bytes) -> None:
        """Send the answer that has waited in the outbox."""
        if self._stage is not GONE:
            self.transport.write(response)

    def _write(self, data: bytes) -> None:
        """Send at once, but after what waits in the outbox."""
        self._outbox.flush()
        self.transport.write(data)

    # --- the reply of the operations on keys -------------------------------------------

    def on_read(self, index: int, body: bytes) -> None:
        """Answer a read."""
        if self._plain and len(body) <= SMALL_RESPONSE_BYTES and self._stage is not GONE:
            service = self._service
            self._outbox.put(
                self,
                self.member.ok_template
                % (index, service.applied_index, service.applied_term, len(body), body),
            )
            took_s = now() - self._began_s
            if took_s <= QUICK_S:
                histogram = self._durations[self._kind]
                histogram.counts[0] += 1
                histogram.total += took_s
            else:
                self._count_duration(took_s)
            self._finish()
        else:
            self.respond(200, self.member.success_headers(index), body)

    def on_write(self, result: Event | StoreError | Unavailable) -> None:
        """Answer a write."""
        if type(result) is Event:
            self._changed(result, result.body())
        else:
            self._failed(result)

    def on_write_no_value(self, result: Event | StoreError | Unavailable) -> None:
        """Answer a write whose client asked not to be told the value."""
        if type(result) is Event:
            self._changed(result, result.no_value_body())
        else:
            self._failed(result)

    def _changed(self, event: Event, body: bytes) -> None:
        if self._plain and len(body) <= SMALL_RESPONSE_BYTES and self._stage is not GONE:
            service = self._service
            port = self.member
            self._write(
                (port.created_template if event.created else port.ok_template)
                % (event.index, service.applied_index, service.applied_term, len(body), body)
            )
            # As `_count_duration`, without its calls.
            took_s = now() - self._began_s
            histogram = self._durations[self._kind]
            histogram.counts[bisect_left(BOUNDS_S, took_s)] += 1
            histogram.total += took_s
            if took_s > port.slow.limit_s:
                self._note_slow(took_s, 0.0)
            self._finish()
        else:
            status = 201 if event.created else 200
            self.respond(status, self.member.success_headers(event.index), body)

    def _failed(self, result: object) -> None:
        if isinstance(result, StoreError):
            self.on_error(STORE_ERRORS[result.kind], result.cause, result.index)
        else:
            assert isinstance(result, Unavailable)
            self.on_error(RAFT_INTERNAL, result.cause.encode(), 0)

    def on_error(self, code: ErrorCode, cause: bytes, index: int) -> None:
        """Answer with a numbered error."""
        body = error_body(code, cause, index)
        if self._plain and len(body) <= SMALL_RESPONSE_BYTES and self._stage is not GONE:
            port = self.member
            self._write(
                b"%b%b%d\r\n%bContent-Length: %d\r\n\r\n%b"
                % (
                    status_line(code.status, False),
                    port.error_start,
                    index,
                    port.date_line,
                    len(body),
                    body,
                )
            )
            self._count_response(code.status)
            self._finish()
        else:
            self.respond(code.status, b"%b%d\r\n" % (self.member.error_start, index), body)

    def on_listing(
        self, index: int, view: DirectoryView | NameListing, more_headers: bytes = b""
    ) -> None:
        """Answer a read with a document that is too long to be made at once."""
        headers = more_headers + self.member.success_headers(index)
        if self._stage is GONE or self._head_only:
            view.close()
            self._begin(200, headers)
            self._count_response(200)
            self._finish()
            return
        self._begin(200, headers)
        self._stream = stream = Listing(self, view, self.port.loop)
        stream.resume()

    def on_watch(self, index: int, watcher: Watcher) -> None:
        """Answer with the events of a watcher as they come."""
        stream = WatchResponse(self, self._service, watcher)
        watcher.owner = stream
        if self._stage is GONE:
            stream.abandon()
            return
        headers = self.member.success_headers(index)
        if watcher.stream and wants_complete_stream(self.fields):
            headers += COMPLETE_STREAM
        self._forget_request()  # it may take days until there is an event
        self._begin(200, headers)
        self._stream = stream
        stream.resume()
        if (self._input_ended or self.port.draining) and self._is_streaming(stream):
            stream.shut_down()  # it was asked for before, and had to wait until now

    def _is_streaming(self, stream: Stream) -> bool:
        """By itself, since compiled code believes that no call has changed the attribute."""
        return self._stream is stream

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

    # --- metrics -----------------------------------------------------------------------

    def counts_as(self, kind: int) -> None:
        """Count the request as one of this kind (see `requestmetrics`)."""
        self._kind = kind
        self._received[kind] += 1

    def _count_response(self, status: int, client_s: float = 0.0) -> None:
        """Count an answer of any kind."""
        if not self._counts:
            return
        kind = self._kind
        if status < 400 or kind >= OTHER:
            self._count_duration(now() - self._began_s, client_s)
        else:
            self.member.metrics.fail(kind, status)
            if now() - self._began_s > self.member.slow.limit_s:
                self._note_slow(now() - self._began_s, client_s)

    def _count_duration(self, took_s: float, client_s: float = 0.0) -> None:
        """Count an answer that went well by how long it took."""
        histogram = self._durations[self._kind]
        histogram.counts[bisect_left(BOUNDS_S, took_s)] += 1
        histogram.total += took_s
        if took_s > self.member.slow.limit_s:
            self._note_slow(took_s, client_s)

    def _note_slow(self, took_s: float, client_s: float) -> None:
        kind = self._kind
        if kind != WATCH:
            method = self.method.decode() if kind == OTHER else COUNTED[kind]
            reads = kind == OTHER and self.method == b"GET" and self.path != HEALTH
            local = reads or kind in (GET, HEAD)
            self.member.metrics.slow += 1
            self.member.slow.note(method, self.path, self._began_s, took_s, client_s, local)

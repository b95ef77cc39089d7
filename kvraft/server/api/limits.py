"""Bounds of the HTTP server, each with the reason for its number."""

from __future__ import annotations

from typing import Final

# --- TLS ---------------------------------------------------------------------------------
TLS_WAITING: Final = 1024  # connections that have said nothing yet; beyond it the oldest goes
TLS_QUEUE: Final = 256  # complete hellos waiting their turn: half a second of work
TLS_HANDSHAKES: Final = 128  # in progress: each holds 30 KB, and may cost 1 ms of signing at once
TLS_STARTS_PER_TURN: Final = 4  # handshakes begun in one turn of the loop: 1 ms each with RSA 2048
TLS_ACCEPTS_PER_TURN: Final = 64  # connections taken in one turn of the loop: about 1 ms
TLS_HELLO_TIMEOUT_S: Final = 10  # from the connection to a complete first message
TLS_HANDSHAKE_TIMEOUT_S: Final = 10  # and from there to the end of the handshake
TLS_SLOW_HANDSHAKE_S: Final = 1  # a handshake this old is given up when others wait for its place
TLS_CLOSE_TIMEOUT_S: Final = 2  # how long the other side may take to say that it closes, too
MAX_HELLO_BYTES: Final = 16384 + 5  # the first message: one record of TLS, with its header
ACCEPT_RETRY_S: Final = 1  # pause after an accept for which there was no descriptor or memory
HANDSHAKE_LOG_S: Final = 1  # failed handshakes within it share one line

# --- backups -----------------------------------------------------------------------------
MAX_BACKUPS: Final = 2  # at a time: each holds a view, and what is changed meanwhile twice

# --- clients -----------------------------------------------------------------------------
MAX_HEAD_BYTES: Final = (1 << 20) + 4096  # request line and headers; what Go 1.19 allows
MAX_HEADER_FIELDS: Final = 1000  # each costs some 150 bytes beside its own
MAX_FORM_BYTES: Final = 10 << 20  # a form body; what Go 1.19 allows
MAX_DISCARD_BYTES: Final = 256 << 10  # of a body that is too large, until its sender is cut off
MAX_BUFFERED_BODY_BYTES: Final = 512 << 20  # requests of all clients, unfinished or waiting
MAX_UNSENT_BYTES: Final = 512 << 20  # answers of all clients that read too slowly
MAX_SILENT_FRAMING_BYTES: Final = 1 << 20  # chunk headers and trailers without any data: an attack
PARSE_SLICE_BYTES: Final = 64 << 10  # what is handled in one piece: 0.1 ms of copying
INPUT_SLICE_BYTES: Final = 16 << 10  # given to the parser at once: at most 600 pipelined requests
LISTING_COST_BYTES: Final = 200 << 10  # a slice of a listing takes as long as so many bytes: 1 ms
MAX_PIPELINED: Final = 64  # parsed requests waiting for an answer before reading stops
MAX_PIPELINED_BYTES: Final = 1 << 20  # and so many bytes of them: one more body may follow
REQUEST_OVERHEAD_BYTES: Final = 2000  # a waiting request beside its body and target: the head
TURN_BYTES: Final = 2 << 20  # handled in one turn of the loop: about 10 ms of large values
SMALL_INPUT_BYTES: Final = 2048  # what arrives at once and is no flood: not worth counting
REQUEST_COST_BYTES: Final = 5000  # a pipelined request takes as long as so many bytes: 25 us
WAKE_COST_BYTES: Final = 2000  # and a watcher that gets its event
SHARED_WRITE_BYTES: Final = 16384  # events of a watch that leave together: a few dozen small ones
SMALL_RESPONSE_BYTES: Final = 2048  # up to here Go sends Content-Length, beyond it chunks
MAX_OUTBOX: Final = 64  # answers that leave together: a millisecond of requests
VIEW_SLICE_NODES: Final = 500  # of a streamed listing between two turns of the loop: under 1 ms
MAX_PARAMETERS: Final = 1000  # pairs of a query or form: 15 are known; a thousand take 1 ms
MAX_CONTENT_TYPE_BYTES: Final = 4096  # a type and its parameters: 100 bytes are usual
MAX_PATH_SEGMENTS: Final = 4096  # slashes of a path, before it is known how deep its key lies
MAX_REDIRECT_BYTES: Final = 64 << 10  # a path and query that are sent back in a cleaner form: 2 ms
MAX_SHARED_QUERIES: Final = 512  # parsed query strings kept; a client uses a handful
MAX_SHARED_QUERY_BYTES: Final = 64  # longer queries hold values and indices that do not recur
MAX_CACHED_HEADERS: Final = 256  # heads that are read once for all; programs have a few each
MAX_CACHED_HEADER_BYTES: Final = 1024  # each of them: what clients send is shorter
MAX_REJECTED_CONNECTIONS: Final = 64  # told that there are too many; beyond it they are cut
LINGER_TIMEOUT_S: Final = 1  # a refused client may still read the answer for so long
LAST_REQUEST_S: Final = 0.05  # a member that stops takes further requests: busy clients send one
MAX_WAITING_FOR_START: Final = 10_000  # requests held back until the member has caught up
START_WAIT_S: Final = 7  # how long; then error 300, as for any request that is not served in time
START_POLL_MS: Final = 10  # how often it is asked whether it has

# --- observability -----------------------------------------------------------------------
SLOW_LINES_PER_SECOND: Final = 10  # slow requests logged; when all are slow, some are enough
SHOWN_TEXT_BYTES: Final = 200  # of a path or a name in a log line; it may have a megabyte
PROFILED_TASKS: Final = 200  # whose stacks are shown: a millisecond for ten of them
PROFILED_OBJECTS: Final = 200_000  # counted by type; a server has far fewer that are not settled
PROFILE_SLICE_OBJECTS: Final = 20_000  # of them in one turn of the loop: about 2 ms

# --- membership --------------------------------------------------------------------------
MAX_CHANGE_BYTES: Final = 64 << 10  # one change: a list of URLs; what is longer is no list of URLs

# --- auth --------------------------------------------------------------------------------
MAX_AUTH_BODY_BYTES: Final = 256 << 10  # a user or role in a request: about 2 ms of parsing
AUTH_INLINE_RECORDS: Final = 500  # longer lists of users or roles are made in a thread: 3 ms
GUEST_LOG_INTERVAL_S: Final = 1  # the line about anonymous requests: not for each of thousands

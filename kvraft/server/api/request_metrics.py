"""Counts the requests of the client port, and logs slow ones with their cause.

A request costs a few additions and one comparison with the limit for slow requests. As in etcd 2.3,
only requests on keys count, except those rejected before they reach the key space, and watches are
not timed (etcd-2.3.8.md, section 18).

The service explains a delay, unless the client caused it by not reading. The log shows keys and
clients but never values, and is rate-limited: when everything is slow, a few lines are enough.
"""

import logging
from typing import TYPE_CHECKING, Final

from kvraft.core.histogram import Histogram, exponential_buckets
from kvraft.lib.quoting import quote

if TYPE_CHECKING:
    from kvraft.server.api.params import Params
    from kvraft.server.api.service import Service
    from kvraft.server.api.v3_metrics import V3Metrics

# At most this many slow requests are logged per second. If all are slow, a few lines are enough.
SLOW_LINES_PER_SECOND: Final = 10
# A path or a name is cut to this length in a log line, because it may be a megabyte long.
MAX_EXCERPT_BYTES: Final = 200


def excerpt(text: bytes | str, errors: str = "backslashreplace") -> str:
    """Shorten a path or name for the log, with `...` if it was cut."""
    if isinstance(text, str):
        text = text.encode("utf-8", "surrogateescape")
    if len(text) > MAX_EXCERPT_BYTES:
        text = text[:MAX_EXCERPT_BYTES] + b"..."
    return text.decode("utf-8", errors)


# The kinds of request.
GET: Final = 0
QGET: Final = 1  # with quorum=true
PUT: Final = 2
POST: Final = 3
DELETE: Final = 4
HEAD: Final = 5
OTHER: Final = 6  # everything that is not about keys
WATCH: Final = 7

METHOD_LABELS: Final = ("GET", "QGET", "PUT", "POST", "DELETE", "HEAD")
KINDS: Final = {name.encode(): kind for kind, name in enumerate(METHOD_LABELS)}
DURATION_BUCKETS_S: Final = exponential_buckets(0.0005, 13)
FIRST_BUCKET_S: Final = DURATION_BUCKETS_S[0]


def kind_of_get(params: Params) -> int:
    if params.quorum:
        return QGET
    return WATCH if params.wait else GET


class HttpMetrics:
    """The counters of one client port."""

    __slots__ = (
        "connections",
        "durations",
        "failed",
        "health",
        "max_connections",
        "received",
        "recursive_reads",
        "slow",
        "v3",
    )

    def __init__(self) -> None:
        self.received = [0] * (WATCH + 1)
        # Also of kinds that are not shown: that saves a check for each request.
        self.durations = [Histogram(DURATION_BUCKETS_S) for _ in self.received]
        self.failed: dict[tuple[int, int], int] = {}  # by kind and status
        # `slow` counts slow requests and v3 calls, even if they were not logged.
        self.slow = 0
        self.health = {True: 0, False: 0}  # the responses of `/health`, by verdict
        self.v3: V3Metrics | None = None
        # Brought up to date by `/metrics`.
        self.connections = self.max_connections = 0
        self.recursive_reads = 0

    @property
    def watch_requests(self) -> int:
        return self.received[WATCH]

    def fail(self, kind: int, status: int) -> None:
        """Count a request on keys that failed."""
        self.failed[kind, status] = self.failed.get((kind, status), 0) + 1


log = logging.getLogger("kvraft.etcdhttp")

# A slow request is blamed on its client if the client did not read for at least this share of the
# request's duration.
_CLIENT_SHARE: Final = 0.5


class SlowRequests:
    """Logs the requests of one port that were too slow."""

    __slots__ = ("_second", "_service", "_suppressed", "_lines_this_second", "limit_s")

    def __init__(self, service: Service) -> None:
        self.limit_s = float("inf")  # until the operator sets a limit
        self._service = service
        self._second = 0
        self._lines_this_second = 0
        self._suppressed = 0

    def note(
        self,
        method: str,
        path: bytes,
        began_s: float,
        took_s: float,
        client_s: float,
        local: bool,
        address: str = "",
        user: str = "",
        key: bytes = b"",
    ) -> None:
        """Log a request that took longer than the limit; times are those of `time.monotonic`.

        `client_s` is how long its client did not read; `local` means that it involved no other
        member. The client's `address`, and the `user` and `key` of a v3 call, may be empty.
        """
        second = int(began_s + took_s)
        if second != self._second:
            self._second = second
            self._lines_this_second = 0
        if self._lines_this_second >= SLOW_LINES_PER_SECOND:
            self._suppressed += 1
            return
        self._lines_this_second += 1
        if client_s >= _CLIENT_SHARE * took_s:
            reason = f"the client did not read for {client_s:.3f}s"
        else:
            reason = self._service.diagnostics.explain_delay(began_s, began_s + took_s, local)
        details = [f"client {address}"] if address else []
        if user:
            details.append(f"user {quote(excerpt(user))}")
        if key:
            details.append(f"key {quote(excerpt(key, 'surrogateescape'))}")
        more, self._suppressed = self._suppressed, 0
        log.warning(
            "slow request: %s %s took %.3fs: %s%s",
            method,
            excerpt(path),
            took_s,
            "; ".join([reason, *details]),
            f" ({more} earlier slow requests were not logged)" if more else "",
        )

"""The fast path for many simple writes.

The client library spends more time on a request than the server does. Here writes are sent in
batches, and each response is only checked for being an ordinary success. Anything else is left to
the client, which has the rules for retries and failover.
"""

import asyncio
import re
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvraft.client.errors import OutcomeUnknown
from kvraft.client.requests import key_target, value_bytes
from kvraft.client.responses import Disposition, classify
from kvraft.lib.go.url import escape_form_value
from kvraft.lib.http.client_connection import Connection
from kvraft.lib.http.message import MAX_ERROR_BODY_BYTES, ConnectError, ConnectionLost
from kvraft_cli import load_generator
from kvraft_cli.mirror.tree import Entry

# The timeout for all responses to one batch. It exceeds etcd's default request timeout of 7 s.
BULK_TIMEOUT_S: Final = 15
# One worker sends up to this many writes at once.
# A batch shares one future and one timer, which saves CPU time.
BULK_BATCH_SIZE: Final = 8
# An interrupted command waits up to this long for responses, in order to count successful writes.
BULK_DRAIN_S: Final = 2

type Outcome = OutcomeUnknown | bool
"""True if the server has written it, False if the client may do so; or the outcome is unknown."""

_SUCCESS_PREFIX: Final = b'{"action":'  # how the response to a write begins
# Most values need no escaping, which this pattern detects quickly.
_PLAIN_VALUE: Final = re.compile(r"[\w.~-]*+", re.ASCII).fullmatch
_FIRST_ERROR_STATUS: Final = 400
_REDIRECTS: Final = range(300, _FIRST_ERROR_STATUS)
_QUERIES: Final = {
    (False, False): "",
    (False, True): "?prevExist=false",
    (True, False): "?dir=true",
    (True, True): "?dir=true&prevExist=false",
}


class Put(NamedTuple):
    """A write; `form` is its body."""

    key: str
    query: str
    form: str
    method: str = "PUT"


def put(key: str, entry: Entry, ttl_s: int | None, *, new: bool) -> Put:
    """Build a write that sets the key to the entry. `new`: only if the key does not exist."""
    form = ""
    if entry.value is not None:
        value = entry.value
        if not _PLAIN_VALUE(value):
            value = escape_form_value(value_bytes(value)).decode()
        form = f"value={value}"
    if ttl_s is not None:
        form = f"ttl={ttl_s}&{form}" if form else f"ttl={ttl_s}"
    return Put(key, _QUERIES[entry.value is None, new], form)


def refresh(key: str, ttl_s: int) -> Put:
    """Build a write that changes only the TTL of an existing key."""
    return Put(key, "?prevExist=true&refresh=true", f"ttl={ttl_s}")


def delete(key: str, *, is_dir: bool) -> Put:
    """Build a write that deletes a value, or an empty directory."""
    return Put(key, _QUERIES[is_dir, False], "", "DELETE")


class _PendingWrite:
    """A write that was sent: a `ResponseHandler` that counts down the rest of its batch."""

    __slots__ = ("_batch", "_body", "_status", "_write", "connection", "outcome")

    def __init__(self, batch: _Batch, write: Put) -> None:
        self.connection: Connection | None = None
        self.outcome: Outcome | None = None  # None: nothing is known yet
        self._batch = batch
        self._write = write
        self._status = 0
        self._body = b""

    def on_headers(
        self, status: bytes, _headers: bytes, _has_length: bool, body: bytes, complete: bool
    ) -> None:
        self._status = int(status[:3])
        self.on_body(body, complete)

    def on_body(self, data: bytes, complete: bool) -> None:
        if len(self._body) < MAX_ERROR_BODY_BYTES:  # the beginning is enough
            self._body += data
        if complete:
            if self._status in (200, 201) and self._body.startswith(_SUCCESS_PREFIX):
                self._finish(True)
            else:
                self._finish(self._classify())

    def on_error(self, error: ConnectError | ConnectionLost) -> None:
        self._finish(
            False if isinstance(error, ConnectError) else self._unknown_outcome(str(error))
        )

    def time_out(self) -> None:
        sent = self.connection is not None
        self.outcome = self._unknown_outcome("no response in time") if sent else False

    def _classify(self) -> Outcome:
        if self._status in _REDIRECTS:
            return False
        if self._status < _FIRST_ERROR_STATUS:
            return self._unknown_outcome("invalid response")
        disposition, text = classify(self._status, self._body)
        return self._unknown_outcome(text) if disposition is Disposition.UNKNOWN else False

    def _unknown_outcome(self, reason: str) -> OutcomeUnknown:
        write = self._write
        return OutcomeUnknown(f"{write.method} {write.key} may have been executed: {reason}")

    def _finish(self, outcome: Outcome) -> None:
        self.outcome = outcome
        self._batch.remaining -= 1
        if not self._batch.remaining and not self._batch.finished.done():
            self._batch.finished.set_result(None)


class _Batch:
    """Writes with one future for all of them."""

    def __init__(self, finished: asyncio.Future[None], left: int) -> None:
        self.finished = finished
        self.remaining = left


class BulkWriter:
    """Sends batches of writes to the server that `server` returns at the time."""

    def __init__(self, server: Callable[[], load_generator.Server]) -> None:
        # `unclaimed` counts the successful writes whose outcome no caller received, because the
        # calling task was cancelled.
        self.unclaimed = 0
        self._server = server
        self._loop = asyncio.get_running_loop()

    async def write(self, puts: Sequence[Put]) -> list[Outcome]:
        """Send the writes concurrently, and return the outcome of each."""
        server = self._server()
        batch = _Batch(self._loop.create_future(), len(puts))
        writes = [_PendingWrite(batch, put) for put in puts]
        for each, (key, query, form, method) in zip(writes, puts, strict=True):
            target = key_target(key) + query
            request = load_generator.write(server, target, form.encode("ascii"), method)
            server.pool.send(server.url, each, request, safe=False)
        try:
            await asyncio.wait((batch.finished,), timeout=BULK_TIMEOUT_S)
        except asyncio.CancelledError:
            # The server may still apply the writes that were sent.
            await asyncio.wait((batch.finished,), timeout=BULK_DRAIN_S)
            self.unclaimed += sum(each.outcome is True for each in writes)
            raise
        finally:
            if batch.remaining:
                for each in writes:
                    if each.outcome is None:
                        each.time_out()
                        server.pool.cancel(each)
        return [each.outcome or False for each in writes]

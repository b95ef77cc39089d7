"""Read barriers of an observer: ReadIndex, over the connection to its source.

The source passes a read barrier of its own, and replies after the entries that it has applied by
then. So the reply needs no index, and cannot come from another history. One request is in flight
at a time, and reads that arrive meanwhile share the next one, at each level of a tree.

Invariant: a read is completed only by the reply to a request that was sent after it had arrived.
"""

from collections.abc import Callable

from kvraft.server.feed.protocol import READ_REQUEST
from kvraft.server.transport.codec import record_header

type ReadDone = Callable[[None], None]


class SourceReads:
    """The pending reads. They outlast a change of the source; callers enforce their timeouts."""

    def __init__(self) -> None:
        # `send` writes to the source. It is None until the current source has confirmed that this
        # observer is up to date.
        self.send: Callable[[bytes], None] | None = None
        self._waiting: dict[ReadDone, None] = {}
        self._round: dict[ReadDone, None] | None = None  # while a request is in flight

    def __len__(self) -> int:
        return len(self._waiting) + len(self._round or ())

    def add(self, done: ReadDone) -> None:
        """Call `done` once everything committed before now is applied here."""
        self._waiting[done] = None
        self._start_round()

    def cancel(self, done: ReadDone) -> None:
        """Forget a read, so that `done` is not called; it need not be pending."""
        self._waiting.pop(done, None)
        if self._round is not None:
            self._round.pop(done, None)

    def connect(self, send: Callable[[bytes], None] | None) -> None:
        """Use another connection, or none. The request in flight is repeated."""
        self._waiting.update(self._round or {})
        self._round, self.send = None, send
        self._start_round()

    def confirmed(self) -> None:
        """Process the source's reply, once all entries before it are applied."""
        confirmed, self._round = self._round, None
        self._start_round()
        for done in confirmed or ():
            done(None)

    def _start_round(self) -> None:
        if self._waiting and self._round is None and self.send is not None:
            self._round, self._waiting = self._waiting, {}
            self.send(record_header(READ_REQUEST) + READ_REQUEST)

"""The connection between an observer and its source: an ordered byte stream that can break.

As with TCP, a cut link holds bytes back, and they arrive late if it heals in time. If one side
exits, the other notices once the link works, or else by a timeout. A slow reader applies
backpressure to its source, and so does a link with a limited throughput.
"""

from collections import deque
from functools import partial
from typing import Final

from jepsen_like.base import MILLISECOND_NS, SECOND_NS
from jepsen_like.sim.net import PACKET_BYTES
lazy from jepsen_like.sim.cluster import Source
lazy from jepsen_like.sim.observer import Observer
lazy from kvraft.server.feed.feeds import Feed

# This buffer is far smaller than in production, so that sources have to wait.
UNSENT_BYTES: Final = 4 << 10
# Data that could not be delivered is sent again after this time.
RETRANSMIT_NS: Final = 50 * MILLISECOND_NS
# After this time, a source closes its connection to an unreachable observer.
SOURCE_TIMEOUT_NS: Final = 15 * SECOND_NS


class FeedLink:
    """Both ends of one connection; implements the `Link` of `kvraft.server.feed.feeds`."""

    def __init__(self, source: Source, observer: Observer, feed: Feed) -> None:
        self.source = source
        self._observer = observer
        self._feed = feed
        self._world = observer.world
        self._network = observer.cluster.network
        self._link = (source.number, observer.number)
        self._network.discard_queued(self._link)  # of an earlier connection
        self._incarnations = source.incarnation, observer.incarnation
        self._in_flight: deque[tuple[int, bytes]] = deque()
        self._unsent = 0
        self._last_ns = 0
        self._ended = False

    # --- the source's end -----------------------------------------------------------------

    def write(self, data: bytes) -> None:
        if self._ended:
            return
        now_ns, source = self._world.now_ns, self.source
        source.fed_frames += 1
        source.fed_bytes += len(data)
        was_idle = not self._in_flight
        latency_ns = self._observer.delay_ns(source.number)
        for packet in self._packets(data):
            sent_ns = now_ns + self._network.transmit_ns(self._link, len(packet))
            self._last_ns = max(self._last_ns, sent_ns + latency_ns)
            self._in_flight.append((self._last_ns, packet))
        self._unsent += len(data)
        if self._unsent > UNSENT_BYTES and not self._feed.paused:
            self._world.faults["observer feed paused by backpressure"] += 1
            source.feeds.pause(self._feed)
        if was_idle:
            self._world.after(self._in_flight[0][0] - now_ns, self._arrive)

    def _packets(self, data: bytes) -> list[bytes]:
        if len(data) <= PACKET_BYTES or not self._network.bytes_per_s(self._observer.number):
            return [data]
        return [data[start : start + PACKET_BYTES] for start in range(0, len(data), PACKET_BYTES)]

    def abort(self) -> None:
        self._ended = True
        lost = partial(self._observer.lose, self)
        self._when_connected(partial(self._observer.deliver, self._incarnations[1], lost), 0)

    # --- the observer's end ---------------------------------------------------------------

    def send(self, data: bytes) -> None:
        """The observer writes to its source; a clock reading may be lost, or overtaken."""
        source = self.source
        if self._observer.reaches(source.number):
            hear = partial(source.feeds.receive_report, self._feed, data, 0)
            delay_ns = self._observer.delay_ns(source.number)
            self._world.after(delay_ns, partial(source.deliver, self._incarnations[0], hear))

    def close(self) -> None:
        """The observer leaves its source."""
        self._ended = True
        end = partial(self.source.feeds.end, self._feed)
        self._when_connected(
            partial(self.source.deliver, self._incarnations[0], end), SOURCE_TIMEOUT_NS
        )

    # --- in between -----------------------------------------------------------------------

    def _arrive(self) -> None:
        """Deliver everything that has arrived to the observer, in one piece."""
        if self._ended:
            return
        if self._observer.paused or not self._observer.reaches(self.source.number):
            self._world.after(RETRANSMIT_NS, self._arrive)
            return
        now_ns, arrived = self._world.now_ns, []
        while self._in_flight and self._in_flight[0][0] <= now_ns:
            arrived.append(self._in_flight.popleft()[1])
        data = b"".join(arrived)
        self._unsent -= len(data)
        self._observer.receive(self, data)
        if self._feed.paused and self._unsent < UNSENT_BYTES // 4:
            self.source.deliver(self._incarnations[0], self._resume)
        if self._in_flight:
            self._world.after(self._in_flight[0][0] - now_ns, self._arrive)

    def _resume(self) -> None:
        if not self._ended:
            self.source.feeds.resume(self._feed)

    def _when_connected(self, notify: partial[None], limit_ns: int) -> None:
        """Notify the other side once the link works, or after `limit_ns` unless that is 0."""
        ends_ns = self._world.now_ns + limit_ns

        def attempt() -> None:
            late = limit_ns and self._world.now_ns >= ends_ns
            if late or self._observer.reaches(self.source.number):
                notify()
            elif limit_ns or self._observer.listens_to(self):
                self._world.after(RETRANSMIT_NS, attempt)

        self._world.after(MILLISECOND_NS, attempt)

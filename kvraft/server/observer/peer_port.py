"""The source's side of the connections of observers, and the peer port of an observer."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, cast

from kvraft.core.replica import membership
from kvraft.lib.go.json_encoding import go_json
from kvraft.lib.program.logs import logger
from kvraft.server.feed.feeds import Feed, Feeds
from kvraft.server.monitoring.status import status_of
from kvraft.server.transport.codec import MalformedFrame
from kvraft.server.transport.listener import Document
from kvraft.server.transport.peer import set_user_timeout

if TYPE_CHECKING:
    from kvraft.server.observer.follower import SourceFollower
    from kvraft.server.observer.replica import ObserverState
    from kvraft.server.transport.handshake import Hello

FEED_UNSENT_BYTES: Final = 4 << 20  # buffered for a slow observer; further entries wait in the log

_log = logger("observer")


class ObserverConnection(asyncio.Protocol):
    """The source's end of one observer's connection; `Feeds` decides what is sent."""

    def __init__(self, feeds: Feeds, feed: Feed) -> None:
        self._feeds = feeds
        self._feed = feed

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not derive from asyncio's, they only behave like them.
        link = cast("asyncio.Transport", transport)
        link.set_write_buffer_limits(FEED_UNSENT_BYTES)
        set_user_timeout(link)  # a vanished observer must not keep its slot
        self._feeds.begin(self._feed, link)

    def data_received(self, data: bytes) -> None:
        """Process the observer's reports on itself and its downstream observers."""
        try:
            self._feeds.receive_report(self._feed, data, asyncio.get_running_loop().time())
        except (MalformedFrame, ValueError) as error:
            _log.warning("closing the connection of an observer: %s", error)
            self._feed.link.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._feeds.end(self._feed)

    def pause_writing(self) -> None:
        self._feeds.pause(self._feed)

    def resume_writing(self) -> None:
        self._feeds.resume(self._feed)


def admit(
    feeds: Feeds, index: int, term: int, urls: Sequence[str], verify: tuple[int, int] | None
) -> asyncio.Protocol | Sequence[str]:
    feed = feeds.admit(index, term, urls, verify)
    return ObserverConnection(feeds, feed) if isinstance(feed, Feed) else feed


class ObserverPeers:
    """Implements `transport.listener.PeerPort` for other observers."""

    def __init__(self, state: ObserverState, follower: SourceFollower, max_observers: int) -> None:
        self._state = state
        self._follower = follower
        self.member_id = status_of(state.replica).member_id
        soon = asyncio.get_running_loop().call_soon
        self.feeds = state.feeds = Feeds(state.replica, max_observers, soon, state.reads)

    @property
    def cluster_id(self) -> int:
        return self._follower.cluster_id

    def admit_observer(
        self, index: int, term: int, urls: Sequence[str], verify: tuple[int, int] | None = None
    ) -> asyncio.Protocol | Sequence[str]:
        if not self._follower.search.url:
            return ()  # without a source, this copy may be stale
        return admit(self.feeds, index, term, urls, verify)

    def document(self, path: str) -> Document | None:
        """Return the member list, which is the only document that an observer serves."""
        if path != "/members":
            return None
        documents = membership.member_documents(self._state.replica.members.values())
        return Document("application/json", go_json(documents) + b"\n", has_cluster_id_header=True)

    def warn(self, text: str) -> None:
        _log.warning("%s", text)

    def receive_frames(self, frames: list[Any]) -> None:
        raise NotImplementedError

    def count_received(self, member_id: int, size: int) -> None:
        """Do nothing: members send no frames to an observer's peer port."""

    async def receive_snapshot(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        raise NotImplementedError

    def on_peer_connected(self, hello: Hello) -> None:
        """Do nothing: members never connect to an observer."""

    def is_removed(self, member_id: int) -> bool:
        return False

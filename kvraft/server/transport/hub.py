"""The outgoing links of a member: their interface, and the implementation over sockets.

Links may lose frames, and report the losses that they detect, but never reorder or duplicate
frames. The consensus core expects loss and retransmits. `memory` has links within one process.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol
from urllib.parse import urlsplit

from kvraft.core.store.marks import Marks
from kvraft.server.transport.handshake import Hello
from kvraft.server.transport.peer import Peer
from kvraft.server.transport.snapshot import send_snapshot

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Mapping, Sequence

    from kvraft.core.raft.message import InstallSnapshot
    from kvraft.server.transport.codec import Frame, FrameEncoder
    from kvraft.server.transport.tls import ContextSource


class PeerLinks(Protocol):
    """The links from one member to the others."""

    def update(self, urls_by_member: Mapping[int, Sequence[str]]) -> None:
        """Connect to exactly these members; the mapping includes this member."""

    def send(self, frames: Iterable[Frame]) -> None:
        """Send each frame to the member in its first field."""

    async def send_snapshot(self, message: InstallSnapshot, chunks: AsyncIterator[bytes]) -> bool:
        """Transfer a snapshot; False if the recipient's address is unknown.

        Raises OSError, TimeoutError or HandshakeError if the transfer fails.
        """

    def probe(self, member_id: int) -> None:
        """Find out now whether this member refuses connections; its stream has closed."""

    def connected(self) -> set[int]:
        """The members that frames can be sent to now."""

    def sent_bytes(self, member_id: int) -> int:
        """Return the number of bytes sent to this member."""

    async def close(self) -> None:
        """Close all connections."""


class PeerHub:
    """The peers of one member; follows the membership. Implements `PeerLinks`."""

    def __init__(
        self,
        cluster_id: int,
        member_id: int,
        encoder: FrameEncoder,
        *,
        on_unreachable: Callable[[int], None],
        on_state: Callable[[int, bool, str], None],
        on_removed: Callable[[int], None],
        on_refused: Callable[[int], None] = lambda _: None,
        context: ContextSource | None = None,
        election_ms: int = 0,
        own_marks: Callable[[], Marks | None] = lambda: None,
    ) -> None:
        """`context`: makes the TLS context of each new connection to an https URL.

        `election_ms`: see `peer.dial_timeout_s`.
        """
        self._election_ms = election_ms
        self._own_marks = own_marks
        self.context = context
        self._cluster_id = cluster_id
        self._member_id = member_id
        self._encoder = encoder
        self._on_unreachable = on_unreachable
        self._on_state = on_state
        self._on_removed = on_removed
        self._on_refused = on_refused
        self._own_urls: tuple[str, ...] = ()
        self._peers: dict[int, Peer] = {}
        # These connect to the new URLs of members, and replace their peers once they succeed.
        self._successors: dict[int, Peer] = {}
        self._closing: set[asyncio.Task[None]] = set()

    def update(self, urls_by_member: Mapping[int, Sequence[str]]) -> None:
        """Connect to exactly these members, except this member itself.

        A member's old URLs stay in use until one of its new URLs works, because operators register
        new URLs before they restart the member with them.
        """
        self._own_urls = tuple(urls_by_member.get(self._member_id, ()))
        desired = {m: tuple(u) for m, u in urls_by_member.items() if m != self._member_id and u}
        for member_id, peer in list(self._successors.items()):
            if desired.get(member_id) != peer.urls:
                self._close_in_background(self._successors.pop(member_id))
        for member_id, peer in list(self._peers.items()):
            urls = desired.get(member_id)
            if urls is None or (urls != peer.urls and not peer.last_working_url):
                self._close_in_background(self._peers.pop(member_id))
        for member_id, urls in desired.items():
            if member_id not in self._peers:
                self._peers[member_id] = self._create_peer(member_id, urls)
            elif urls != self._peers[member_id].urls and member_id not in self._successors:
                self._successors[member_id] = self._create_peer(member_id, urls)
        for peer in (*self._peers.values(), *self._successors.values()):
            peer.hello = self.hello(peer.member_id)

    def _create_peer(self, member_id: int, urls: Sequence[str]) -> Peer:
        return Peer(
            urls,
            self.hello(member_id),
            self._encoder,
            on_unreachable=self._on_unreachable,
            on_state=self._on_peer_state,
            context=self.context,
            election_ms=self._election_ms,
            on_removed=self._on_removed,
            on_refused=self._on_refused,
            own_marks=self._own_marks,
        )

    def _on_peer_state(self, member_id: int, connected: bool, reason: str) -> None:
        successor = self._successors.get(member_id)
        if successor is not None and successor.connected:
            self._close_in_background(self._peers[member_id])
            self._peers[member_id] = self._successors.pop(member_id)
        self._on_state(member_id, connected, reason)

    def hello(self, member_id: int) -> Hello:
        return Hello(
            self._cluster_id, self._member_id, member_id, self._own_urls, self._own_marks()
        )

    def compare_marks(self) -> None:
        """See `Peer.compare_marks`."""
        for peer in self._peers.values():
            peer.compare_marks()

    def last_working_url(self, member_id: int) -> str:
        """Return the member's URL that last worked, else its first; empty if it is unknown."""
        peer = self._peers.get(member_id)
        return "" if peer is None else peer.last_working_url or peer.urls[0]

    def sent_bytes(self, member_id: int) -> int:
        """Return the number of bytes sent to this member at its current addresses."""
        peer = self._peers.get(member_id)
        return peer.sent_bytes if peer is not None else 0

    def probe(self, member_id: int) -> None:
        """See `PeerLinks.probe`."""
        peer = self._peers.get(member_id)
        if peer is not None:
            peer.probe()

    def connected(self) -> set[int]:
        """The members that frames can be sent to now."""
        return {member_id for member_id, peer in self._peers.items() if peer.connected}

    def send(self, frames: Iterable[Frame]) -> None:
        """Send each frame to the member in its first field."""
        by_member: dict[int, list[Frame]] = {}
        for frame in frames:
            by_member.setdefault(frame[0], []).append(frame)
        for member_id, batch in by_member.items():
            peer = self._peers.get(member_id)
            if peer is not None:
                peer.send(batch)

    async def send_snapshot(self, message: InstallSnapshot, chunks: AsyncIterator[bytes]) -> bool:
        """See `PeerLinks.send_snapshot`; over a connection of its own."""
        url = self.last_working_url(message.to)
        if not url:
            return False
        hello = self.hello(message.to)
        await send_snapshot(
            urlsplit(url), hello, message, chunks, self._encoder, self.context, self._election_ms
        )
        return True

    async def close(self) -> None:
        """Close all connections."""
        peers = [peer.close() for peer in (*self._peers.values(), *self._successors.values())]
        self._peers.clear()
        self._successors.clear()
        await asyncio.gather(*peers, *self._closing)

    def _close_in_background(self, peer: Peer) -> None:
        task = asyncio.create_task(peer.close())
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)

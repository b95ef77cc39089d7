"""Connects the members of one process without sockets or serialization.

Frames sent in one event loop iteration arrive in the next, in order. As on a network, frames to a
stopped, backlogged or partitioned member are lost, and the loss is reported to the sender. A
removed member learns of its removal when it sends, or by `notify_removed`. When a member stops,
those with working links to it are notified, as by a refused connection. Frames are immutable, so
they are not copied.

Blocking links in one or both directions makes a partition. Invariant: between two members no frame
is reordered or duplicated.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import Protocol

from kvraft.core.raft.message import Append, InstallSnapshot
from kvraft.server.transport import limits
from kvraft.server.transport.handshake import HandshakeError
lazy from kvraft.server.transport.codec import Frame

# The backlog limit and the metrics count this many bytes per frame, plus the data of its entries.
FRAME_BYTES = 64


class MemoryPort(Protocol):
    """A member, as the others reach it."""

    member_id: int

    def receive_frames(self, frames: list[Frame]) -> None:
        """Deliver a member's frames, in order."""

    def count_received(self, member_id: int, size: int) -> None:
        """Count bytes of frames received from a member."""

    def is_removed(self, member_id: int) -> bool:
        """Whether this member was permanently removed from the cluster, and may be notified."""

    async def receive_snapshot_parts(self, parts: AsyncIterator[InstallSnapshot | bytes]) -> bool:
        """Receive a snapshot's message and chunks; returns whether it was accepted."""


class MemoryNetwork:
    """The members that can reach each other, and the links between them that are blocked."""

    def __init__(self) -> None:
        self._ports: dict[int, MemoryPort] = {}
        self._on_removed: dict[int, Callable[[int], None]] = {}
        self._on_refused: dict[int, Callable[[int], None]] = {}
        self._blocked: set[tuple[int, int]] = set()

    def join(
        self,
        port: MemoryPort,
        *,
        on_unreachable: Callable[[int], None],
        on_removed: Callable[[int], None],
        on_refused: Callable[[int], None] = lambda _: None,
    ) -> MemoryLinks:
        """Make a member reachable until its links are closed.

        Each callback gets another member's ID: `on_unreachable` if frames to that member are lost,
        `on_removed` if that member reports that the sender has been removed, `on_refused` if that
        member has stopped.
        """
        assert port.member_id not in self._ports, "duplicate member ID"
        self._ports[port.member_id] = port
        self._on_removed[port.member_id] = on_removed
        self._on_refused[port.member_id] = on_refused
        loop = asyncio.get_running_loop()
        return MemoryLinks(self, loop, port, on_unreachable, on_removed)

    def leave(self, port: MemoryPort) -> None:
        """Make a member unreachable; idempotent."""
        left = port.member_id
        if self._ports.get(left) is port:
            del self._ports[left], self._on_removed[left], self._on_refused[left]
            for member_id in self.reachable(left):
                if (member_id, left) not in self._blocked:
                    asyncio.get_running_loop().call_soon(self._on_refused[member_id], left)

    def notify_removed(self, by: int, removed: Iterable[int]) -> None:
        """Notify members of their removal. On a network they learn of it when they reconnect."""
        loop = asyncio.get_running_loop()
        for member_id in removed:
            if self.reachable_port(by, member_id) is not None:
                loop.call_soon(self._on_removed[member_id], by)

    def block(self, sender: int, to: int) -> None:
        """Drop all frames from one member to another, including those in flight."""
        self._blocked.add((sender, to))

    def unblock(self, sender: int, to: int) -> None:
        """Undo `block`; idempotent."""
        self._blocked.discard((sender, to))

    def heal(self) -> None:
        self._blocked.clear()

    def reachable_port(self, sender: int, to: int) -> MemoryPort | None:
        """Return the recipient's port; None if the sender cannot reach it."""
        return None if (sender, to) in self._blocked else self._ports.get(to)

    def reachable(self, sender: int) -> set[int]:
        """Return the members that a sender can reach."""
        return {to for to in self._ports if to != sender and (sender, to) not in self._blocked}


class MemoryLinks:
    """The links from one member to the others; implements `PeerLinks`."""

    def __init__(
        self,
        network: MemoryNetwork,
        loop: asyncio.AbstractEventLoop,
        port: MemoryPort,
        on_unreachable: Callable[[int], None],
        on_removed: Callable[[int], None],
    ) -> None:
        self._network = network
        self._loop = loop
        self._port = port
        self._own_id = port.member_id
        self._on_unreachable = on_unreachable
        self._on_removed = on_removed
        self._in_flight_bytes: dict[int, int] = {}  # bytes that have not arrived, by member
        self._sent_bytes: dict[int, int] = {}
        self._closed = False

    def update(self, urls_by_member: Mapping[int, Sequence[str]]) -> None:
        """Do nothing: members that joined the network are reached by their IDs."""

    def send(self, frames: Iterable[Frame]) -> None:
        by_member: dict[int, list[Frame]] = {}
        for frame in frames:
            by_member.setdefault(frame[0], []).append(frame)
        for member_id, batch in by_member.items():
            self._send(member_id, batch)

    def _send(self, member_id: int, batch: list[Frame]) -> None:
        waiting = self._in_flight_bytes.get(member_id, 0)
        if (
            self._closed
            or self._network.reachable_port(self._own_id, member_id) is None
            or waiting > limits.MAX_PEER_BACKLOG_BYTES
        ):
            self._on_unreachable(member_id)
            return
        size = sum(map(_frame_bytes, batch))
        self._in_flight_bytes[member_id] = waiting + size
        self._sent_bytes[member_id] = self._sent_bytes.get(member_id, 0) + size
        self._loop.call_soon(self._deliver, member_id, batch, size)

    def _deliver(self, member_id: int, batch: list[Frame], size: int) -> None:
        self._in_flight_bytes[member_id] -= size
        port = self._network.reachable_port(self._own_id, member_id)
        if self._closed or port is None:
            return
        if port.is_removed(self._own_id):
            self._on_removed(member_id)
            return
        port.count_received(self._own_id, size)
        port.receive_frames(batch)

    async def send_snapshot(self, message: InstallSnapshot, chunks: AsyncIterator[bytes]) -> bool:
        port = self._network.reachable_port(self._own_id, message.to)
        if port is None:
            return False
        # A separate task, so that the receiver can cancel it without cancelling the sender.
        parts = self._snapshot_parts(port, message, chunks)
        receiver = asyncio.ensure_future(port.receive_snapshot_parts(parts))
        try:
            await asyncio.wait((receiver,))
        finally:
            if not receiver.done():
                receiver.cancel()
                await asyncio.gather(receiver, return_exceptions=True)
            await parts.aclose()
        if receiver.cancelled() or not receiver.result():
            raise HandshakeError("the member rejected the snapshot")
        return True

    async def _snapshot_parts(
        self, port: MemoryPort, message: InstallSnapshot, chunks: AsyncIterator[bytes]
    ) -> AsyncGenerator[InstallSnapshot | bytes]:
        yield message
        async for chunk in chunks:
            if self._closed or self._network.reachable_port(self._own_id, message.to) is not port:
                raise ConnectionError("the snapshot transfer was interrupted")
            yield chunk

    def probe(self, member_id: int) -> None:
        """Do nothing: the network reports a member that leaves it."""

    def connected(self) -> set[int]:
        return self._network.reachable(self._own_id)

    def sent_bytes(self, member_id: int) -> int:
        return self._sent_bytes.get(member_id, 0)

    async def close(self) -> None:
        self._closed = True
        self._network.leave(self._port)


def _frame_bytes(frame: Frame) -> int:
    if type(frame) is Append:
        return FRAME_BYTES + sum(len(entry.data) for entry in frame.entries)
    return FRAME_BYTES

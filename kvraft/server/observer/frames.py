"""Decodes what a source sends to an observer: frames, and the pieces of snapshots after some."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from kvraft.core.raft.message import Heartbeat, InstallSnapshot
from kvraft.core.store.codec import Restorer
from kvraft.lib import limits as shared_limits
from kvraft.server.observer.history import UNKNOWN
from kvraft.server.observer.notices import Notice, NoticeKind, encode_clock, frame_from_wire
from kvraft.server.observer.replica import ClusterReplaced, UnusableSource
from kvraft.server.transport.codec import RecordDecoder, frame_of

if TYPE_CHECKING:
    from kvraft.server.observer.replica import ObserverState

CLOCK_INTERVAL_S: Final = 1  # between clock readings for the source: no drift accumulates


class SourceFrames:
    """The bytes of one connection, taken over by the state of an observer."""

    def __init__(self, state: ObserverState, send: Callable[[bytes], None] | None = None) -> None:
        """`send`: writes to the source."""
        self._state = state
        self._send = send
        self._pieces = RecordDecoder(
            max(shared_limits.MAX_SNAPSHOT_CHUNK_BYTES, shared_limits.MAX_FRAME_BYTES)
        )
        self._restorer: Restorer | None = None
        self._message: InstallSnapshot | None = None
        self._checksum = UNKNOWN  # of the snapshot that is being received
        self._verifies = False  # a source of release 0.3.0 does not
        self._now_ns = state.replica.clock.monotonic_ns
        self._clock_sent_ns = self._now_ns()

    def feed(self, data: bytes) -> bool:
        """Take over all complete pieces. Returns whether there were any.

        Raises ClusterReplaced, UselessSource, MalformedFrame, MalformedMessage or CorruptSnapshot.
        """
        complete = False
        for body in self._pieces.feed(data):
            complete = True
            if self._restorer is None or self._message is None:
                frame = frame_of(body, frame_from_wire)
                if type(frame) is Notice:
                    self._on_notice(frame)
                else:
                    self._on_frame(frame)
            elif body:
                self._restorer.feed(body)
            else:
                store, self._restorer = self._restorer.finish(), None
                self._state.replica.snapshot_checksums = {self._message.meta.index: self._checksum}
                self._state.install(self._message, store)
        return complete

    def _on_frame(self, frame: Any) -> None:
        state = self._state
        if type(frame) is InstallSnapshot:
            state.expect(frame)
        term = state.replica.core.term
        if frame.term < term:
            if not self._verifies:
                raise UnusableSource("it has not heard of the latest leader")
            frame = frame._replace(term=term)  # the later leader left no entry in this history
        if type(frame) is InstallSnapshot:
            self._message, self._restorer = frame, Restorer()
            return
        if type(frame) is Heartbeat and not self._verifies:
            state.confirm(self._now_ns(), proven=False)
        state.receive(frame)

    def _on_notice(self, notice: Notice) -> None:
        self._verifies = True
        if notice.kind == NoticeKind.REPLACED:
            raise ClusterReplaced.at(notice.value, self._state.replica.applied_index)
        if notice.kind == NoticeKind.CHECKSUM:
            self._checksum = notice.value
        elif notice.kind == NoticeKind.CURRENT:
            now_ns = self._now_ns()
            self._state.confirm(min(notice.value, now_ns))
            if self._send is not None and now_ns - self._clock_sent_ns >= CLOCK_INTERVAL_S * 10**9:
                self._clock_sent_ns = now_ns
                self._send(encode_clock(now_ns))

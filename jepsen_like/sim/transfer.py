"""The transfer of a snapshot between two members, chunk by chunk, and what can interrupt it.

As in production, the content is sent separately from the frames, over a connection that is reliable
until it breaks: by a cut link, the exit of either process, or a random reset. The sender may
notice that only later. The receiver restores and stores each chunk as it arrives, and processes the
message once everything is durable.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, islice

from jepsen_like.base import MILLISECOND_NS, SECOND_NS
from jepsen_like.sim.net import PACKET_BYTES
from kvraft.core.store.snapshot import Restorer
from kvraft.core.store.store import Store
from kvraft.errors import DiskFull, StorageError
from kvraft.server.transport.limits import SNAPSHOT_TRANSFER_TIMEOUT_MS
lazy from jepsen_like.sim.member import Member
lazy from kvraft.core.raft.message import InstallSnapshot
lazy from kvraft.core.storage.datadir import SnapshotWriter

RESET_PROBABILITY = 0.03  # of each chunk
# This share of the connections breaks silently, as after a power cut or behind a firewall.
SILENT_SHARE = 0.5
# TCP first retransmits after this time, and then doubles its pauses.
RETRANSMISSION_MS = 200


def send_snapshot(sender: Member, message: InstallSnapshot) -> None:
    """Send a stored snapshot to a follower, unless one is already in flight."""
    in_flight = sender.sending_snapshots
    if message.to in in_flight:
        return
    in_flight.add(message.to)

    def report(ok: bool) -> None:
        in_flight.discard(message.to)
        sender.replica.core.report_snapshot(message.to, ok)

    incarnation = sender.incarnation
    start_transfer(sender, message, lambda ok: sender.deliver(incarnation, lambda: report(ok)))


def start_transfer(sender: Member, message: InstallSnapshot, ended: Callable[[bool], None]) -> None:
    """Start sending; `ended` is called once, unless the sender's process exits first."""
    peer = sender.cluster.members.get(message.to)
    if peer is None:  # added, but not started yet
        sender.world.after(MILLISECOND_NS, lambda: ended(False))
    elif message.meta == sender.replica.core.snapshot_unfinished:
        sender.world.faults["unfinished snapshot sent"] += 1
        stored = sender.storage.follow_snapshot(message.meta)

        def on_opened(first: list[bytes], error: BaseException | None) -> None:
            if error is None:
                _Transfer(sender, peer, message, chain(first, stored), ended).connect()
            elif isinstance(error, StorageError):
                sender.replica.core.report_snapshot_unreadable(message.meta)
                ended(False)
            else:
                raise error

        sender.write_files(lambda: list(islice(stored, 1)), on_opened)
    else:
        try:
            chunks = iter([*sender.storage.read_snapshot(message.meta)])
        except StorageError as error:
            sender.check_damaged("snapshot", str(error))
            sender.replica.core.report_snapshot_unreadable(message.meta)
            sender.world.after(MILLISECOND_NS, lambda: ended(False))
            return
        sender.world.after(MILLISECOND_NS, _Transfer(sender, peer, message, chunks, ended).connect)


class _Transfer:
    """The sender's side of one transfer."""

    def __init__(
        self,
        sender: Member,
        peer: Member,
        message: InstallSnapshot,
        chunks: Iterator[bytes],
        ended: Callable[[bool], None],
    ) -> None:
        self._sender, self._peer = sender, peer
        self._incarnations = sender.incarnation, peer.incarnation
        self._world = world = sender.world
        self._network = sender.cluster.network
        self._link = (sender.number, peer.number)
        self._chunks = chunks
        self._sent_chunks = 0
        self._ended = ended
        self._over = False
        world.note("snapshot", message.meta.index, "from", sender.number, "to", peer.number)
        world.faults["snapshot sent"] += 1
        self._number = 0 if world.recorder is None else world.recorder.sent(*self._link, message)
        self._receiver = Receiver(peer, message, self._end)

    def connect(self) -> None:
        if self._is_connected():
            self._deliver(self._receiver.begin)
        self._send_next_chunk()

    def _is_connected(self) -> bool:
        return (
            self._sender.is_running(self._incarnations[0])
            and self._peer.is_running(self._incarnations[1])
            and self._network.reachable(*self._link)
        )

    def _is_reset(self) -> bool:
        """A throttled link is reliable, so that the duration of its transfer is predictable."""
        is_reliable = self._peer.number in self._network.throttled
        return not is_reliable and self._sender.rng.random() < RESET_PROBABILITY

    def _deliver(self, action: Callable[[], None]) -> None:
        self._peer.deliver(self._incarnations[1], action)

    def _send_next_chunk(self) -> None:
        if self._is_connected() and self._is_reset():
            self._abort()
        else:
            self._read_chunk()

    def _read_chunk(self) -> None:
        if not self._is_connected():
            self._abort()
            return
        try:
            chunk = next(self._chunks, None)
        except StorageError:  # the sender could not save it
            self._abort()
            return
        if chunk is None:
            self._deliver(self._receiver.finish)
            self._wait_for_report()
        elif not chunk:  # not written yet
            self._world.after(5 * MILLISECOND_NS, self._read_chunk)
        elif self._network.bytes_per_s(self._peer.number):
            self._send_packets(chunk, len(chunk))
        else:
            self._deliver_chunk(chunk)

    def _send_packets(self, chunk: bytes, unsent_bytes: int, queued_ns: int = 0) -> None:
        if not self._is_connected():
            self._abort()
        elif queued_ns:
            # A congested link can hold a packet for minutes, and a broken connection ends sooner.
            step_ns = min(queued_ns, SECOND_NS)
            rest = partial(self._send_packets, chunk, unsent_bytes, queued_ns - step_ns)
            self._world.after(step_ns, rest)
        elif unsent_bytes > 0:
            packet_ns = self._network.transmit_ns(self._link, min(unsent_bytes, PACKET_BYTES))
            self._send_packets(chunk, unsent_bytes - PACKET_BYTES, packet_ns)
        else:
            self._deliver_chunk(chunk)

    def _deliver_chunk(self, chunk: bytes) -> None:
        self._deliver(partial(self._receiver.take, chunk))
        # Chunks are pipelined, so only the first one waits for the link's latency.
        lag_ns = 0 if self._sent_chunks else self._network.lag_ns(self._link)
        self._sent_chunks += 1
        pause_ns = self._sender.rng.randint(1, 5) * MILLISECOND_NS
        self._world.after(pause_ns + lag_ns, self._send_next_chunk)

    def _wait_for_report(self) -> None:
        """Wait for the receiver's report, or until the connection is dead."""
        if not self._is_connected():
            self._notice_break()
        elif not self._over:
            self._world.after(50 * MILLISECOND_NS, self._wait_for_report)

    def _abort(self) -> None:
        self._world.fault("snapshot transfer aborted", *self._link)
        self._receiver.abandon()
        self._notice_break()

    def _notice_break(self) -> None:
        if self._sent_chunks and not self._over and self._sender.rng.random() < SILENT_SHARE:
            self._world.fault("snapshot transfer died silently", *self._link)
            self._retransmit(0)
        else:
            self._end(False)

    def _retransmit(self, waited_ms: int) -> None:
        """Wait until the peer's machine responds with a reset, or the transfer times out."""
        left_ms = SNAPSHOT_TRANSFER_TIMEOUT_MS - waited_ms
        if not left_ms or (waited_ms and self._network.reachable(*self._link)):
            self._end(False)
        else:
            pause_ms = min(waited_ms + RETRANSMISSION_MS, left_ms)
            retransmit = partial(self._retransmit, waited_ms + pause_ms)
            self._world.after(pause_ms * MILLISECOND_NS, retransmit)

    def _end(self, ok: bool) -> None:
        if self._over:
            return
        self._over = True
        recorder = self._world.recorder
        if recorder is not None and ok:
            recorder.delivered(self._number)
        elif recorder is not None:
            recorder.dropped(self._number, "transfer aborted")
        self._ended(ok)


class Receiver:
    def __init__(
        self, member: Member, message: InstallSnapshot, ended: Callable[[bool], None]
    ) -> None:
        self._member = member
        self._incarnation = member.incarnation
        self._message = message
        self._ended = ended
        self._restorer = Restorer()
        self._writer: SnapshotWriter | None = None
        self._failed = False

    def begin(self) -> None:
        storage, meta = self._member.storage, self._message.meta
        self._member.snapshot_queue.submit(lambda: storage.snapshot_writer(meta), self._begun)

    def _begun(self, writer: SnapshotWriter | None, error: BaseException | None) -> None:
        self._writer = writer
        self._written(None, error)

    def take(self, chunk: bytes) -> None:
        if not self._failed:
            self._restorer.feed(chunk)
            self._member.snapshot_queue.submit(lambda: self._write(chunk), self._written)

    def _write(self, chunk: bytes) -> None:
        if self._writer is not None and not self._failed:
            self._writer.write(chunk)

    def _written(self, _: object, error: BaseException | None) -> None:
        if error is None or self._failed:
            return
        self._failed = True
        if not isinstance(error, DiskFull):
            self._member.fatal(error)
        self._ended(False)

    def finish(self) -> None:
        """After the last chunk, make the snapshot durable and pass it to the replica."""
        if not self._failed:
            self._member.snapshot_queue.submit(self._commit, self._committed)

    def _commit(self) -> None:
        if self._writer is not None and not self._failed:
            self._writer.seal()

    def _committed(self, _: object, error: BaseException | None) -> None:
        self._written(None, error)
        if self._failed:
            return
        member = self._member
        member.received_snapshots += 1
        store = Store(self._restorer.finish())
        member.replica.receive_snapshot(self._message, store)
        self._ended(True)

    def abandon(self) -> None:
        self._failed = True
        member = self._member
        if member.is_running(self._incarnation):
            member.snapshot_queue.submit(self._abort, lambda _, error: None)

    def _abort(self) -> None:
        if self._writer is not None:
            self._writer.abort()

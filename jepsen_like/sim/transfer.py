"""The transfer of a snapshot between two members, chunk by chunk, and what can interrupt it.

As in production, the content is sent separately from the frames, over a connection that is reliable
until it breaks: by a cut link, the exit of either process, or a random reset. The receiver restores
and stores each chunk as it arrives, and processes the message once everything is durable.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from jepsen_like.base import MILLISECOND_NS
from kvraft.core.store.snapshot import Restorer
from kvraft.core.store.store import Store
from kvraft.errors import DiskFull

if TYPE_CHECKING:
    from jepsen_like.sim.member import Member
    from kvraft.core.raft.message import InstallSnapshot
    from kvraft.core.storage.datadir import SnapshotWriter

RESET_PROBABILITY = 0.03  # of each chunk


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
    world, network = sender.world, sender.cluster.network
    peer = sender.cluster.members.get(message.to)
    if peer is None:  # added, but not started yet
        world.after(MILLISECOND_NS, lambda: ended(False))
        return
    chunks = [*sender.storage.read_snapshot(message.meta)]
    sender_incarnation, peer_incarnation = sender.incarnation, peer.incarnation
    link = (sender.number, peer.number)
    world.note("snapshot", message.meta.index, "from", sender.number, "to", peer.number)
    world.faults["snapshot sent"] += 1
    over = False
    recorder = world.recorder
    number = recorder.sent(*link, message) if recorder is not None else 0

    def end(ok: bool) -> None:
        nonlocal over
        if not over:
            over = True
            if recorder is not None and ok:
                recorder.delivered(number)
            elif recorder is not None:
                recorder.dropped(number, "transfer broken off")
            ended(ok)

    receiver = Receiver(peer, message, end)

    def alive() -> bool:
        return (
            sender.is_running(sender_incarnation)
            and peer.is_running(peer_incarnation)
            and network.reachable(*link)
        )

    def step(place: int) -> None:
        if not alive() or sender.rng.random() < RESET_PROBABILITY:
            world.fault("snapshot transfer broken off", sender.number, peer.number)
            receiver.abandon()
            end(False)
        elif place == len(chunks):
            peer.deliver(peer_incarnation, receiver.finish)
            wait()
        else:
            peer.deliver(peer_incarnation, lambda: receiver.take(chunks[place]))
            lag_ns = 0 if place else network.lag_ns(link)  # only the first one waits for the link
            world.after(sender.rng.randint(1, 5) * MILLISECOND_NS + lag_ns, lambda: step(place + 1))

    def wait() -> None:
        """Wait for the receiver's report, or until the connection is dead."""
        if not alive():
            end(False)
        elif not over:
            world.after(50 * MILLISECOND_NS, wait)

    def connect() -> None:
        if alive():
            peer.deliver(peer_incarnation, receiver.begin)
        step(0)

    world.after(MILLISECOND_NS, connect)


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

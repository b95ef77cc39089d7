"""The snapshot transfers of one member, as the leader that sends and as the follower that receives.

`transport/snapshot.py` has the wire format. A transfer can be canceled at any point, and must then
clean up. mypyc miscompiles such code, so this module is never compiled.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import partial
from itertools import chain, islice

from kvraft.core.raft.message import InstallSnapshot
from kvraft.core.replica import limits as replica_limits
from kvraft.core.store.errors import CorruptSnapshot
from kvraft.core.store.snapshot import Restorer
from kvraft.core.store.store import Store
from kvraft.errors import Corrupt, DiskFull, StorageError, drop_tracebacks
from kvraft.lib.program.logs import logger
from kvraft.lib.program.memory import report_exhaustion
from kvraft.server.runtime.frames import frame_from_wire
from kvraft.server.runtime.snapshot_loader import SnapshotLoader, free_replaced
from kvraft.server.transport.codec import MalformedFrame
from kvraft.server.transport.handshake import HandshakeError
from kvraft.server.transport.snapshot import acknowledge_snapshot, read_chunks, read_snapshot_parts
lazy from kvraft.core.raft.entry import SnapshotMeta
lazy from kvraft.core.storage import Storage
lazy from kvraft.core.storage.datadir import SnapshotWriter
lazy from kvraft.server.runtime.disk_queue import DiskQueue, MakeQueue
lazy from kvraft.server.transport.hub import PeerLinks

_log = logger("etcdserver")


class SnapshotTransfers:
    """Sends stored snapshots to other members, and stores and loads those that arrive."""

    def __init__(
        self,
        storage: Storage,
        disk: DiskQueue,
        loader: SnapshotLoader,
        *,
        make_queue: MakeQueue,
        on_received: Callable[[InstallSnapshot, Store | None], None],
        on_unreadable: Callable[[SnapshotMeta], None],
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        """`on_received` gets each snapshot that is complete and durable; None is for `loader`."""
        self.disk_full_errors = 0  # while receiving snapshots
        self.on_disk_full: Callable[[], None] = lambda: None
        # This is the sender of the snapshot that is arriving, or 0 if there is no transfer.
        self.sender_id = 0
        self._storage = storage
        self._disk = disk
        self._make_queue = make_queue
        self._read_queue: DiskQueue | None = None  # most members never send a snapshot
        self._loader = loader
        self._on_received = on_received
        self._on_unreadable = on_unreadable
        self._on_fatal = on_fatal
        self._send_errors: dict[int, str] = {}  # why the last transfer failed, by member
        self._receiver: asyncio.Task[object] | None = None
        self._no_space_logged = False

    async def send(self, message: InstallSnapshot, links: PeerLinks) -> bool:
        """Send the snapshot that the message describes. Returns whether that succeeded."""
        try:
            if not await links.send_snapshot(message, self._chunks(message.meta)):
                return False
        except (OSError, TimeoutError, HandshakeError) as error:
            drop_tracebacks(error)
            if self._send_errors.get(message.to) != str(error):
                self._send_errors[message.to] = str(error)
                _log.warning("cannot send a snapshot to member %x: %s", message.to, error)
            return False
        except Exception as error:
            self._report_unexpected(error)
            return False
        self._send_errors.pop(message.to, None)
        _log.info("sent a snapshot at index %d to member %x", message.meta.index, message.to)
        return True

    async def _chunks(self, meta: SnapshotMeta) -> AsyncIterator[bytes]:
        """Read a snapshot in a queue of its own: syncing a large one blocks the other for long."""
        stored = self._storage.follow_snapshot(meta)
        try:
            # Reading the first chunk opens the file, which may still have its temporary name. To
            # avoid a race, open it in the thread that renames it. See `SnapshotFile.follow`.
            first = await self._disk.run(lambda: list(islice(stored, 1)))
            if self._read_queue is None:
                self._read_queue = self._make_queue(asyncio.get_running_loop(), "kvraft-send")
            async for chunk in read_chunks(self._read_queue.run, chain(first, stored)):
                yield chunk
        except StorageError as error:
            drop_tracebacks(error)
            self._on_unreadable(meta)
            # The advice of Corrupt is to replace this member, whose state in memory is intact. And
            # a receiver in this process would take a StorageError for one of its own disk.
            reason = f"{error.path}: {error.reason}" if isinstance(error, Corrupt) else error
            raise OSError(f"{reason}; a new snapshot will replace it. Check this disk") from None

    async def close(self) -> None:
        """Wait for the last read; call it once nothing is being sent."""
        if self._read_queue is not None:
            await self._read_queue.close()

    async def receive_stream(
        self, member_id: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Receive a snapshot for this member on a connection, and acknowledge it."""
        if await self.receive(read_snapshot_parts(reader, member_id, frame_from_wire)):
            try:
                await acknowledge_snapshot(writer)
            except (OSError, TimeoutError) as error:
                drop_tracebacks(error)
                _log.warning("cannot acknowledge a snapshot from the leader: %s", error)

    async def receive(self, parts: AsyncIterator[InstallSnapshot | bytes]) -> bool:
        """Write a snapshot to disk and load it into a new store. Returns whether that succeeded.

        To limit memory, a newer snapshot cancels the previous one, which its sender has abandoned.
        """
        if self._loader.is_loading:
            # An earlier snapshot is still being loaded. Delay the rejection of this one, or the
            # leader would retry after every heartbeat.
            await asyncio.sleep(replica_limits.SNAPSHOT_RETRY_S)
            return False
        previous, self._receiver = self._receiver, asyncio.current_task()
        try:
            if previous is not None:
                await _cancel(previous)
            message, store = await self._read(parts)
        except DiskFull as error:
            drop_tracebacks(error)
            self.disk_full_errors += 1
            self.on_disk_full()
            if not self._no_space_logged:
                _log.error("no space for a snapshot from the leader: %s; waiting for space", error)
            self._no_space_logged = True
            # Delay the rejection, or the leader would retry after every heartbeat.
            await asyncio.sleep(replica_limits.SNAPSHOT_RETRY_S)
            return False
        except (OSError, TimeoutError, MalformedFrame, CorruptSnapshot) as error:
            drop_tracebacks(error)
            _log.warning("cannot receive a snapshot from the leader: %s", error)
            return False
        except Exception as error:
            self._report_unexpected(error)
            return False
        finally:
            if self._receiver is asyncio.current_task():
                self._receiver, self.sender_id = None, 0
        self._no_space_logged = False
        self._on_received(message, store)
        return True

    async def stop_receiving(self) -> None:
        """Cancel the incoming transfer, if there is one, and remove its file."""
        if self._receiver is not None:
            await _cancel(self._receiver)

    async def _read(
        self, parts: AsyncIterator[InstallSnapshot | bytes]
    ) -> tuple[InstallSnapshot, Store | None]:
        message = await anext(parts)
        assert type(message) is InstallSnapshot, "a snapshot begins with its message"
        self.sender_id = message.sender
        run, meta, restorer = self._disk.run, message.meta, Restorer()
        fits = True
        self._loader.begin_transfer()
        # The job that creates the file also runs if this task is canceled while it waits for it.
        files: list[SnapshotWriter] = []
        # At most one write is in progress, while the next chunk arrives and is decoded.
        writes: list[asyncio.Future[None]] = []
        try:
            await run(lambda: files.append(self._storage.snapshot_writer(meta)))
            async for chunk in parts:
                assert type(chunk) is bytes, "chunks follow the message"
                restorer.feed(chunk)
                if not fits:
                    restorer.discard()
                elif self._loader.must_free_store():
                    fits = False
                    await free_replaced(Store(restorer.discard()).without_keys())
                if writes:
                    await writes.pop()
                writes.append(self._disk.submit_as_future(partial(files[0].write, chunk)))
            store = Store(restorer.finish())
            await writes.pop()
            await run(files[0].seal)
        except BaseException:
            if writes:
                writes.pop().cancel()
            await run(lambda: files[0].abort() if files else None)
            raise
        return message, store if fits else None

    def _report_unexpected(self, error: Exception) -> None:
        """Stop the member for a failed disk or a broken invariant; else only the transfer fails."""
        if isinstance(error, StorageError | AssertionError):
            self._on_fatal(error)
        else:
            report_exhaustion(error)
            _log.error("a snapshot transfer failed unexpectedly: %r", error, exc_info=error)


async def _cancel(task: asyncio.Task[object]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)

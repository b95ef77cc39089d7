"""A transfer that is canceled or fails leaves no file, and the next one is accepted."""

import asyncio
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from jepsen_like.sim.storage import history
from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.raft.message import InstallSnapshot
from kvraft.core.storage import Storage
from kvraft.core.storage.datadir import SnapshotWriter
from kvraft.core.storage.snapshots import snapshot_name
from kvraft.errors import DiskFailed
from kvraft.server.runtime.disk_queue import ThreadQueue
from kvraft.server.runtime.snapshot_transfers import SnapshotTransfers
from tests.core.storage.fakedisk import FakeDisk
from tests.server.inprocess import running, snapshot_files
from tests.support.loops import until

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(60)]


async def parts(member, chunks=(), then=None):
    """An outdated snapshot, which the member stores and then ignores."""
    meta = SnapshotMeta(1, 1, member.replica.core.membership)
    yield InstallSnapshot(member.member.member_id, 7, 0, meta)
    for chunk in chunks:
        yield chunk
    if isinstance(then, Exception):
        raise then
    if then is not None:
        await then.wait()


def receive(member, *arguments, **options):
    return asyncio.create_task(
        member.member.receive_snapshot_parts(parts(member, *arguments, **options))
    )


async def test_a_second_snapshot_cancels_a_stalled_one(tmp_path):
    async with running(1, tmp_path) as cluster:
        member = await cluster.leader()
        stalled = receive(member, then=asyncio.Event())
        await until(lambda: bool(snapshot_files(member)))
        assert await receive(member, list(member.replica.store.snapshot().chunks(100)))
        assert stalled.cancelled()
        assert not [name for name in snapshot_files(member) if name.endswith(".tmp")]
        assert not member.fatal


async def test_a_cancellation_while_the_file_is_created_removes_it(tmp_path, monkeypatch):
    entered, proceed, create = threading.Event(), threading.Event(), Storage.snapshot_writer

    def slow_create(storage, meta):
        entered.set()
        proceed.wait(30)
        return create(storage, meta)

    async with running(1, tmp_path) as cluster:
        member = await cluster.leader()
        monkeypatch.setattr(Storage, "snapshot_writer", slow_create)
        transfer = receive(member, then=asyncio.Event())
        await until(entered.is_set)
        transfer.cancel()
        proceed.set()
        await asyncio.wait([transfer])
        await member.stop()
        assert snapshot_files(member) == []


@pytest.mark.parametrize(("error", "is_fatal"), [(KeyError(1), False), (AssertionError(), True)])
async def test_error_while_receiving_is_fatal_only_for_a_broken_invariant(
    tmp_path, caplog, error, is_fatal
):
    async with running(1, tmp_path) as cluster:
        member = await cluster.leader()
        assert not await receive(member, then=error)
        assert snapshot_files(member) == []
        assert member.fatal == [error] * is_fatal
        assert ("failed unexpectedly: KeyError(1)" in caplog.text) is not is_fatal


@pytest.mark.parametrize("position", [0, -1])
async def test_failed_write_of_any_chunk_is_fatal(tmp_path, monkeypatch, position):
    def write(_, chunk):
        if chunk is chunks[position]:
            raise DiskFailed("broken")

    async with running(1, tmp_path) as cluster:
        member = await cluster.leader()
        chunks = list(member.replica.store.snapshot().chunks(100))
        monkeypatch.setattr(SnapshotWriter, "write", write)
        assert not await receive(member, chunks)
        assert snapshot_files(member) == []
        assert [str(error) for error in member.fatal] == ["broken"]


@pytest.mark.parametrize("is_saved", [True, False])
async def test_a_snapshot_is_sent_while_its_writer_is_blocked(is_saved):
    async def send_snapshot(_, chunks):
        async for chunk in chunks:
            sent.put_nowait(chunk)
        return True

    sent, proceed, fatal = asyncio.Queue(), threading.Event(), []
    storage, meta = history.create(FakeDisk()), SnapshotMeta(42, 3, history.MEMBERS)
    disk = ThreadQueue(asyncio.get_running_loop(), "writer")
    transfers = SnapshotTransfers(
        storage,
        disk,
        None,
        make_queue=ThreadQueue,
        on_received=None,
        on_unreadable=lambda _: None,
        on_fatal=fatal.append,
    )
    writer, links = storage.snapshot_writer(meta), SimpleNamespace(send_snapshot=send_snapshot)
    writer.write(b"one")
    transfer = asyncio.create_task(transfers.send(InstallSnapshot(2, 1, 3, meta), links))
    assert await sent.get() == b"one"
    disk.submit_as_future(lambda: (writer.write(b"two"), proceed.wait()))
    assert await sent.get() == b"two"
    assert not transfer.done()
    proceed.set()
    await disk.run(writer.seal if is_saved else writer.abort)
    assert (await transfer, fatal) == (is_saved, [])
    await transfers.close()
    await disk.close()


def damage(path, fault):
    if fault == "missing":
        path.unlink()
    else:
        data = bytearray(path.read_bytes())
        data[0 if fault == "header" else -100] ^= 1
        path.write_bytes(data)


@pytest.mark.ci
@pytest.mark.parametrize("has_later_entries", [False, True])
@pytest.mark.parametrize("fault", ["header", "last chunk", "missing"])
async def test_unreadable_snapshot_is_replaced(tmp_path, caplog, fault, has_later_entries):
    async with running(3, tmp_path, snapshot_keep_entries=0) as cluster:
        leader, lagging = await cluster.leave_behind()
        core = leader.replica.core
        core.snapshot_requested = True
        await until(lambda: core.log.compacted == core.log.last)
        if has_later_entries:
            await leader.put("later")
        path = Path(leader.data_dir, "member", "snap", snapshot_name(core.snapshot))
        damage(path, fault)
        await lagging.start()
        await cluster.settled()
        assert f"{path}: " in caplog.text
        assert "member remove" not in caplog.text
        assert not leader.fatal + lagging.fatal
        await leader.stop()
        await leader.start()
        await until(lambda: leader.replica.applied_index >= core.applied)

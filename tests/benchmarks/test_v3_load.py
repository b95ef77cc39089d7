"""The load generators and measurements of the v3 benchmarks."""

import asyncio
import itertools
from types import SimpleNamespace

import pytest

from benchmarks import large_store
from benchmarks.large_store import MB, TXN_BYTES, BulkWriter, SnapshotCycles, scattered
from benchmarks.replacement import BURST_S, ThrottledLink
from benchmarks.v3 import side_by_side
from benchmarks.v3_watch import VALUE, Countdown, Watcher
from kvraft.core.mvcc.messages import CompactionRequest, ResponseHeader, TxnRequest, TxnResponse
from kvraft.lib.protobuf import decode, encode


class FakeChannel:
    def __init__(self):
        self.transactions = []
        self.compactions = []

    async def call(self, path, request):
        if path.endswith("/Compact"):
            self.compactions.append(decode(CompactionRequest, request, 10).revision)
        else:
            self.transactions.append(request)
        return encode(TxnResponse(ResponseHeader(revision=len(self.transactions))))


def test_ratio_exceeds_one_if_kvraft_is_better():
    figures = {"kvraft": 2, "etcd": 8}
    assert side_by_side(figures, 0) == ["2", "8", "0.25"]
    assert side_by_side(figures, 0, lower_is_better=True) == ["2", "8", "4.00"]
    assert side_by_side({"kvraft": 2}, 1) == ["2.0", "", ""]


@pytest.mark.parametrize("count", [1, 1000, 1001, 6000])
def test_scattered_order_visits_each_key_once_per_pass(count):
    assert sorted(itertools.islice(scattered(count), count)) == list(range(count))


def test_bulk_writer_fills_the_store_and_compacts_only_overwrites(monkeypatch):
    monkeypatch.setattr(large_store, "COMPACTION_BYTES", 2 * TXN_BYTES)
    channel = FakeChannel()
    asyncio.run(BulkWriter(channel, 3 * TXN_BYTES).write(7 * TXN_BYTES))
    requests = [decode(TxnRequest, request, 1000) for request in channel.transactions[:3]]
    puts = [operation.request_put for request in requests for operation in request.success]
    assert len({put.key for put in puts}) == 300
    assert {len(put.value) for put in puts} == {1000}
    assert channel.compactions == [5, 7]


@pytest.mark.parametrize("phase", [0, 3, 9])
def test_write_amplification_does_not_depend_on_snapshot_timing(phase, monkeypatch, tmp_path):
    """The fake member logs each byte once, and writes a 2 MB snapshot per 1 MB of log."""
    directory = tmp_path / "member" / "snap"
    directory.mkdir(parents=True)
    channel = FakeChannel()
    respond = channel.call

    async def call(path, request):
        response = await respond(path, request)
        (directory / f"{snapshots():04}.snap").touch()
        return response

    def snapshots():
        return (len(channel.transactions) + phase) // 10

    channel.call = call
    writer = BulkWriter(channel, MB)
    (directory / "0000.snap").touch()
    monkeypatch.setattr(
        large_store, "disk_bytes", lambda _: writer.written_bytes + 2 * MB * snapshots()
    )
    cycles = SnapshotCycles(SimpleNamespace(data_dir=tmp_path), writer, 2)
    assert asyncio.run(cycles.disk_bytes_per_byte()) == 3


def test_watcher_counts_events_that_are_split_between_frames():
    arrived = []
    countdown = Countdown()
    watcher = Watcher(countdown)
    watcher.on_data(b"confirmation")
    countdown.add = arrived.append
    for byte in VALUE * 3:
        watcher.on_data(bytes([byte]))
    assert sum(arrived) == -3


def test_throttled_link_queues_bytes_and_limits_bursts():
    link = ThrottledLink(port=0, bytes_per_s=1000)
    assert link.reserve(1000, now_s=100) == pytest.approx(1 - BURST_S)
    assert link.reserve(500, now_s=100.5) == pytest.approx(1 - BURST_S)
    assert link.reserve(1000, now_s=200) == pytest.approx(1 - BURST_S)

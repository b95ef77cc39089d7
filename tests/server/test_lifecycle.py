"""`GarbageCollector` disables automatic collection, and collects young garbage itself."""

import asyncio
import gc
import math
import sys
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft.core.mvcc.messages import DeleteRangeRequest, PutRequest, RequestOp, TxnRequest
from kvraft.server import lifecycle
from kvraft.server.lifecycle import GarbageCollector
from tests.core.replica.replicas import led_by_one, submit
from tests.support.loops import until


class Cycle:
    """Refers to itself: only the collector frees it."""

    def __init__(self) -> None:
        self.self = self


@pytest.mark.asyncio
async def test_young_garbage_is_collected_between_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lifecycle, "GC_THRESHOLD_OBJECTS", 10)
    monkeypatch.setattr(lifecycle, "GC_CHECK_INTERVAL_S", 0.001)
    collector = GarbageCollector()
    collector.start()
    try:
        assert not gc.isenabled()
        freed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        cycle = Cycle()
        weakref.finalize(cycle, lambda: freed.set_result(None))
        ballast = [[number] for number in range(100)]
        del cycle
        await asyncio.wait_for(freed, 10)
        assert len(ballast) == 100
    finally:
        collector.stop()
        gc.unfreeze()
    assert gc.isenabled()


@pytest.mark.asyncio
@pytest.mark.parametrize(("threshold", "is_collected"), [(100, True), (1 << 30, False)])
async def test_a_large_deletion_does_not_wait_for_the_timer(monkeypatch, threshold, is_collected):
    monkeypatch.setattr(lifecycle, "GC_THRESHOLD_OBJECTS", threshold)
    cluster = led_by_one(1, enable_v3=True)
    puts = [RequestOp(None, PutRequest(b"%04d" % number)) for number in range(1000)]
    submit(cluster, 1, txn=TxnRequest(success=puts))
    cluster.settle()
    gc.disable()
    collector = GarbageCollector(replica=cluster[1])
    collector.start()
    try:
        garbage = weakref.ref(Cycle())
        submit(cluster, 1, delete_range=DeleteRangeRequest(b"\0", b"\0"))
        cluster.settle()
        assert (garbage() is None) == is_collected
    finally:
        collector.stop()
        gc.unfreeze()


@pytest.mark.asyncio
@pytest.mark.ci
async def test_young_objects_that_replace_old_ones_are_collected_in_batches(monkeypatch) -> None:
    monkeypatch.setattr(lifecycle, "GC_CHECK_INTERVAL_S", 0.001)
    records = [Exception() for _ in range(2 * lifecycle.GC_THRESHOLD_OBJECTS)]
    collector = GarbageCollector()
    collector.start()
    try:
        freed = asyncio.Event()
        weakref.finalize(Cycle(), freed.set)
        for position in range(len(records)):
            records[position] = Exception()
        assert gc.get_count()[0] < lifecycle.GC_THRESHOLD_OBJECTS
        await asyncio.wait_for(freed.wait(), 10)
    finally:
        collector.stop()
        gc.unfreeze()


@pytest.mark.ci
@pytest.mark.asyncio
async def test_few_cycles_are_freed_even_if_they_outlive_a_collection(monkeypatch) -> None:
    monkeypatch.setattr(lifecycle, "GC_COUNT_INTERVAL_S", 0.001)
    monkeypatch.setattr(lifecycle, "GC_FREEZE_PAUSE_S", math.inf)
    collector = GarbageCollector()
    collector.start()
    try:
        survivors = [Cycle()]
        survivor = weakref.ref(survivors[0])
        for _ in range(2):
            garbage = weakref.WeakSet(Cycle() for _ in range(lifecycle.GC_IDLE_OBJECTS))
            await until(lambda garbage=garbage: not garbage)
            survivors.clear()
        assert survivor() is None
    finally:
        collector.stop()
        gc.unfreeze()


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("count", "pause_s"), [(lifecycle.GC_FREEZE_OBJECTS, math.inf), (lifecycle.GC_IDLE_OBJECTS, 0)]
)
async def test_survivors_are_frozen_if_many_or_slow_to_visit(monkeypatch, count, pause_s) -> None:
    monkeypatch.setattr(lifecycle, "GC_FREEZE_PAUSE_S", pause_s)
    collector = GarbageCollector()
    collector.start()
    try:
        survivors = [Cycle() for _ in range(count)]
        await until(lambda: id(survivors) not in map(id, gc.get_objects()))
    finally:
        collector.stop()
        gc.unfreeze()


@pytest.mark.ci
@pytest.mark.asyncio
async def test_no_collection_runs_below_the_threshold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lifecycle, "GC_THRESHOLD_OBJECTS", 1 << 30)
    monkeypatch.setattr(lifecycle, "GC_CHECK_INTERVAL_S", 0.001)
    collector = GarbageCollector()
    collector.start()
    frozen = gc.get_freeze_count()
    try:
        await asyncio.sleep(0.01)
        assert gc.get_freeze_count() <= frozen
    finally:
        collector.stop()
        gc.unfreeze()


@pytest.mark.asyncio
async def test_objects_loaded_without_collection_are_frozen_unscanned() -> None:
    collector = GarbageCollector()
    gc.disable()
    try:
        before = gc.get_stats()
        collector.start()
        assert gc.get_stats() == before
        assert gc.get_freeze_count() > 0
    finally:
        collector.stop()
        gc.unfreeze()


def test_stop_without_start_is_harmless() -> None:
    GarbageCollector().stop()
    assert gc.isenabled()


def test_counting_objects_does_not_break_a_tuple_that_another_thread_builds() -> None:
    def build() -> int:
        return sum(len(tuple(n for n in range(50))) for _ in range(5000))

    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(1) as pool:
            building = pool.submit(build)
            while not building.done():
                lifecycle._count_objects(0)
    finally:
        sys.setswitchinterval(interval_s)
    assert building.result() == 50 * 5000

"""When freed memory is returned, and that the system really gets it back."""

import asyncio
import platform
import subprocess
import sys
from types import SimpleNamespace

import pytest

from kvraft.core.mvcc.messages import KeyValue
from kvraft.core.store.store import Store
from kvraft.server.runtime import freed_memory
from kvraft.server.runtime.freed_memory import FreedMemory
from tests.support.loops import until

LARGE = bytes(10**6)


def overwrite(store, times):
    keyspace = store.v3.keyspace
    for revision in range(keyspace.revision + 1, keyspace.revision + 1 + times):
        keyspace.append(KeyValue(b"a", 2, revision, revision - 1, LARGE))
        keyspace.commit(revision)


def compact(store, revision=0):
    keyspace = store.v3.keyspace
    keyspace.compact(revision or keyspace.revision)
    while not keyspace.is_trimmed(keyspace.compacted):
        store.reclaim(1000)


def store_with_history(versions):
    store = Store()
    store.enable_v3()
    overwrite(store, versions)
    return store


def times_due(freed, store):
    return sum(freed.is_due(store) for _ in range(5))


def test_due_once_after_the_compacted_records_and_their_readers_are_gone():
    store = store_with_history(20)
    freed, view = FreedMemory(store, 1 / 16), store.snapshot()
    store.v3.keyspace.compact(21)
    assert times_due(freed, store) == 0
    view.close()
    assert times_due(freed, store) == 0
    while store.reclaim(1000) or not store.v3.keyspace.is_trimmed(21):
        pass
    assert times_due(freed, store) == 1


def test_not_due_for_small_compactions():
    store = store_with_history(1)
    freed = FreedMemory(store, 1 / 16)
    for _ in range(20):
        overwrite(store, 5)
        assert times_due(freed, store) == 0
        compact(store)
        assert times_due(freed, store) == 0


def test_due_again_for_what_was_removed_just_before_a_check():
    store = store_with_history(40)
    freed = FreedMemory(store, 1 / 16)
    compact(store, 20)
    assert not freed.is_due(store)
    compact(store)
    assert times_due(freed, store) == 2


def test_due_after_a_snapshot_of_the_same_size_has_replaced_the_store():
    freed = FreedMemory(store_with_history(20), 1 / 16)
    assert times_due(freed, store_with_history(20)) == 1


@pytest.mark.asyncio
async def test_steps_let_the_loop_run_and_end_when_the_store_is_replaced(monkeypatch):
    monkeypatch.setattr(freed_memory, "SLICE_S", 0)
    replica, steps = SimpleNamespace(store=Store()), iter(range(10))
    asyncio.get_running_loop().call_soon(setattr, replica, "store", Store())
    await freed_memory._run_in_slices(steps, replica)
    assert next(steps) == 1


@pytest.mark.asyncio
@pytest.mark.parametrize(("resident_mb", "steps"), [(200, []), (300, ["repack"])])
async def test_values_are_not_repacked_far_below_the_memory_limit(monkeypatch, resident_mb, steps):
    settings, done = SimpleNamespace(memory_limit_bytes=10**9, tick_ms=0), []
    replica = SimpleNamespace(store=store_with_history(20), settings=settings)
    monkeypatch.setattr(freed_memory.memory, "resident_bytes", lambda: resident_mb * 10**6)
    monkeypatch.setattr(freed_memory, "repack_values", lambda _: [done.append("repack")])
    monkeypatch.setattr(freed_memory.memory, "release_free_pages", lambda: [done.append("release")])
    task = asyncio.create_task(freed_memory.release_regularly(replica))
    await asyncio.sleep(0)
    compact(replica.store)
    await until(lambda: "release" in done)
    task.cancel()
    assert done == [*steps, "release"]


SCATTERED = """
import resource, sys
from kvraft.core.store.repack import repack_values
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.lib.program import memory

def resident_mb():
    return int(open("/proc/self/statm").read().split()[1]) * resource.getpagesize() // 10**6

store, deleted = Store(), []
for number in range(40_000_000 // SIZE):
    value = b"x" * SIZE
    if number % KEEP_ONE_IN:
        deleted.append(value)
    else:
        store.apply(Request(Op.SET, b"/%d" % number, value))
del deleted
digest, before_mb = store.digest(), resident_mb()
exec(sys.argv[1])
list(memory.release_free_pages())
assert store.digest() == digest
print(before_mb - resident_mb())
"""
NO_ROOM = """
used = int(open("/proc/self/statm").read().split()[5]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_DATA, (used + 10**6,) * 2)
"""


@pytest.mark.ci
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
@pytest.mark.parametrize(
    ("size", "keep_one_in", "prelude", "returns"),
    [
        pytest.param(100_000, 20, "", True, id="large gaps"),
        pytest.param(1000, 4, "", False, id="gaps smaller than a page"),
        pytest.param(1000, 4, "list(repack_values(store))", True, id="repacked"),
        pytest.param(100_000, 20, "sys.modules['ctypes'] = None", False, id="no ctypes"),
        pytest.param(100_000, 20, "memory.system.LINUX = False", False, id="other system"),
        pytest.param(100_000, 20, NO_ROOM, False, id="at a resource limit"),
    ],
)
def test_gaps_between_values_return_to_the_system(size, keep_one_in, prelude, returns):
    program = f"SIZE, KEEP_ONE_IN = {size}, {keep_one_in}{SCATTERED}"
    returned_mb = int(subprocess.check_output([sys.executable, "-c", program, prelude]))
    assert returned_mb > 20 if returns else returned_mb < 10

"""One slow reader always finishes; several together keep no more than the limit."""

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.store import MvccStore
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.server.runtime.slow_readers import SlowReaders
from tests.core.mvcc.drive import command, with_empty_tree

MB = 10**6
VALUE = bytes(MB)
KEYS = [b"/d/%d" % number for number in range(20)]


def set_v2(store):
    for key in KEYS:
        store.apply(Request(Op.SET, key, VALUE))


def update_v2(store):
    for key in KEYS:
        store.apply(Request(Op.UPDATE if store.index >= len(KEYS) else Op.SET, key, VALUE))


def recreate_v2(store):
    if store.index:
        store.apply(Request(Op.DELETE, b"/d", recursive=True))
    set_v2(store)


def put_v3(store):
    for key in KEYS:
        command(store.v3, put=m.PutRequest(key, VALUE))
    command(store.v3, compaction=m.CompactionRequest(store.v3.keyspace.revision))


class Member:
    def __init__(self, limit_bytes, quota_bytes=0):
        self.store = with_empty_tree(MvccStore())
        self.readers = SlowReaders(self.store, limit_bytes, quota_bytes)
        self.evicted = []

    def read_slowly(self, name, view=None):
        self.tick()
        view = view or self.store.snapshot()
        view.on_evict = lambda: (self.evicted.append(name), view.close())
        self.tick()

    def tick(self):
        self.readers.enforce_limit(self.store)


@pytest.mark.parametrize(
    "rewrite", [set_v2, update_v2, recreate_v2, pytest.param(put_v3, marks=pytest.mark.ci)]
)
class TestRewrittenStore:
    def test_readers_of_the_same_store_version_are_not_evicted(self, rewrite):
        member = Member(21 * MB)
        rewrite(member.store)
        for name in "abc":
            member.read_slowly(name)
        for _ in range(3):
            rewrite(member.store)
            member.tick()
        assert member.evicted == []

    @pytest.mark.parametrize(("limit_bytes", "count"), [(30 * MB, 3), (50 * MB, 2), (0, 0)])
    def test_readers_of_different_store_versions_are_evicted_over_the_limit(
        self, rewrite, limit_bytes, count
    ):
        member = Member(limit_bytes)
        rewrite(member.store)
        for name in "abcd":
            member.read_slowly(name)
            rewrite(member.store)
        member.read_slowly("current")
        assert len(member.evicted) == count
        assert "current" not in member.evicted


def test_readers_of_replaced_stores_are_evicted_over_the_limit():
    member = Member(30 * MB)
    set_v2(member.store)
    for name in "abc":
        member.read_slowly(name)
        member.store = Store()
        set_v2(member.store)
    member.tick()
    assert len(member.evicted) == 2


def test_reader_is_not_charged_for_values_written_after_it_started():
    member = Member(1)
    set_v2(member.store)
    member.read_slowly("a")
    for _ in range(100):
        member.store.apply(Request(Op.SET, KEYS[0], VALUE))
    member.tick()
    assert member.evicted == []


@pytest.mark.parametrize(("quota_bytes", "evicted"), [(0, ["a"]), (500 * MB, [])])
def test_unused_v2_quota_is_available_to_slow_readers(quota_bytes, evicted):
    member = Member(1, quota_bytes)
    set_v2(member.store)
    member.read_slowly("a")
    set_v2(member.store)
    member.tick()
    assert member.evicted == evicted


def test_readers_are_evicted_in_favor_of_the_members_own_snapshot():
    member = Member(30 * MB)
    set_v2(member.store)
    member.read_slowly("a")
    set_v2(member.store)
    member.tick()
    own = member.store.snapshot()
    set_v2(member.store)
    member.tick()
    assert (member.evicted, own.is_open) == (["a"], True)


@pytest.mark.ci
def test_v2_listings_are_not_charged_for_v3_writes():
    member = Member(1)
    set_v2(member.store)
    put_v3(member.store)
    for name in "abc":
        member.read_slowly(name, member.store.get_body(b"/d", False, False, 0))
        put_v3(member.store)
    member.tick()
    assert member.evicted == []


@pytest.mark.ci
def test_copies_of_a_large_directory_count_toward_the_reader_limit():
    member = Member(1)
    for number in range(20_000):
        member.store.apply(Request(Op.SET, b"/d/%d" % number, b""))
    for number in range(120):
        member.read_slowly(number, member.store.get_body(b"/d", False, False, 0))
        member.store.apply(Request(Op.SET, b"/d/0", b""))
    assert 10 < len(member.evicted) < 20  # each has a list of 160 KB, and 16 MiB are allowed

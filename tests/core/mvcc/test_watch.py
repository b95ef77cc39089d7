"""Ids, rejections and progress of watches. `test_model` checks their events."""

import random
from itertools import combinations, pairwise, product
from typing import Any

import pytest

from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc.events import RESPONSE_REVISIONS
from kvraft.core.mvcc.keyspace import BLOCK_RECORDS, KeySpace
from kvraft.core.mvcc.slices import BATCH, collect, finish
from kvraft.core.mvcc.store import MvccStore
from kvraft.core.mvcc.watch import (
    FEW_WATCHERS,
    MAX_WATCH_KEY_BYTES,
    MAX_WATCHERS,
    NO_WATCH,
    WatchHub,
    WatchSession,
)
from tests.core.mvcc.drive import command


class Watched:
    def __init__(self) -> None:
        self.store = store = MvccStore()
        self.hub = WatchHub(lambda: store.keyspace)
        self.session = WatchSession(self.hub, lambda: None, 1 << 20)

    def create(self, *interval: bytes, **more: Any) -> m.WatchResponse:
        return self.session.handle(m.WatchRequest(m.WatchCreateRequest(*interval, **more)))[-1]

    def responses(self) -> list[m.WatchResponse]:
        found = []
        while self.session.has_work():
            found += finish(self.session.next_responses())
        return found


@pytest.fixture
def watched() -> Watched:
    return Watched()


@pytest.mark.ci
def test_automatic_watch_ids_skip_used_ones_and_rejected_watches_get_none(watched: Watched) -> None:
    assert [watched.create(b"a", watch_id=n).watch_id for n in (1, 0, 0)] == [1, 0, 2]
    for response, reason in [
        (watched.create(b"a", b"a"), "range is empty"),
        (watched.create(b"a", start_revision=-1), "required revision has been compacted"),
        (watched.create(b"a", watch_id=2), "duplicate watch ID"),
        (watched.create(b"a", b"b" * (MAX_WATCH_KEY_BYTES * 5 // 4)), "too many watchers"),
    ]:
        assert (response.watch_id, response.created, response.canceled) == (NO_WATCH, True, True)
        assert reason in response.cancel_reason
    assert watched.create(b"a").watch_id == 3


def test_requested_progress_waits_for_the_events_before_it(watched: Watched) -> None:
    watched.create(b"a")
    command(watched.store, put=m.PutRequest(b"a"))
    watched.session.handle(m.WatchRequest(progress_request=m.EmptyRequest()))
    assert watched.responses() == []
    finish(watched.hub.dispatch())
    events, progress = watched.responses()
    assert (len(events.events), progress) == (1, m.WatchResponse(m.header_at(2), NO_WATCH))


def test_only_idle_watchers_with_progress_notify_are_notified(watched: Watched) -> None:
    for key, start in ((b"busy", 0), (b"idle", 0), (b"idle", 9)):
        watched.create(key, start_revision=start, progress_notify=True)
    watched.create(b"idle")
    command(watched.store, put=m.PutRequest(b"busy"))
    finish(watched.hub.dispatch())
    watched.responses()
    for expected in ([1], [0, 1]):
        assert [each.watch_id for each in watched.session.progress_notifications()] == expected


@pytest.mark.parametrize(("reclaims", "events", "compacted"), [(1, 2, 0), (2, 0, 3)])
def test_a_compaction_cancels_only_a_watcher_that_stays_behind(
    watched: Watched, reclaims: int, events: int, compacted: int
) -> None:
    watched.create(b"a")
    for _ in range(2):
        command(watched.store, put=m.PutRequest(b"a"))
    command(watched.store, compaction=m.CompactionRequest(3))
    for _ in range(reclaims):
        watched.store.reclaim()
    finish(watched.hub.dispatch())
    (response,) = watched.responses()
    assert (len(response.events), response.compact_revision) == (events, compacted)
    assert watched.create(b"a", start_revision=2).compact_revision == 3


def test_a_watcher_created_during_a_dispatch_gets_the_revisions_already_passed(watched) -> None:
    watched.create(b"other")
    for _ in range(2000):
        command(watched.store, put=m.PutRequest(b"a"))
    dispatch = watched.hub.dispatch()
    next(dispatch)
    watched.create(b"a", start_revision=2)
    finish(dispatch)
    events = [event for response in watched.responses() for event in response.events]
    assert [event.kv.mod_revision for event in events] == list(range(2, 2002))


def test_range_watcher_receives_only_events_for_keys_in_its_range(watched: Watched) -> None:
    keys = sorted(bytes(key) for n in (1, 2) for key in product(b"\1ab\xff", repeat=n))
    intervals = [*combinations(keys, 2), *((key, b"\0") for key in keys)]
    for interval in intervals:
        watched.create(*interval)
    for key in keys:
        command(watched.store, put=m.PutRequest(key))
        finish(watched.hub.dispatch())
        covering = [n for n, (a, b) in enumerate(intervals) if a <= key and (key < b or b == b"\0")]
        assert sorted(response.watch_id for response in watched.responses()) == covering


def test_watchers_of_distinct_ranges_do_not_read_the_changes_of_others(watched: Watched) -> None:
    for number in range(500):
        watched.create(b"%03d/a" % number, b"%03d/z" % number)
        command(watched.store, put=m.PutRequest(b"%03d/k" % number))
    assert len(list(watched.hub.dispatch())) < 3  # slices
    assert not any(list(watched.session.next_responses()) for _ in range(499))
    assert len(watched.responses()) == 1


def test_the_watchers_of_a_closed_stream_are_removed_in_slices(watched: Watched) -> None:
    for number in range(2000):
        watched.create(b"%d" % number, b"z")
    watched.session.close()
    assert watched.hub.watcher_count == 2000 - FEW_WATCHERS
    command(watched.store, put=m.PutRequest(b"a"))
    while watched.hub.needs_dispatch():
        assert list(watched.hub.dispatch())
    assert (watched.hub.watcher_count, watched.responses()) == (0, [])


@pytest.mark.parametrize(
    ("key", "accepted"), [(b"a", 100), (b"a" * 20_000, 4)], ids=["short", "long"]
)
def test_a_lower_limit_applies_to_watchers_and_their_keys(key: bytes, accepted: int) -> None:
    store = MvccStore()
    hub = WatchHub(lambda: store.keyspace, 100)
    session = WatchSession(hub, lambda: None, 1 << 20)
    for _ in range(200):
        session.handle(m.WatchRequest(m.WatchCreateRequest(key)))
    assert hub.watcher_count == accepted


def test_stream_with_few_watchers_may_exceed_the_members_watcher_limit(watched: Watched) -> None:
    watched.hub.watcher_count += MAX_WATCHERS
    rejected = [watched.create(b"a").canceled for _ in range(FEW_WATCHERS + 1)]
    assert rejected == [False] * FEW_WATCHERS + [True]


def test_no_progress_is_reported_while_the_hub_marks_many_watchers(watched: Watched) -> None:
    other = WatchSession(watched.hub, lambda: None, 1 << 20)
    for _ in range(2000):
        other.handle(m.WatchRequest(m.WatchCreateRequest(b"a")))
    watched.create(b"a", progress_notify=True)
    watched.session.handle(m.WatchRequest(progress_request=m.EmptyRequest()))
    command(watched.store, put=m.PutRequest(b"a"))
    steps = watched.hub.dispatch()
    next(steps)
    assert watched.hub.is_marking
    assert watched.responses() == watched.session.progress_notifications() == []
    assert finish(watched.session.next_responses()) == []
    finish(steps)
    events, progress = watched.responses()
    assert (len(events.events), progress) == (1, m.WatchResponse(m.header_at(2), NO_WATCH))


def test_has_short_work_is_true_only_after_a_single_small_dispatch(watched: Watched) -> None:
    watched.create(b"a", b"b")
    for dispatches, is_short in (
        ([BATCH], True),
        ([BATCH + 1], False),
        ([1, 1], False),
        ([1], True),
    ):
        for puts in dispatches:
            for _ in range(puts):
                command(watched.store, put=m.PutRequest(b"a"))
            finish(watched.hub.dispatch())
        assert watched.session.has_short_work() == is_short
        assert sum(len(each.events) for each in watched.responses()) == sum(dispatches)
        assert not watched.session.has_short_work()


def write(keyspace: KeySpace, *keys: bytes) -> list[m.KeyValue]:
    """Put the keys in one revision, faster than a command does."""
    revision = keyspace.revision + 1
    records = [m.KeyValue(key, revision, revision, 1) for key in keys]
    for record in records:
        keyspace.append(record)
    keyspace.commit(revision)
    return records


def headers_and_revisions(responses: list[m.WatchResponse]) -> list[tuple[int, list[int]]]:
    return [
        (each.header.revision, [event.kv.mod_revision for event in each.events])
        for each in responses
    ]


@pytest.mark.parametrize("options", [{}, {"fragment": True}, {"filters": [m.DELETE]}])
def test_a_header_has_the_newest_revision_only_once_the_watcher_is_current(watched, options):
    for key in (b"a", b"a", b"b", b"a", b"b"):
        command(watched.store, put=m.PutRequest(key, bytes(300_000)))
    assert not watched.hub.needs_dispatch()
    assert watched.create(b"a", start_revision=2, **options).header.revision == 6  # as in etcd
    other = WatchSession(watched.hub, lambda: None, 1 << 20)
    other.handle(m.WatchRequest(m.WatchCreateRequest(b"a", start_revision=2, **options)))
    watched.session.handle(m.WatchRequest(progress_request=m.EmptyRequest()))
    first = finish(watched.session.next_responses())
    assert other.next_shared_response() == (None if "fragment" in options else first[0])
    assert headers_and_revisions(first + watched.responses()) == [(4, [2, 3]), (6, [5]), (6, [])]


def test_a_header_omits_a_revision_that_the_hub_has_not_yet_marked(watched: Watched) -> None:
    other = WatchSession(watched.hub, lambda: None, 1 << 20)
    for _ in range(2000):
        other.handle(m.WatchRequest(m.WatchCreateRequest(b"a")))
    watched.create(b"a")
    write(watched.store.keyspace, b"a")
    finish(watched.hub.dispatch())
    write(watched.store.keyspace, b"a")
    steps = watched.hub.dispatch()
    next(steps)
    assert watched.hub.is_marking
    assert headers_and_revisions(watched.responses()) == [(2, [2])]
    finish(steps)
    assert headers_and_revisions(watched.responses()) == [(3, [3])]


def test_the_header_of_a_fragment_has_the_last_complete_revision(watched: Watched) -> None:
    watched.session = WatchSession(watched.hub, lambda: None, 150)  # two events
    watched.create(b"a", b"z", fragment=True)
    for keys in ([b"a"], [b"a", b"b", b"c"], [b"a"], [b"z"]):
        write(watched.store.keyspace, *keys)
    finish(watched.hub.dispatch())
    responses = watched.responses()
    assert headers_and_revisions(responses) == [(2, [2, 3]), (3, [3, 3]), (5, [4])]
    assert [each.fragment for each in responses] == [True, True, False]


@pytest.mark.parametrize("streams", [1, 100])
def test_resuming_watchers_share_one_pass_over_the_history(watched: Watched, streams: int) -> None:
    blocks, hub = 4, watched.hub
    for number in range(blocks * BLOCK_RECORDS):
        write(watched.store.keyspace, b"%03d/" % (number % 500))
    assert not hub.needs_dispatch()
    sessions = [WatchSession(hub, lambda: None, 1 << 20) for _ in range(streams)]
    pauses = events = 0
    for number in range(100):  # each arrives after the last one has caught up
        session = sessions[number % streams]
        create = m.WatchCreateRequest(b"%03d/" % number, b"%03d0" % number, 2 + number)
        session.handle(m.WatchRequest(create))
        responses: list[list[m.WatchResponse]] = []
        pauses += len(list(collect(session.next_responses(), responses)))
        events += len(responses[0][0].events)
        assert not session.has_work()
    assert (pauses, events) == (blocks, 100 * 17)


@pytest.mark.ci
def test_resuming_watchers_get_the_events_of_a_naive_scan(watched: Watched, seed: int) -> None:
    """Watchers start anywhere, and pause within their reads while the history changes."""
    rng, hub, keyspace = random.Random(seed), watched.hub, watched.store.keyspace
    keys = [bytes(key) for n in (1, 2, 3) for key in product(b"abc\xff", repeat=n)]
    history: list[m.KeyValue] = []
    clients = []

    def serve(create: m.WatchCreateRequest, responses: list[m.WatchResponse]):
        session = WatchSession(hub, lambda: None, 1 << 20)
        responses += session.handle(m.WatchRequest(create))
        while True:
            if session.has_work():
                responses += yield from session.next_responses()
            yield session.has_work() or "idle"

    for step in range(40):
        for _ in range(rng.randrange(600)):
            history += write(keyspace, *rng.sample(keys, rng.choice([1, 1, 1, 5])))
        if step % 10 == 9:
            keyspace.compact(rng.randint(keyspace.compacted + 1, keyspace.revision))
        for _ in range(rng.randrange(8)):
            keyspace.reclaim()
        finish(hub.dispatch())
        start, end = sorted(rng.sample(keys, 2))
        end = rng.choice([end, start + b"\xff", b"\0"])
        create = m.WatchCreateRequest(start, end, rng.randint(1, keyspace.revision))
        clients.append((create, responses := [], serve(create, responses)))
        for _, _, task in rng.choices(clients, k=30):
            next(task)

    for create, responses, task in clients:
        while next(task) != "idle":
            pass
        expected = [
            record
            for record in history
            if record.mod_revision >= create.start_revision and record.key >= create.key
            if create.range_end == b"\0" or record.key < create.range_end
        ]
        batches = [[event.kv for event in each.events] for each in responses if each.events]
        received = [record for batch in batches for record in batch]
        if responses[-1].canceled:
            assert responses[-1].compact_revision > max(
                [create.start_revision, *(record.mod_revision for record in received)]
            )
            del expected[len(received) :]
        assert received == expected
        revisions = [{record.mod_revision for record in batch} for batch in batches]
        assert all(len(each) <= RESPONSE_REVISIONS for each in revisions)
        assert all(max(one) < min(following) for one, following in pairwise(revisions))


def test_a_compaction_frees_the_sorted_blocks(watched: Watched) -> None:
    keyspace = watched.store.keyspace
    for _ in range(2 * BLOCK_RECORDS):
        write(keyspace, b"a")
    list(keyspace.changes_in(b"b", None, 1, keyspace.revision))
    assert list(keyspace._blocks) == [0, BLOCK_RECORDS]
    keyspace.compact(10)
    while not keyspace.is_trimmed(10):
        keyspace.reclaim()
    assert list(keyspace._blocks) == [BLOCK_RECORDS]


def test_only_watchers_with_equal_options_share_a_read(watched: Watched) -> None:
    options = [{}, {"watch_id": 7}, {"prev_kv": True}, {"fragment": True}, {"start_revision": 1}]
    command(watched.store, put=m.PutRequest(b"a"))
    assert not watched.hub.needs_dispatch()
    watched.create(b"a")
    sessions = [WatchSession(watched.hub, lambda: None, 1 << 20) for _ in options]
    for session, each in zip(sessions, options, strict=True):
        session.handle(m.WatchRequest(m.WatchCreateRequest(b"a", **each)))
    command(watched.store, put=m.PutRequest(b"a"))
    finish(watched.hub.dispatch())
    assert watched.session.next_shared_response() is None
    [first] = watched.responses()
    shared = [session.next_shared_response() for session in sessions]
    assert shared == [first, first._replace(watch_id=7), None, None, None]
    assert [session.has_work() for session in sessions] == [False, False, True, True, True]

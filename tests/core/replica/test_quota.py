"""The v2 quota: which writes it rejects, and recovery through deletes."""

import pytest

from kvraft.core.replica import quota
from kvraft.core.store.errors import ErrorKind
from kvraft.core.store.event import Event
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from tests.core.replica.replicas import MS, TICK_MS, Cluster, Completion

QUOTA = 80_000
LIMIT = 70_000
VALUE = b"x" * 5000
AGE_TICKS = quota.EVICTION_AGE_NS // (TICK_MS * MS)


def outcome_of(cluster, request, number=2):
    cluster[number].propose(request, done := Completion())
    cluster.settle()
    return done.outcome


@pytest.fixture
def full():
    """A cluster that member 3, which has no quota, has filled to twice the quota of the others."""
    cluster = Cluster(3, quota_bytes=QUOTA)
    cluster[3].settings = cluster[3].settings._replace(quota_bytes=0)
    cluster.elect(1)
    cluster.put(3, b"/leader", b"me", ttl=30)
    for number in range(32):
        cluster.put(3, b"/d/%d" % number, VALUE)
    cluster.settle()
    return cluster


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (Request(Op.SET, b"/new"), ErrorKind.QUOTA_EXCEEDED),
        (Request(Op.CREATE, b"/new", directory=True), ErrorKind.QUOTA_EXCEEDED),
        (Request(Op.SET, b"/leader", directory=True), ErrorKind.QUOTA_EXCEEDED),
        (Request(Op.CREATE_IN_ORDER, b"/d"), ErrorKind.QUOTA_EXCEEDED),
        (Request(Op.CREATE_IN_ORDER, b"/"), ErrorKind.QUOTA_EXCEEDED),
        (Request(Op.UPDATE, b"/leader", b"you"), ErrorKind.QUOTA_EXCEEDED),
        (Request(Op.COMPARE_AND_SWAP, b"/leader", b"me", prev_value=b"me", ttl_seconds=30), None),
        (Request(Op.UPDATE, b"/leader", refresh=True, ttl_seconds=30), None),
        (Request(Op.UPDATE, b"/d", ttl_seconds=30), None),
        (Request(Op.SET, b"/d/0", b"shorter"), None),
        (Request(Op.DELETE, b"/d/0"), None),
        (Request.put_record(b"/2/users/a", b"{}"), None),
        (Request(Op.CREATE, b"/leader", b"you"), ErrorKind.KEY_EXISTS),
        (Request(Op.CREATE, b"/leader", VALUE * 20), ErrorKind.QUOTA_EXCEEDED),
        (
            Request(Op.COMPARE_AND_SWAP, b"/leader", b"you", prev_value=b"me"),
            ErrorKind.QUOTA_EXCEEDED,
        ),
        (
            Request(Op.COMPARE_AND_SWAP, b"/leader", b"you", prev_value=b"x"),
            ErrorKind.COMPARE_FAILED,
        ),
        (
            Request(Op.COMPARE_AND_SWAP, b"/leader", b"you", prev_index=999),
            ErrorKind.COMPARE_FAILED,
        ),
        (Request(Op.UPDATE, b"/new", b"v"), ErrorKind.KEY_NOT_FOUND),
    ],
)
def test_full_store_rejects_only_growing_writes_and_does_not_log_them(full, request_, error):
    last = full[1].core.log.last
    assert getattr(outcome_of(full, request_), "kind", None) is error
    assert (full[1].core.log.last == last) == (error is ErrorKind.QUOTA_EXCEEDED)


def test_deletes_restore_writes_and_free_the_history_on_all_members(full):
    for number in range(19):
        assert outcome_of(full, Request(Op.SET, b"/new")).kind is ErrorKind.QUOTA_EXCEEDED
        outcome_of(full, Request(Op.DELETE, b"/d/%d" % number))
    assert type(outcome_of(full, Request(Op.SET, b"/new"))) is Event
    full.tick(2 * AGE_TICKS + 2)
    stores = [full[number].store for number in (1, 2, 3)]
    stores.append(Store.restore(stores[0].snapshot().chunks(7)))
    ((_, *sizes),) = {(s.digest(), s.keys_bytes, s.history.size_bytes) for s in stores}
    assert sum(sizes) <= QUOTA


def test_a_burst_exceeds_the_limit_by_at_most_one_write():
    cluster = Cluster(3, quota_bytes=QUOTA)
    store = cluster.elect(1).store
    for number in range(100):
        cluster.put(2, b"/%d" % number, VALUE)
    cluster.settle()
    assert LIMIT <= store.keys_bytes < LIMIT + len(VALUE)
    assert cluster[2].proposals.growth_bytes == 0


def test_one_write_cannot_exceed_the_quota():
    cluster = Cluster(1, quota_bytes=QUOTA)
    cluster.elect(1)
    assert b"would exceed" in outcome_of(cluster, Request(Op.SET, b"/k", b"x" * QUOTA), 1).cause
    assert type(outcome_of(cluster, Request(Op.SET, b"/k", b"x" * LIMIT), 1)) is Event


def test_quota_evicts_only_old_history_events_in_few_rounds():
    cluster = Cluster(1, quota_bytes=QUOTA)
    store = cluster.elect(1).store
    events = []
    for _ in range(30):  # for three times the age
        events.append(outcome_of(cluster, Request(Op.SET, b"/k", VALUE), 1))
        cluster.tick(AGE_TICKS // 10)
        recent = events[-4:]
        assert list(store.history.since(recent[0].index, store.index)) == recent
    assert 1000 < store.index < 3000
    cluster.tick(2 * AGE_TICKS + 2)
    assert store.keys_bytes + store.history.size_bytes <= QUOTA


def test_a_burst_cannot_grow_the_history_beyond_its_slack():
    cluster = Cluster(1, quota_bytes=QUOTA)
    store = cluster.elect(1).store
    for _ in range(100):
        event = outcome_of(cluster, Request(Op.SET, b"/k", VALUE * 12), 1)
        assert store.history.size_bytes <= QUOTA + quota.HISTORY_SLACK_BYTES
        assert list(store.watch(b"/k", False, False, event.index).events) == [event]
    assert store.index < 2000


@pytest.mark.ci
@pytest.mark.parametrize("number", [1, 2], ids=["at the leader", "forwarded"])
def test_concurrent_overwrites_wait_for_the_eviction(number):
    cluster, sizes = Cluster(3, quota_bytes=10**7), []
    cluster.elect(1)
    outcome_of(cluster, overwrite := Request(Op.SET, b"/k", bytes(1 << 20)))
    outcomes = []

    def done(outcome):
        outcomes.append(type(outcome))
        sizes.append(cluster[number].store.history.size_bytes)

    for _ in range(30):
        cluster[number].propose(overwrite, done)
    cluster.settle()
    cluster.tick(10)
    assert outcomes == [Event] * 30
    assert max(sizes) < 10**7 + 2 * quota.HISTORY_SLACK_BYTES + (5 << 20)


def test_writes_far_below_the_quota_are_not_examined(monkeypatch):
    cluster, examined = Cluster(1, quota_bytes=10**7), []
    store = cluster.elect(1).store
    monkeypatch.setattr(quota, "growth_bytes", lambda *_: examined.append(store.keys_bytes) or 0)
    for number in range(60):
        outcome_of(cluster, Request(Op.SET, b"/%d" % number, bytes(100_000)), 1)
    assert 3 * 10**6 < examined[0] < 5 * 10**6


@pytest.mark.parametrize("path", [b"/%d", b"/%d" + b"/d" * 120])
def test_a_burst_that_begins_far_below_the_quota_stays_within_it(path):
    cluster = Cluster(1, quota_bytes=4 * 10**6)
    store = cluster.elect(1).store
    for number in range(100):
        cluster.put(1, path % number, VALUE * 10)
    cluster.settle()
    assert 3.5 * 10**6 <= store.keys_bytes <= 4 * 10**6


def test_write_that_uses_the_reserve_may_fill_the_quota_but_not_exceed_it():
    cluster = Cluster(3, quota_bytes=QUOTA)
    cluster.elect(1)
    cluster.put(1, b"/large", b"x" * LIMIT)
    cluster.settle()
    claim = Request(Op.CREATE, b"/claim", VALUE, ttl_seconds=30)
    assert outcome_of(cluster, claim).kind is ErrorKind.QUOTA_EXCEEDED
    assert isinstance(outcome_of(cluster, claim._replace(uses_reserve=True)), Event)
    second = claim._replace(path=b"/second", uses_reserve=True)
    assert outcome_of(cluster, second).kind is ErrorKind.QUOTA_EXCEEDED

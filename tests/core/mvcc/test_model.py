"""A member whose work is interleaved at random, slice by slice, agrees with a simple model."""

import random
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from kvraft.core.mvcc import events as events_module
from kvraft.core.mvcc import index, keyspace, slices, snapshot, transaction, validation, watch
from kvraft.core.mvcc import messages as m
from kvraft.core.mvcc import store as store_module
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.slices import finish
from kvraft.core.mvcc.snapshot import hash_keys
from kvraft.core.mvcc.store import EMPTY_BYTES, LEASE_BYTES, MvccStore
from kvraft.core.mvcc.watch import NO_WATCH, WatchHub, WatchSession
from kvraft.core.store.store import Store
from kvraft.lib import protobuf
from tests.core.mvcc.drive import QUOTA_BYTES, apply, plain, with_empty_tree
from tests.core.mvcc.model import Model, Request

pytestmark = pytest.mark.ci

KEYS = [bytes([first]) + rest for first in b"abc\xff" for rest in (b"", b"\0", b"a", b"b", b"\xff")]
TINY = {
    "PAGE_KEYS": 4,
    "BATCH": 3,
    "SLICE_US": 6,
    "RECLAIM_RECORDS": 2,
    "SECTION_ROWS": 4,
    "RESPONSE_REVISIONS": 4,
    "READ_REVISIONS": 30,
    "BLOCK_RECORDS": 8,
    "RESPONSE_BYTES": 300,
}


class Requests:
    """Draws valid requests."""

    def __init__(self, rng: random.Random, model: Model) -> None:
        self.rng, self.model = rng, model

    def sometimes(self, value: Any = True, share: float = 0.2) -> Any:
        return value if self.rng.random() < share else type(value)()

    def revision(self) -> int:
        return self.rng.randint(max(1, self.model.compacted - 2), self.model.revision + 1)

    def interval(self) -> tuple[bytes, bytes]:
        key, end = sorted(self.rng.sample(KEYS, 2))
        return key, self.rng.choice([b"", b"\0", end, index.prefix_end(key) or b"\0"])

    def range(self) -> m.RangeRequest:
        rng, sometimes = self.rng, self.sometimes
        return m.RangeRequest(
            *self.interval(),
            rng.randrange(4),
            sometimes(self.revision(), 0.4),
            *(sometimes(rng.randrange(count), 0.5) for count in (3, 5)),
            *(sometimes() for _ in range(3)),
            *(sometimes(self.revision(), 0.08) for _ in range(4)),
        )

    def put(self) -> m.PutRequest:
        value = b"%d" % self.rng.randrange(4)
        lease = self.rng.choice([0, *self.model.leases])
        return m.PutRequest(self.rng.choice(KEYS), value, lease, self.sometimes())

    def delete(self) -> m.DeleteRangeRequest:
        return m.DeleteRangeRequest(*self.interval(), self.sometimes())

    def txn(self, *, writes: bool, depth: int = 0) -> m.TxnRequest:
        rng = self.rng

        def compare() -> m.Compare:
            key, end = self.interval()
            operands = 1, self.revision(), self.revision(), b"1", 1
            return m.Compare(rng.randrange(4), rng.randrange(5), key, *operands, end)

        def op() -> m.RequestOp:
            if depth < 2 and self.sometimes(share=0.1):
                return m.RequestOp(request_txn=self.txn(writes=writes, depth=depth + 1))
            if not writes or self.sometimes():
                return m.RequestOp(self.range())
            if self.sometimes(share=0.1):
                return m.RequestOp(request_delete_range=self.delete())
            return m.RequestOp(request_put=self.put())

        while True:
            parts: Any = ([draw() for _ in range(rng.randrange(5))] for draw in (compare, op, op))
            request = m.TxnRequest(*parts)
            with suppress(RpcError):
                validation.validate_txn(request, 128)
                return request

    def command(self) -> m.Command:
        lease = self.rng.choice([1, -2])
        draws: list[tuple[str, Any]] = [
            *[("put", self.put)] * 6,
            *[("txn", lambda: self.txn(writes=True))] * 4,
            ("put", lambda: m.PutRequest(self.put().key, b"", lease, ignore_value=True)),
            ("put", lambda: m.PutRequest(self.put().key, b"v", ignore_lease=True)),
            ("delete_range", self.delete),
            *[("grant", lambda: m.LeaseGrantRequest(5, lease))] * 2,
            ("revoke", lambda: m.LeaseRef(lease)),
            ("compaction", lambda: m.CompactionRequest(self.revision())),
        ]
        name, draw = self.rng.choice(draws)
        return m.Command(QUOTA_BYTES, **{name: draw()})


class Stream:
    """A Watch stream, served as the server does, whose client checks each response."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.is_awake = False
        self.session = WatchSession(world.hub, lambda: setattr(self, "is_awake", True), 200)
        self.requests: list[m.WatchRequest] = []
        self.watches: dict[int, m.WatchCreateRequest] = {}  # `start_revision`: where to resume
        self.fragments: list[m.Event] = []

    def request(self) -> None:
        rng, draw = self.world.rng, self.world.draw
        if draw.sometimes(share=0.4):
            self.send(m.WatchRequest(progress_request=m.EmptyRequest()))
        elif len(self.watches) > 3:
            self.send(m.WatchRequest(None, m.WatchCancelRequest(rng.choice([99, *self.watches]))))
        else:
            start = draw.sometimes(draw.revision() + rng.randrange(3), 0.6)
            filters = draw.sometimes([rng.randrange(2)])
            fields = *draw.interval(), start, True, filters, rng.random() < 0.5, 0, draw.sometimes()
            self.send(m.WatchRequest(m.WatchCreateRequest(*fields)))

    def send(self, request: m.WatchRequest) -> None:
        self.requests.append(request)
        self.is_awake = True

    def serve(self) -> Iterator[None]:
        while True:
            request = self.requests.pop(0) if self.requests else m.WatchRequest()
            responses = self.session.handle(request)
            if self.session.has_work():
                yield
                responses += yield from self.session.next_responses()
            elif self.world.draw.sometimes():
                responses += self.session.progress_notifications()
            elif not self.requests:
                self.is_awake = False
            for response in responses:
                self.receive(response, request.create_request)
            yield
            while not self.is_awake:
                yield

    def receive(self, response: Any, create: Any) -> None:
        watch_id, revision, model = response.watch_id, response.header.revision, self.world.model
        if response.created:
            assert watch_id not in (NO_WATCH, *self.watches)
            start = create.start_revision or revision + 1
            self.watches[watch_id] = create._replace(start_revision=start)
        elif response.canceled:
            start = self.watches.pop(watch_id).start_revision
            assert not 0 < response.compact_revision <= start
        elif response.fragment:
            assert self.watches[watch_id].fragment
            self.fragments += response.events
        elif response.events:
            events, self.fragments = [*self.fragments, *response.events], []
            request, last = self.watches[watch_id], events[-1].kv.mod_revision
            expected = model.events(request, request.start_revision, last)
            for event, wanted in zip(events, expected, strict=True):
                may_lack = event.kv.mod_revision <= self.world.store.keyspace.compacted
                if not request.prev_kv or (may_lack and event.prev_kv is None):
                    assert event == wanted._replace(prev_kv=None)
                else:
                    assert event == wanted
            assert last <= revision
            assert not model.events(request, last + 1, revision)
            self.watches[watch_id] = request._replace(start_revision=last + 1)
        else:
            for request in self.watches.values() if watch_id < 0 else [self.watches[watch_id]]:
                assert request.start_revision <= revision + 1
                assert not model.events(request, request.start_revision, revision)


class World:
    """A leader that applies each command at once and never frees memory, and a member behind it."""

    def __init__(self, seed: int) -> None:
        self.rng, self.model = random.Random(seed), Model()
        self.draw = Requests(self.rng, self.model)
        self.leader, self.store = MvccStore(), MvccStore()
        self.log: list[tuple[bytes, Any, int]] = []  # command, outcome, size afterwards
        self.applied = 0
        self.hub = WatchHub(lambda: self.store.keyspace)
        self.streams = [Stream(self), Stream(self)]
        self.tasks = [self.dispatch(), *(stream.serve() for stream in self.streams)]
        self.jobs: list[Iterator[Any]] = []

    def step(self) -> None:
        rng = self.rng
        if len(self.log) - self.applied < 6:
            self.propose()
        if len(self.jobs) < 4 and rng.random() < 0.3:
            self.jobs.append(rng.choices([self.read, self.hash, self.copy], [20, 1, 1])[0]())
        if rng.random() < 0.05:
            rng.choice(self.streams).request()
        self.work()

    def work(self) -> None:
        if self.applied < len(self.log) and self.rng.random() < 0.7:
            payload, expected, size_bytes = self.log[self.applied]
            outcome = self.store.apply(payload, responds=True)
            if outcome is not None:
                assert plain(outcome) == expected
                assert self.store.size_bytes == size_bytes
                self.applied += 1
        for _ in range(self.rng.randrange(4)):
            self.store.reclaim()
        for job in [*self.tasks, *self.jobs]:
            if self.rng.random() < 0.6 and next(job, "done") == "done":
                self.jobs.remove(job)

    def propose(self) -> None:
        command = self.draw.command()
        payload, outcome = protobuf.encode(command), self.model.apply(command)
        apply(self.leader, payload, responds=False)
        self.log.append((payload, outcome, self.leader.size_bytes))

    def dispatch(self) -> Iterator[None]:
        while True:
            if self.hub.needs_dispatch():
                yield from self.hub.dispatch()
            yield

    def read(self) -> Iterator[None]:
        store = self.store
        model = Request(self.model, store.keyspace.revision, store.keyspace.compacted)
        request: Any = self.draw.txn(writes=False) if self.draw.sometimes() else self.draw.range()
        is_txn = isinstance(request, m.TxnRequest)
        expected = model.outcome(model.txn if is_txn else model.range, request)
        try:
            assert (
                yield from (store.read_only_txn if is_txn else store.range)(request)
            ) == expected
        except RpcError as error:
            assert error.message == expected  # noqa: PT017

    def hash(self) -> Iterator[None]:
        own, leaders = self.store.keyspace, self.leader.keyspace
        if own.compacted == leaders.compacted:
            expected = finish(hash_keys(leaders, own.revision))
            assert (yield from hash_keys(own, own.revision)) == expected

    def copy(self) -> Iterator[None]:
        """Take a snapshot, perhaps within a command; it catches up, and may replace the store."""
        applied, chunks = self.applied, []
        for chunk in with_empty_tree(self.store).snapshot().chunks(100):
            chunks.append(chunk)
            yield
        copy = Store.restore(chunks).v3
        assert copy is not None
        for payload, expected, size_bytes in self.log[applied:]:
            assert (apply(copy, payload), copy.size_bytes) == (expected, size_bytes)
        assert with_empty_tree(copy).digest() == with_empty_tree(self.leader).digest()
        if self.draw.sometimes(share=0.5):
            copy.take_over(self.store)
            self.store, self.applied = copy, len(self.log)

    def finish(self) -> None:
        """Every watcher gets all its events, and all garbage is freed."""
        model = self.model
        while self.applied < len(self.log) or self.jobs or self.hub.needs_dispatch():
            self.work()
        for _ in range(50):  # for the last dispatch to wake the streams
            next(self.tasks[0])
        while any(stream.is_awake for stream in self.streams):
            self.work()
        for stream in self.streams:
            for request in stream.watches.values():
                assert not model.events(request, request.start_revision, model.revision)
            stream.session.close()
        assert self.hub.watcher_count == 0
        store, space = self.store, self.store.keyspace
        while store.reclaim() or not space.is_trimmed(model.compacted):
            assert not space.is_pinned()
        assert with_empty_tree(store).digest() == with_empty_tree(self.leader).digest()
        kept = {*model.states[model.compacted].values()}
        kept |= {kv for kv in model.changes if kv.mod_revision > model.compacted}
        size_bytes = sum(keyspace.size_of(kv.key, kv.value) for kv in kept)
        assert store.size_bytes == EMPTY_BYTES + LEASE_BYTES * len(model.leases) + size_bytes
        kept |= {kv for kv in model.changes if kv.mod_revision == model.compacted}
        assert space.record_count == len(kept)
        for key in KEYS:
            versions = space.index.versions(key) or []
            in_memory = versions if isinstance(versions, list) else [versions]
            assert {*in_memory} == {kv for kv in kept if kv.key == key}


def run(seed: int, runs: int) -> None:
    for number in range(runs):
        world = World(1000 * seed + number)
        for _ in range(1500):
            world.step()
        world.finish()


@pytest.mark.parametrize("runs", [5, pytest.param(80, marks=pytest.mark.slow)])
def test_store_matches_the_model_with_tiny_pages_and_slices(
    monkeypatch: pytest.MonkeyPatch, seed: int, runs: int
) -> None:
    for module in (
        events_module,
        index,
        keyspace,
        slices,
        snapshot,
        store_module,
        transaction,
        watch,
    ):
        for name in TINY.keys() & vars(module).keys():
            monkeypatch.setattr(module, name, TINY[name])
    run(seed, runs)


def test_store_matches_the_model_with_default_sizes(seed: int) -> None:
    """Unlike the test with tiny sizes, this test also runs in the compiled build."""
    run(seed, 1)

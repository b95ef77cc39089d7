"""Turns a part of the history into the events of one watch response.

Nothing here knows a watcher: the same selection and revisions give the same events, so `watch` can
hand one read to many watchers.

Invariant: events are in the order of their writing, and a batch never holds part of a revision.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from kvraft.core.mvcc.intervals import Interval, is_single_key
from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.messages import DELETE, PUT, Event, KeyValue, WatchResponse, header_at
from kvraft.core.mvcc.slices import BATCH, Meter, Steps
from kvraft.lib.protobuf import new_message

RESPONSE_REVISIONS: int = 1000  # of one response, as in etcd
# Once a response has this size, the next revision goes into a new response. That normally keeps
# responses well below gRPC's default message limit of 4 MiB.
RESPONSE_BYTES: int = 512 << 10
# One response searches at most this many revisions, since the stream's other watchers wait.
READ_REVISIONS: int = 1 << 16
# The protobuf encoding of a record adds at most this many bytes to its key and value.
EVENT_OVERHEAD_BYTES: Final = 64
# A batch of events is cached for other watchers only if it has at most this many. That covers the
# puts of one Txn at the default --max-txn-ops.
SHARED_EVENTS: Final = 128
# The size limit of a cached batch. It has a margin, because the last revision of a full response
# takes it beyond `RESPONSE_BYTES`.
SHARED_BYTES: Final = 2 * RESPONSE_BYTES
EVENT_COST_US: Final = 2  # building one event


class Selection(NamedTuple):
    """Which changes become events, and what these contain."""

    interval: Interval
    wants_puts: bool
    wants_deletes: bool
    # Only events after this revision carry `prev_kv`. If the field is None, no event carries it.
    prev_kv_after: int | None


class EventBatch(NamedTuple):
    """The events of consecutive revisions."""

    events: list[Event]
    # This is the first revision that the batch does not cover.
    next_revision: int


def read_events(
    keyspace: KeySpace, selection: Selection, first: int, last: int
) -> Steps[EventBatch]:
    """Read the revisions from `first` on: up to `last`, or until the response is full.

    The caller has pinned `first`. A batch may be empty although later revisions have events.
    """
    start, end = selection.interval
    changes: Iterable[tuple[list[KeyValue], int]]
    if is_single_key(selection.interval):
        versions = keyspace.changes_of(start, first, last)
        changes = [(versions, 1)]
        if len(versions) == BATCH:
            last = versions[-1].mod_revision
    else:
        last = min(last, first + READ_REVISIONS - 1)
        changes = keyspace.changes_in(start, end, first, last)
    events: list[Event] = []
    size_bytes = revision_count = revision = 0
    meter = Meter()
    for records, cost_us in changes:
        if meter.spend(cost_us):
            yield
        for record in records:
            if record.mod_revision != revision:
                revision = record.mod_revision
                if size_bytes >= RESPONSE_BYTES or revision_count == RESPONSE_REVISIONS:
                    return EventBatch(events, next_revision=revision)
                revision_count += 1
            if selection.wants_puts if record.version else selection.wants_deletes:
                event = _event(keyspace, record, selection.prev_kv_after)
                events.append(event)
                size_bytes += _size_of(event)
            if meter.spend(EVENT_COST_US):
                yield
    return EventBatch(events, next_revision=max(first, last + 1))


def fragments(response: WatchResponse, max_bytes: int) -> Steps[list[WatchResponse]]:
    """Split a response between its events. All parts but the last are marked as fragments.

    Only a part with a single event can exceed `max_bytes`. The header of a fragment has the last
    revision that it completes, so that a client that resumes after it misses nothing.
    """
    parts: list[WatchResponse] = []
    events: list[Event] = []
    size_bytes, meter = 0, Meter()
    for event in response.events:
        size_bytes += _size_of(event)
        if size_bytes > max_bytes and events:
            assert event.kv is not None
            header = header_at(event.kv.mod_revision - 1)
            parts.append(response._replace(header=header, events=events, fragment=True))
            events, size_bytes = [], _size_of(event)
        events.append(event)
        if meter.spend(1):
            yield
    return [*parts, response._replace(events=events)]


def may_be_kept(events: Sequence[Event]) -> bool:
    """True if the events are few and small enough to be kept for the next watcher."""
    return len(events) <= SHARED_EVENTS and sum(_size_of(each) for each in events) <= SHARED_BYTES


def _event(keyspace: KeySpace, record: KeyValue, prev_kv_after: int | None) -> Event:
    previous = None
    if prev_kv_after is not None and record.mod_revision > prev_kv_after:
        previous = keyspace.index.get(record.key, record.mod_revision - 1)
    kind = PUT if record.version else DELETE
    return new_message(Event, (kind, record, previous))


def _size_of(event: Event) -> int:
    size_bytes = 0
    for record in (event.kv, event.prev_kv):
        if record is not None:
            size_bytes += len(record.key) + len(record.value) + EVENT_OVERHEAD_BYTES
    return size_bytes

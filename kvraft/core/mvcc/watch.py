"""Watches as cursors into the history: no watcher has a queue, however slow its client is.

The hub reads each new revision once, and marks the watchers that it concerns as behind. A session
(one Watch stream) reads their events from the history when its client can take them. A watcher
whose next revision has been compacted away is canceled.

Invariants: unless the hub is marking, a watcher that is not behind has been given all its events up
to `WatchHub.revision`; none has been given a later one; a response never holds part of a revision,
unless it is a fragment.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from kvraft.core.mvcc import errors, messages
from kvraft.core.mvcc.index import interval_end, prefix_end
from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.messages import (
    Event,
    KeyValue,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
    header_at,
)
from kvraft.core.mvcc.slices import BATCH, Meter, Steps
from kvraft.lib.protobuf import new_message

MAX_WATCHERS: Final = 100_000  # per member; each takes about 0.7 KB
MAX_WATCH_KEY_BYTES: Final = 64 << 20  # the keys of all watchers: 600 bytes for each
FEW_WATCHERS: Final = 64  # a stream with fewer may exceed these limits by a fifth, despite a flood
RESPONSE_REVISIONS: Final = 1000  # of one response, as in etcd
READ_REVISIONS: Final = 1 << 16  # searched for one response, while the stream's other watchers wait
RESPONSE_BYTES: Final = 512 << 10  # no further revision is added; clients accept 4 MiB by default
SHARED_EVENTS: Final = 16  # of the last read, which are kept for the next watcher
EVENT_OVERHEAD_BYTES: Final = 64  # an upper limit for the encoding beside keys and values

NO_WATCH: Final = -1
_NO_RESPONSE: Final = WatchResponse()

Interval = tuple[bytes, bytes | None]


class Watcher:
    def __init__(
        self, session: WatchSession, watch_id: int, request: WatchCreateRequest, keyspace: KeySpace
    ) -> None:
        key = request.key or b"\0"
        self.session = session
        self.id = watch_id
        self.interval: Interval = key, interval_end(key, request.range_end)
        self.key_bytes = len(key) + len(request.range_end)
        self.is_single_key = self.interval[1] == key + b"\0"
        self.wants_puts = messages.PUT not in request.filters
        self.wants_deletes = messages.DELETE not in request.filters
        self.wants_prev_kv = request.prev_kv
        self.wants_progress = request.progress_notify
        self.allows_fragments = request.fragment
        self.next_revision = request.start_revision or keyspace.revision + 1
        self.compacted = keyspace.compacted  # events of that revision have no previous value
        # Watchers with equal selections get equal events.
        self.selection: object = (
            *(self.interval, self.wants_puts, self.wants_deletes),
            self.compacted if request.prev_kv else -1,
        )
        self.is_behind = False
        self.behind_until = 0  # no later revision that has been dispatched concerns it
        self.is_idle = True  # it has had no event since the last progress notification


class _Read:
    """The events that a watcher has got from the revisions `first` to `last`."""

    def __init__(self, watcher: Watcher, first: int, last: int, events: list[Event]) -> None:
        self.selection = watcher.selection
        self.first = first
        self.last = last
        self.events = events
        self.next_revision = watcher.next_revision
        self._response = _NO_RESPONSE
        self._watch_id = self._revision = -1  # of that response

    def response(self, watch_id: int, revision: int) -> WatchResponse:
        """Return the events as a response; the last one again, if it is equal."""
        if watch_id != self._watch_id or revision != self._revision:
            self._watch_id, self._revision = watch_id, revision
            self._response = WatchResponse(header_at(revision), watch_id, events=self.events)
        return self._response

    def suits(self, watcher: Watcher) -> bool:
        return (
            self.first == watcher.next_revision
            and self.last == watcher.behind_until
            and self.selection == watcher.selection
        )


class WatchHub:
    """The watchers of one member, by the keys that they cover."""

    def __init__(self, keyspace: Callable[[], KeySpace]) -> None:
        """`keyspace` returns the current key space, which a snapshot may replace."""
        self.keyspace = keyspace
        self.revision = keyspace().revision  # the last one that was dispatched
        self.is_marking = False  # some watchers do not yet know that they are behind
        self.watcher_count = 0
        self.short_from = 0  # from this revision on, at most a batch of records was dispatched
        self.last_read: _Read | None = None  # the watchers of an interval read one after another
        self._key_bytes = 0
        self._groups: dict[Interval, dict[Watcher, None]] = {}
        # Those of several keys, by the prefix that all their keys share; these by their length.
        self._prefixes: dict[int, dict[bytes, dict[Interval, None]]] = {}
        self._abandoned: list[Watcher] = []  # of closed sessions; `dispatch` removes them
        self._late: list[Watcher] | None = None  # added during the current dispatch
        self._awaiting_progress: dict[WatchSession, None] = {}

    def has_room(self, watcher: Watcher, session_watchers: int) -> bool:
        factor = 1.2 if session_watchers < FEW_WATCHERS else 1.0
        return (
            self.watcher_count < factor * MAX_WATCHERS
            and self._key_bytes + watcher.key_bytes <= factor * MAX_WATCH_KEY_BYTES
        )

    def add(self, watcher: Watcher) -> None:
        interval = watcher.interval
        self.watcher_count += 1
        self._key_bytes += watcher.key_bytes
        self._groups.setdefault(interval, {})[watcher] = None
        if not watcher.is_single_key:
            prefix = _shared_prefix(interval)
            self._prefixes.setdefault(len(prefix), {}).setdefault(prefix, {})[interval] = None
        if self._late is not None:
            self._late.append(watcher)

    def remove(self, watcher: Watcher) -> None:
        interval = watcher.interval
        self.watcher_count -= 1
        self._key_bytes -= watcher.key_bytes
        del self._groups[interval][watcher]
        if self._groups[interval]:
            return
        del self._groups[interval]
        if not watcher.is_single_key:
            prefix = _shared_prefix(interval)
            prefixes = self._prefixes[len(prefix)]
            del prefixes[prefix][interval]
            if not prefixes[prefix]:
                del prefixes[prefix]
            if not prefixes:
                del self._prefixes[len(prefix)]

    def abandon(self, watchers: list[Watcher]) -> None:
        """Remove a few watchers at once, and leave the others to `dispatch`."""
        self._abandoned += watchers[FEW_WATCHERS:]
        for watcher in watchers[:FEW_WATCHERS]:
            self.remove(watcher)

    def wake_after_dispatch(self, session: WatchSession) -> None:
        self._awaiting_progress[session] = None

    def needs_dispatch(self) -> bool:
        """True if `dispatch` has work. Without watchers, this call does it all."""
        if not (self._groups or self._awaiting_progress or self._late is not None):
            self.revision = self.keyspace().revision
        return self.revision < self.keyspace().revision or bool(self._abandoned)

    def dispatch(self) -> Steps[None]:
        """Mark the watchers of the new revisions as behind, and wake their sessions."""
        meter = Meter()
        for _ in range(min(len(self._abandoned), 8 * BATCH)):  # more would delay the events
            self.remove(self._abandoned.pop())
            if meter.spend(4):
                yield
        keyspace = self.keyspace()
        first, last = self.revision + 1, keyspace.revision
        late: list[Watcher] = []
        self._late, self.short_from = late, last + 1
        try:
            if first < keyspace.oldest:
                matches = dict.fromkeys(self._groups, (first, last))
            else:
                matches = yield from self._match(keyspace, first, last, meter)
        finally:
            self._late = None
        sessions: dict[WatchSession, None] = {}
        self.revision, self.is_marking = last, True
        _mark_behind(late, first, last, sessions)  # first: `matches` may lack earlier revisions
        for interval, (earliest, latest) in matches.items():
            watchers = list(self._groups.get(interval, ()))
            for start in range(0, len(watchers), BATCH):
                batch = watchers[start : start + BATCH]
                _mark_behind(batch, earliest, latest, sessions)
                if meter.spend(1 + len(batch)):
                    yield
        self.is_marking = False
        sessions.update(self._awaiting_progress)
        self._awaiting_progress = {}
        for session in sessions:
            session.wake()
            if meter.spend(10):
                yield

    def _match(
        self, keyspace: KeySpace, first: int, last: int, meter: Meter
    ) -> Steps[dict[Interval, tuple[int, int]]]:
        """Return the watched intervals that have changed, with their first and last revisions."""
        matches: dict[Interval, tuple[int, int]] = {}
        count = 0
        keyspace.pin(first)
        try:
            for records in keyspace.changes(first, last):
                count += len(records)
                for record in records:
                    key, revision = record.key, record.mod_revision
                    only_key: Interval = key, key + b"\0"
                    changed = [only_key] if only_key in self._groups else []
                    compared = len(self._prefixes)
                    for length, prefixes in self._prefixes.items():
                        for start, end in prefixes.get(key[:length], ()):
                            compared += 1
                            if start <= key and (end is None or key < end):
                                changed.append((start, end))
                    for interval in changed:
                        matches[interval] = matches.get(interval, (revision, 0))[0], revision
                    if meter.spend(1 + compared // 4):
                        yield
        finally:
            keyspace.unpin(first)
        if count <= BATCH:
            self.short_from = first
        return matches


def _shared_prefix(interval: Interval) -> bytes:
    start, end = interval
    if end == prefix_end(start):
        return start
    length = 0 if end is None else min(len(start), len(end))
    difference = int.from_bytes(start[:length], "big") ^ int.from_bytes(
        (end or b"")[:length], "big"
    )
    return start[: length - (difference.bit_length() + 7) // 8]


def _mark_behind(
    watchers: Iterable[Watcher], first: int, last: int, sessions: dict[WatchSession, None]
) -> None:
    for watcher in watchers:
        watcher.behind_until = max(watcher.behind_until, last)
        if not watcher.is_behind and watcher.session.has(watcher):
            watcher.next_revision = max(watcher.next_revision, first)
            watcher.session.mark_behind(watcher)
            sessions[watcher.session] = None


class WatchSession:
    """One Watch stream. Its owner calls one method at a time, and sends the responses in order."""

    def __init__(self, hub: WatchHub, wake: Callable[[], None], max_message_bytes: int) -> None:
        """`wake` is called when `has_work` may have become true."""
        self.wake = wake
        self._hub = hub
        self._max_message_bytes = max_message_bytes
        self._watchers: dict[int, Watcher] = {}
        # Served in turn. A plain dict finds its first item by skipping all the deleted ones.
        self._behind: OrderedDict[Watcher, None] = OrderedDict()
        self._next_id = 0
        self._progress_revision = 0  # a progress request waits until this has been delivered

    def close(self) -> None:
        """The hub may need a dispatch afterwards."""
        self._hub.abandon(list(self._watchers.values()))
        self._watchers.clear()
        self._behind.clear()

    def has(self, watcher: Watcher) -> bool:
        return self._watchers.get(watcher.id) is watcher

    def mark_behind(self, watcher: Watcher) -> None:
        watcher.is_behind = True
        self._behind[watcher] = None

    def _remove(self, watcher: Watcher) -> None:
        del self._watchers[watcher.id]
        self._behind.pop(watcher, None)
        self._hub.remove(watcher)

    # --- requests --------------------------------------------------------------------------

    def handle(self, request: WatchRequest) -> list[WatchResponse]:
        keyspace = self._hub.keyspace()
        if request.create_request is not None:
            return self._create(request.create_request, keyspace)
        if request.cancel_request is not None:
            watcher = self._watchers.get(request.cancel_request.watch_id)
            if watcher is not None:
                self._remove(watcher)
                return [WatchResponse(header_at(keyspace.revision), watcher.id, canceled=True)]
        elif request.progress_request is not None:
            self._progress_revision = keyspace.revision
        return []

    def _create(self, request: WatchCreateRequest, keyspace: KeySpace) -> list[WatchResponse]:
        header = header_at(keyspace.revision)
        while self._next_id in self._watchers:
            self._next_id += 1
        watcher = Watcher(self, request.watch_id or self._next_id, request, keyspace)
        start, end = watcher.interval
        if request.start_revision < 0:
            reason = errors.COMPACTED[1]
        elif end is not None and end <= start:
            reason = "mvcc: watcher range is empty"
        elif watcher.id in self._watchers:
            reason = "mvcc: duplicate watch ID provided on the WatchStream"
        elif not self._hub.has_room(watcher, len(self._watchers)):
            reason = "kvraft: this member has too many watchers; watch prefixes, not single keys"
        else:
            reason = ""
        if reason:
            return [WatchResponse(header, NO_WATCH, True, True, cancel_reason=reason)]
        if not request.watch_id:
            self._next_id += 1
        created = WatchResponse(header, watcher.id, created=True)
        if watcher.next_revision < keyspace.compacted:
            return [created, _compacted(watcher, keyspace)]
        self._watchers[watcher.id] = watcher
        self._hub.add(watcher)
        if watcher.next_revision <= self._hub.revision:
            watcher.behind_until = self._hub.revision
            self.mark_behind(watcher)
        return [created]

    def watchers(self) -> list[Watcher]:
        return list(self._watchers.values())

    # --- events and progress ---------------------------------------------------------------

    def has_work(self) -> bool:
        """True if `next_responses` should be called."""
        hub = self._hub
        if self._progress_revision > (0 if hub.is_marking else hub.revision):
            hub.wake_after_dispatch(self)
            return bool(self._behind)
        return bool(self._behind or self._progress_revision)

    def has_short_work(self) -> bool:
        """True if a watcher is behind, and `next_responses` takes less than a slice."""
        for watcher in self._behind:
            return watcher.next_revision >= self._hub.short_from
        return False

    def next_responses(self) -> Steps[list[WatchResponse]]:
        """Return the next events of one watcher; if none is behind, the requested progress."""
        hub, keyspace = self._hub, self._hub.keyspace()
        if not self._behind:
            if hub.is_marking:
                return []
            self._progress_revision = 0
            if any(map(self._starts_in_future, self._watchers.values())):
                return []
            return [WatchResponse(header_at(hub.revision), NO_WATCH)]
        watcher = next(iter(self._behind))
        first = watcher.next_revision
        if first < keyspace.oldest:
            self._remove(watcher)
            return [_compacted(watcher, keyspace)]
        read = hub.last_read
        if read is None or not read.suits(watcher):
            last = watcher.behind_until
            keyspace.pin(first)
            try:
                events = yield from self._read_events(watcher, keyspace)
            finally:
                keyspace.unpin(first)
            read = _Read(watcher, first, last, events)
            hub.last_read = read if len(events) <= SHARED_EVENTS else None
        self._advance(watcher, read)
        if not read.events:
            return []
        response = read.response(watcher.id, hub.revision)
        if not watcher.allows_fragments:
            return [response]
        return (yield from _fragments(response, self._max_message_bytes))

    def next_shared_response(self) -> WatchResponse | None:
        """As `next_responses`, if another watcher has just read the same events; else None."""
        read = self._hub.last_read
        if read is None or not read.events or not self._behind:
            return None
        watcher = next(iter(self._behind))
        if watcher.allows_fragments or not read.suits(watcher):
            return None
        self._advance(watcher, read)
        return read.response(watcher.id, self._hub.revision)

    def _advance(self, watcher: Watcher, read: _Read) -> None:
        watcher.next_revision = read.next_revision
        watcher.is_idle = watcher.is_idle and not read.events
        del self._behind[watcher]
        watcher.is_behind = False
        if watcher.next_revision <= watcher.behind_until:
            self.mark_behind(watcher)

    def _read_events(self, watcher: Watcher, keyspace: KeySpace) -> Steps[list[Event]]:
        """Read whole revisions, and advance the watcher past them."""
        start, end = watcher.interval
        first, last = watcher.next_revision, watcher.behind_until
        batches: Iterable[tuple[list[KeyValue], int]]
        if watcher.is_single_key:
            own = keyspace.changes_of(start, first, last)
            batches = [(own, 1)]
            if len(own) == BATCH:
                last = own[-1].mod_revision
        else:
            last = min(last, first + READ_REVISIONS - 1)
            batches = keyspace.changes_in(start, end, first, last)
        events: list[Event] = []
        size, revisions, current, meter = 0, 0, 0, Meter()
        for records, cost_us in batches:
            if meter.spend(cost_us):
                yield
            for record in records:
                if record.mod_revision != current:
                    if size >= RESPONSE_BYTES or revisions == RESPONSE_REVISIONS:
                        watcher.next_revision = record.mod_revision
                        return events
                    current, revisions = record.mod_revision, revisions + 1
                if watcher.wants_puts if record.version else watcher.wants_deletes:
                    events.append(_event(watcher, record, keyspace))
                    size += _size_of(events[-1])
                if meter.spend(2):
                    yield
        watcher.next_revision = max(first, last + 1)
        return events

    def progress_notifications(self) -> list[WatchResponse]:
        """Return a response for each watcher that wants one and was idle since the last call."""
        responses = []
        for watcher in self._watchers.values():
            may_be_behind = watcher.is_behind or self._hub.is_marking
            caught_up = not (may_be_behind or self._starts_in_future(watcher))
            if watcher.wants_progress and watcher.is_idle and caught_up:
                responses.append(WatchResponse(header_at(self._hub.revision), watcher.id))
            watcher.is_idle = True
        return responses

    def _starts_in_future(self, watcher: Watcher) -> bool:
        """If so, a progress response would make its client resume too early."""
        return watcher.next_revision > self._hub.revision + 1


def _compacted(watcher: Watcher, keyspace: KeySpace) -> WatchResponse:
    header = header_at(keyspace.revision)
    return WatchResponse(header, watcher.id, canceled=True, compact_revision=keyspace.compacted)


def _event(watcher: Watcher, record: KeyValue, keyspace: KeySpace) -> Event:
    previous = None
    if watcher.wants_prev_kv and record.mod_revision > watcher.compacted:
        previous = keyspace.index.get(record.key, record.mod_revision - 1)
    kind = messages.PUT if record.version else messages.DELETE
    return new_message(Event, (kind, record, previous))


def _size_of(event: Event) -> int:
    size = 0
    for record in (event.kv, event.prev_kv):
        if record is not None:
            size += len(record.key) + len(record.value) + EVENT_OVERHEAD_BYTES
    return size


def _fragments(response: WatchResponse, max_bytes: int) -> Steps[list[WatchResponse]]:
    groups: list[list[Event]] = [[]]
    size, meter = 0, Meter()
    for event in response.events:
        size += _size_of(event)
        if size > max_bytes and groups[-1]:
            groups.append([])
            size = _size_of(event)
        groups[-1].append(event)
        if meter.spend(1):
            yield
    return [response._replace(events=group, fragment=group is not groups[-1]) for group in groups]

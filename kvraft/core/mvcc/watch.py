"""Watches as cursors into the history: no watcher has a queue, however slow its client is.

The hub *dispatches* each new revision once: it marks the watchers that the revision concerns as
behind. A session (one Watch stream) reads their events from the history when its client can take
them. A watcher whose next revision has been compacted away is canceled.

For example, a watcher of the key `a` is created at revision 4:

                                  hub.revision   next_revision   behind_until   is_behind
    created                            4               5              0            no
    5 puts b; dispatch                 5               5              0            no
    6 and 7 put a; dispatch            7               6              7            yes
    8 puts b, 9 puts a; dispatch       9               6              9            yes
    its session sends 6, 7 and 9       9              10              9            no

Invariants: unless the hub is marking, a watcher that is not behind has been given all its events up
to `WatchHub.revision`; none has been given a later one; a response never holds part of a revision,
unless it is a fragment; a watcher has been given all its events up to the revision in the header of
its events or progress, since some clients resume after that.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from kvraft.core.mvcc import errors
from kvraft.core.mvcc.events import EventBatch, Selection, fragments, may_be_kept, read_events
from kvraft.core.mvcc.index import interval_end
from kvraft.core.mvcc.intervals import Interval, IntervalSet
from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.messages import (
    DELETE,
    PUT,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
    header_at,
)
from kvraft.core.mvcc.slices import BATCH, Meter, Steps

# A member has at most this many watchers, or fewer with little memory. Each takes about 0.7 KB.
MAX_WATCHERS: Final = 100_000
# The limit on the total size of a member's watched keys: 670 bytes for each of `MAX_WATCHERS`.
MAX_WATCH_KEY_BYTES: Final = 64 << 20
# A stream with fewer watchers than this may exceed the two limits above by `FEW_WATCHERS_FACTOR`,
# so that one greedy stream cannot lock out the others. A closing stream also removes up to
# `FEW_WATCHERS` of its watchers immediately; `dispatch` removes the rest.
FEW_WATCHERS: Final = 64
FEW_WATCHERS_FACTOR: Final = 1.2
REMOVE_COST_US: Final = 4  # of one watcher
# This is the estimated time to wake one session, which may send its events at once.
WAKE_COST_US: Final = 10

# A rejection carries this watch ID, and so does a progress response for the whole stream.
NO_WATCH: Final = -1


def watched_interval(request: WatchCreateRequest) -> Interval:
    """Return the keys that a request covers. As in etcd, an empty key stands for the least one."""
    key = request.key or b"\0"
    return key, interval_end(key, request.range_end)


def rejection(revision: int, reason: str) -> WatchResponse:
    """Return the response to a create request that creates no watcher."""
    header = header_at(revision)
    return WatchResponse(header, NO_WATCH, created=True, canceled=True, cancel_reason=reason)


class Watcher:
    """What one create request has asked for, and how far its events have been read."""

    def __init__(
        self, session: WatchSession, watch_id: int, request: WatchCreateRequest, keyspace: KeySpace
    ) -> None:
        self.session = session
        self.id = watch_id
        self.selection = Selection(
            watched_interval(request),
            wants_puts=PUT not in request.filters,
            wants_deletes=DELETE not in request.filters,
            # The values before the compacted revision may be gone already.
            prev_kv_after=keyspace.compacted if request.prev_kv else None,
        )
        self.key_bytes = max(1, len(request.key)) + len(request.range_end)
        self.wants_progress = request.progress_notify
        self.allows_fragments = request.fragment
        self.next_revision = request.start_revision or keyspace.revision + 1
        self.is_behind = False
        # The last dispatched revision that may have an event for this watcher.
        self.behind_until = 0
        # The watcher is idle if it has had no event since the last round of progress notifications.
        self.is_idle = True


class _Read:
    """The result of reading the revisions from `first` to `last`, which watchers can share."""

    def __init__(self, selection: Selection, first: int, last: int, batch: EventBatch) -> None:
        self.batch = batch
        self._selection = selection
        self._first = first
        self._last = last
        # The last response is cached, together with its watch ID and revision.
        self._response: WatchResponse | None = None
        self._watch_id = self._revision = 0

    def suits(self, watcher: Watcher) -> bool:
        """True if the watcher's own read would have the same result."""
        return (
            self._first == watcher.next_revision
            and self._last == watcher.behind_until
            and self._selection == watcher.selection
        )

    def response(self, watch_id: int, revision: int) -> WatchResponse:
        """Return the events as a response, which consecutive watchers with the same id share."""
        if self._response is None or watch_id != self._watch_id or revision != self._revision:
            self._watch_id, self._revision = watch_id, revision
            self._response = WatchResponse(header_at(revision), watch_id, events=self.batch.events)
        return self._response


class WatchHub:
    """The watchers of one member, by the keys that they cover.

    Its owner runs `dispatch` whenever `needs_dispatch` is true, and never two at once. The other
    methods are for sessions, which may call them between two slices of a dispatch.
    """

    def __init__(self, keyspace: Callable[[], KeySpace], max_watchers: int = MAX_WATCHERS) -> None:
        """`keyspace` returns the current key space, which a snapshot may replace."""
        self.keyspace = keyspace
        self.revision = keyspace().revision  # the last one that was dispatched
        # `is_marking` is true while `dispatch` marks watchers as behind. Until it is done, a
        # watcher may have unread events even though its `is_behind` is false.
        self.is_marking = False
        self.watcher_count = 0
        # The revisions from `short_from` to `revision` have at most `BATCH` records, so a watcher
        # can read them within one slice.
        self.short_from = self.revision + 1
        # The last read is cached, because watchers of the same keys usually need the same events.
        self.last_read: _Read | None = None
        self._share = min(1.0, max_watchers / MAX_WATCHERS)  # of both limits
        self._key_bytes = 0
        self._watchers: dict[Interval, dict[Watcher, None]] = {}
        self._intervals = IntervalSet()  # the keys of `_watchers`
        self._abandoned: list[Watcher] = []  # of closed sessions; `dispatch` removes them
        self._late: list[Watcher] | None = None  # added while a dispatch reads the history
        self._awaiting_progress: dict[WatchSession, None] = {}

    # --- for sessions ----------------------------------------------------------------------

    def has_room(self, watcher: Watcher, session_watchers: int) -> bool:
        """True if the member's limits allow this watcher in a session of `session_watchers`."""
        factor = self._share * (FEW_WATCHERS_FACTOR if session_watchers < FEW_WATCHERS else 1.0)
        return (
            self.watcher_count < factor * MAX_WATCHERS
            and self._key_bytes + watcher.key_bytes <= factor * MAX_WATCH_KEY_BYTES
        )

    def add(self, watcher: Watcher) -> None:
        """Register a watcher for the revisions after `revision`; its session reads earlier ones."""
        interval = watcher.selection.interval
        self.watcher_count += 1
        self._key_bytes += watcher.key_bytes
        if interval not in self._watchers:
            self._watchers[interval] = {}
            self._intervals.add(interval)
        self._watchers[interval][watcher] = None
        if self._late is not None:
            self._late.append(watcher)

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher that was added."""
        interval = watcher.selection.interval
        self.watcher_count -= 1
        self._key_bytes -= watcher.key_bytes
        del self._watchers[interval][watcher]
        if not self._watchers[interval]:
            del self._watchers[interval]
            self._intervals.remove(interval)

    def abandon(self, watchers: list[Watcher]) -> None:
        """Remove a few watchers at once, and leave the others to `dispatch`."""
        self._abandoned += watchers[FEW_WATCHERS:]
        for watcher in watchers[:FEW_WATCHERS]:
            self.remove(watcher)

    def wake_after_dispatch(self, session: WatchSession) -> None:
        """Wake a session once `revision` has advanced, even if none of its watchers is behind."""
        self._awaiting_progress[session] = None

    # --- for its owner ---------------------------------------------------------------------

    def needs_dispatch(self) -> bool:
        """True if `dispatch` has work. Without watchers, this call advances `revision` itself."""
        if not (self._watchers or self._awaiting_progress or self._late is not None):
            self.revision = self.keyspace().revision
            self.short_from = self.revision + 1
        return self.revision < self.keyspace().revision or bool(self._abandoned)

    def dispatch(self) -> Steps[None]:
        """Mark the watchers of the new revisions as behind, and wake their sessions."""
        meter = Meter()
        # Remove only some abandoned watchers per dispatch, because the new events wait meanwhile.
        for _ in range(min(len(self._abandoned), 8 * BATCH)):
            self.remove(self._abandoned.pop())
            if meter.spend(REMOVE_COST_US):
                yield
        keyspace = self.keyspace()
        first, last = self.revision + 1, keyspace.revision
        late: list[Watcher] = []
        self._late, self.short_from = late, last + 1
        try:
            if first < keyspace.oldest:
                # Some new revisions have already left the history, so treat all watchers as behind.
                matches = dict.fromkeys(self._watchers, (first, last))
            else:
                matches = yield from self._match(keyspace, first, last, meter)
        finally:
            self._late = None
        sessions: dict[WatchSession, None] = {}
        self.revision, self.is_marking = last, True
        # Mark the late watchers first, because `matches` may lack their earlier revisions.
        _mark_behind(late, first, last, sessions)
        for interval, (earliest, latest) in matches.items():
            watchers = list(self._watchers.get(interval, ()))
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
            if meter.spend(WAKE_COST_US):
                yield

    def _match(
        self, keyspace: KeySpace, first: int, last: int, meter: Meter
    ) -> Steps[dict[Interval, tuple[int, int]]]:
        """Return the watched intervals that have changed, with their first and last revisions."""
        matches: dict[Interval, tuple[int, int]] = {}
        record_count = 0
        keyspace.pin(first)
        try:
            for records in keyspace.changes(first, last):
                record_count += len(records)
                for record in records:
                    revision = record.mod_revision
                    intervals, cost_us = self._intervals.containing(record.key)
                    for interval in intervals:
                        earliest, _ = matches.get(interval, (revision, revision))
                        matches[interval] = earliest, revision
                    if meter.spend(cost_us):
                        yield
        finally:
            keyspace.unpin(first)
        if record_count <= BATCH:
            self.short_from = first
        return matches


def _mark_behind(
    watchers: Iterable[Watcher], first: int, last: int, to_wake: dict[WatchSession, None]
) -> None:
    """Note that watchers may have events in these revisions, and none just before them."""
    for watcher in watchers:
        watcher.behind_until = max(watcher.behind_until, last)
        if not watcher.is_behind and watcher.session.has(watcher):
            watcher.next_revision = max(watcher.next_revision, first)
            watcher.session.mark_behind(watcher)
            to_wake[watcher.session] = None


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
        # A progress request waits until the events up to this revision are sent. The value is 0 if
        # no request is pending.
        self._progress_revision = 0

    def close(self) -> None:
        """Remove all watchers. The hub may need a dispatch afterwards."""
        self._hub.abandon(self.watchers())
        self._watchers.clear()
        self._behind.clear()

    def watchers(self) -> list[Watcher]:
        """Return the current watchers, oldest first."""
        return list(self._watchers.values())

    def has(self, watcher: Watcher) -> bool:
        """False once a watcher is canceled, even if another has taken its id."""
        return self._watchers.get(watcher.id) is watcher

    def mark_behind(self, watcher: Watcher) -> None:
        """Queue a watcher for `next_responses`, after those that are behind already."""
        watcher.is_behind = True
        self._behind[watcher] = None

    def _remove(self, watcher: Watcher) -> None:
        del self._watchers[watcher.id]
        self._behind.pop(watcher, None)
        self._hub.remove(watcher)

    # --- requests --------------------------------------------------------------------------

    def handle(self, request: WatchRequest) -> list[WatchResponse]:
        """Return the immediate responses to a request. Events and progress become work."""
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
        while self._next_id in self._watchers:
            self._next_id += 1
        watcher = Watcher(self, request.watch_id or self._next_id, request, keyspace)
        if reason := self._reason_to_reject(watcher):
            return [rejection(keyspace.revision, reason)]
        if not request.watch_id:
            self._next_id += 1
        created = WatchResponse(header_at(keyspace.revision), watcher.id, created=True)
        if watcher.next_revision < keyspace.compacted:
            return [created, _canceled_as_compacted(watcher, keyspace)]
        self._watchers[watcher.id] = watcher
        self._hub.add(watcher)
        if watcher.next_revision <= self._hub.revision:
            watcher.behind_until = self._hub.revision
            self.mark_behind(watcher)
        return [created]

    def _reason_to_reject(self, watcher: Watcher) -> str:
        start, end = watcher.selection.interval
        if watcher.next_revision < 0:
            _, message = errors.COMPACTED
            return message
        if end is not None and end <= start:
            return "mvcc: watcher range is empty"
        if watcher.id in self._watchers:
            return "mvcc: duplicate watch ID provided on the WatchStream"
        if not self._hub.has_room(watcher, len(self._watchers)):
            return "kvraft: this member has too many watchers; watch prefixes, not single keys"
        return ""

    # --- events ----------------------------------------------------------------------------

    def has_work(self) -> bool:
        """True if `next_responses` should be called. If not, `wake` announces further work."""
        hub = self._hub
        if self._progress_revision > (0 if hub.is_marking else hub.revision):
            hub.wake_after_dispatch(self)
            return bool(self._behind)
        return bool(self._behind or self._progress_revision)

    def has_short_work(self) -> bool:
        """True if a watcher is behind, and `next_responses` takes less than a slice."""
        return bool(self._behind) and self._next_watcher().next_revision >= self._hub.short_from

    def next_responses(self) -> Steps[list[WatchResponse]]:
        """Return the next events of one watcher; if none is behind, the requested progress.

        Requires `has_work`. The result may be empty, or cancel the watcher as compacted. It has
        several responses only if they are fragments.
        """
        if not self._behind:
            return self._requested_progress()
        hub, keyspace, watcher = self._hub, self._hub.keyspace(), self._next_watcher()
        first, last = watcher.next_revision, watcher.behind_until
        if first < keyspace.oldest:
            self._remove(watcher)
            return [_canceled_as_compacted(watcher, keyspace)]
        read = hub.last_read
        if read is None or not read.suits(watcher):
            keyspace.pin(first)
            try:
                batch = yield from read_events(keyspace, watcher.selection, first, last)
            finally:
                keyspace.unpin(first)
            read = _Read(watcher.selection, first, last, batch)
            hub.last_read = read if may_be_kept(batch.events) else None
        self._advance(watcher, read.batch)
        if not read.batch.events:
            return []
        response = read.response(watcher.id, self._complete_revision(watcher))
        if not watcher.allows_fragments:
            return [response]
        return (yield from fragments(response, self._max_message_bytes))

    def next_shared_response(self) -> WatchResponse | None:
        """As `next_responses`, if another watcher has just read the same events; else None.

        When a change goes to many watchers, this spares all but the first a generator.
        """
        read = self._hub.last_read
        if read is None or not read.batch.events or not self._behind:
            return None
        watcher = self._next_watcher()
        if watcher.allows_fragments or not read.suits(watcher):
            return None
        self._advance(watcher, read.batch)
        return read.response(watcher.id, self._complete_revision(watcher))

    def _complete_revision(self, watcher: Watcher) -> int:
        """Return the revision up to which a watcher that has just advanced has all its events."""
        may_be_behind = watcher.is_behind or self._hub.is_marking
        return watcher.next_revision - 1 if may_be_behind else self._hub.revision

    def _next_watcher(self) -> Watcher:
        return next(iter(self._behind))

    def _advance(self, watcher: Watcher, batch: EventBatch) -> None:
        """Move a watcher past a batch. If it is still behind, the others have their turn first."""
        watcher.next_revision = batch.next_revision
        if batch.events:
            watcher.is_idle = False
        if watcher.next_revision <= watcher.behind_until:
            self._behind.move_to_end(watcher)
        else:
            del self._behind[watcher]
            watcher.is_behind = False

    # --- progress --------------------------------------------------------------------------

    def _requested_progress(self) -> list[WatchResponse]:
        if self._hub.is_marking:
            return []
        self._progress_revision = 0
        if any(map(self._starts_in_future, self._watchers.values())):
            return []
        return [WatchResponse(header_at(self._hub.revision), NO_WATCH)]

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
        """True if it starts at a future revision; progress would make its client resume early."""
        return watcher.next_revision > self._hub.revision + 1


def _canceled_as_compacted(watcher: Watcher, keyspace: KeySpace) -> WatchResponse:
    header = header_at(keyspace.revision)
    return WatchResponse(header, watcher.id, canceled=True, compact_revision=keyspace.compacted)

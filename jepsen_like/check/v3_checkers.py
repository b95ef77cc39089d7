"""Checks a `v3_history.V3History`, from the simulator, real members or etcd: call `check`.

Revisions give the serial order, so nothing is searched for. The watches of all keys say what each
revision changed, and the model must agree with every response at the revision in its header. With
the real-time check, that is strict serializability.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from itertools import accumulate
from typing import Any, Final

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.check.v3_history import ALL_KEYS, NEVER, Call, V3History, Watch
from jepsen_like.check.v3_model import Execution, Revisions, covers
from kvraft.core.mvcc.messages import (
    DELETE,
    PUT,
    DeleteRangeResponse,
    Event,
    KeyValue,
    PutResponse,
    RangeRequest,
    ResponseHeader,
    TxnRequest,
    TxnResponse,
    WatchCreateRequest,
    WatchResponse,
)

KV_METHODS: Final = ("Range", "Put", "DeleteRange", "Txn")


def check(
    history: V3History,
    *,
    early_ns: int = 0,
    late_ns: int = NEVER,
    on_missing_prev_kv: Callable[[], None] = lambda: None,
) -> list[CheckResult]:
    """Run all checkers.

    A lease may expire `early_ns` before its TTL has passed, if clocks are faulty. Its keys must be
    gone from the last linearizable call if that began `late_ns` after the TTL had passed.
    `on_missing_prev_kv` is called for each event whose `prev_kv` a compaction may have removed.
    """
    checker = _Checker(history, early_ns, late_ns, on_missing_prev_kv)
    if checker.revisions.last < checker.newest:
        text = f"no watch of all keys received revision {checker.revisions.last + 1}"
        return [CheckResult(Verdict.UNKNOWN, text, "v3 coverage")]
    return [
        CheckResult.of(checker.check_watches, "v3 watches"),
        CheckResult.of(checker.check_responses, "v3 transactions"),
        CheckResult.of(checker.check_real_time, "v3 real time"),
        CheckResult.of(checker.check_causes, "v3 changes"),
        CheckResult.of(checker.check_leases, "v3 leases"),
    ]


class _Checker:
    def __init__(
        self,
        history: V3History,
        early_ns: int,
        late_ns: int,
        on_missing_prev_kv: Callable[[], None],
    ) -> None:
        self._history, self._early_ns, self._late_ns = history, early_ns, late_ns
        self._on_missing_prev_kv = on_missing_prev_kv
        self._calls = [call for call in history.calls if call.method in KV_METHODS]
        self._answered = [call for call in self._calls if call.response is not None]
        self._compactions = [c for c in history.calls if c.method == "Compact" and not c.error]
        self._leases: dict[int, list[Call]] = {}
        for call in history.calls:
            if call.method.startswith("Lease"):
                lease = call.request.id or (call.response.id if call.response else 0)
                self._leases.setdefault(lease, []).append(call)
        seen = [(call.completed_ns, _revision(call)) for call in self._answered]
        changes: dict[int, list[KeyValue]] = {}
        for watch in history.watches:
            for at_ns, response in _joined(watch):
                received: dict[int, list[KeyValue]] = {}
                for record in _records(response):
                    received.setdefault(record.mod_revision, []).append(record)
                seen.append((at_ns, max(received, default=1)))
                if watch.request[:2] == ALL_KEYS and not watch.request.filters:
                    for revision, records in received.items():
                        changes[revision] = max(changes.get(revision, []), records, key=len)
        self.revisions = Revisions()
        while self.revisions.last + 1 in changes:
            self.revisions.append(changes[self.revisions.last + 1])
        seen = sorted([(-NEVER, 1), *seen])
        self._seen_ns = [at_ns for at_ns, _ in seen]
        self._seen = list(accumulate((revision for _, revision in seen), max))
        self.newest = self._seen[-1]

    def _seen_before(self, at_ns: int) -> int:
        """The newest revision that any client had seen."""
        return self._seen[bisect_left(self._seen_ns, at_ns) - 1]

    def _may_be_compacted(self, revision: int, at_ns: int) -> bool:
        return any(
            c.request.revision > revision and c.invoked_ns <= at_ns for c in self._compactions
        )

    # --- transactions ----------------------------------------------------------------------

    def check_responses(self) -> str:
        writers: dict[int, Call] = {}
        for call in self._answered:
            revision, wrote = _revision(call), _wrote(call.response)
            model = Execution(self.revisions, revision - wrote, call.request)
            if _bare(model.response) != _bare(call.response):
                raise Violation(f"the model responds differently: {model.response} to {call}")
            if wrote and model.changes != self.revisions.changes[revision]:
                changes = self.revisions.changes[revision]
                raise Violation(f"an acknowledged write is not in its revision: {call}, {changes}")
            if wrote and writers.setdefault(revision, call) is not call:
                raise Violation(f"two writes have one revision: {call}, {writers[revision]}")
        return f"the model agrees with {len(self._answered):,} responses"

    def check_real_time(self) -> str:
        for call in self._calls:
            if call.method == "LeaseKeepAlive":
                # As in etcd, a renewal's header has the member's own revision, which may lag.
                continue
            floor = self._seen_before(call.invoked_ns) if is_linearizable(call.request) else 0
            if call.response is not None and _revision(call) - _wrote(call.response) < floor:
                raise Violation(f"a stale response, after revision {floor} was seen: {call}")
            if call.method != "Range" or not (past := call.request.revision):
                continue
            if "future revision" in call.error and past <= floor:
                raise Violation(f"a past revision is rejected as a future one: {call}")
            if "compacted" in call.error and not self._may_be_compacted(past, call.completed_ns):
                raise Violation(f"a revision is compacted without a request: {call}")
            if call.response is not None and floor:
                for other in self._compactions:
                    if other.completed_ns < call.invoked_ns and past < other.request.revision:
                        raise Violation(f"a compacted revision was read: {call}")
        return f"the order of {len(self._calls):,} calls respects real time"

    def check_causes(self) -> str:
        """Each revision needs its own cause: a call that was not rejected, or a lease's end."""
        acknowledged = {_revision(call) for call in self._answered if _wrote(call.response)}
        unknown = [c for c in self._calls if c.completed_ns == NEVER and c.method != "Range"]
        causes: dict[int, list[object]] = {}
        assigned: dict[object, int] = {}

        def assign(revision: int, tried: set[object]) -> bool:
            """Bipartite matching: unlike puts, two deletes can have the same effect."""
            for cause in causes[revision]:
                if cause not in tried:
                    tried.add(cause)
                    if cause not in assigned or assign(assigned[cause], tried):
                        assigned[cause] = revision
                        return True
            return False

        for revision in sorted(set(range(2, self.newest + 1)) - acknowledged):
            changes = self.revisions.changes[revision]
            seen_ns = self._seen_ns[bisect_left(self._seen, revision)]
            causes[revision] = [
                call
                for call in unknown
                if call.invoked_ns <= seen_ns
                and _may_write(call.request, changes[0])
                and Execution(self.revisions, revision - 1, call.request).changes == changes
            ]
            lease = self._lease_ended_by(revision)
            if lease and self._may_have_ended(lease, seen_ns):
                causes[revision].append(lease)
            if not assign(revision, set()):
                if lease:
                    raise Violation(f"lease {lease} expired early, in revision {revision}")
                raise Violation(f"a change was rejected, repeated or never requested: {changes}")
        return f"{self.newest - 1:,} revisions, {len(causes):,} from leases or unknown outcomes"

    # --- leases ----------------------------------------------------------------------------

    def _lease_ended_by(self, revision: int) -> int:
        """The lease whose keys are exactly those that the revision deleted, or 0."""
        changes = self.revisions.changes[revision]
        old = self.revisions.get(changes[0].key, revision - 1)
        if old is None or not old.lease:
            return 0
        keys = [one.key for one in self.revisions.state(revision - 1) if one.lease == old.lease]
        return old.lease if changes == [KeyValue(key, 0, revision) for key in keys] else 0

    def _renewals(self, lease: int) -> list[Call]:
        """The acknowledged grant and renewals. All of them precede the lease's end."""
        calls = self._leases.get(lease, [])
        return [c for c in calls if c.method != "LeaseRevoke" and c.response and c.response.ttl > 0]

    def _may_have_ended(self, lease: int, at_ns: int) -> bool:
        for call in self._leases.get(lease, []):
            if call.method == "LeaseRevoke" and not call.error and call.invoked_ns <= at_ns:
                return True
        return all(
            call.invoked_ns + call.response.ttl * SECOND_NS - self._early_ns <= at_ns
            for call in self._renewals(lease)
        )

    def check_leases(self) -> str:
        linearizable = [call for call in self._answered if is_linearizable(call.request)]
        last = max(linearizable, key=lambda call: call.invoked_ns, default=None)
        remaining = {one.lease for one in self.revisions.state(_revision(last))} if last else set()
        for lease, calls in self._leases.items():
            renewals = self._renewals(lease)
            granted_ns = min((call.completed_ns for call in renewals), default=NEVER)
            for call in calls:
                gone = "lease not found" in call.error or (call.response and call not in renewals)
                if not gone or call.invoked_ns <= granted_ns:
                    continue
                if not self._may_have_ended(lease, call.completed_ns):
                    raise Violation(f"lease {lease} expired early: {call}")
                if any(renewal.invoked_ns > call.completed_ns for renewal in renewals):
                    raise Violation(f"lease {lease} was renewed after its end: {call}")
                if last and lease in remaining and last.invoked_ns > call.completed_ns:
                    raise Violation(f"lease {lease} has ended, but its keys remain: {call}")
            if last and lease in remaining and renewals:
                used_ns = max(
                    c.invoked_ns if c.completed_ns == NEVER else c.completed_ns for c in calls
                )
                if last.invoked_ns > used_ns + renewals[0].response.ttl * SECOND_NS + self._late_ns:
                    raise Violation(f"lease {lease} did not expire")
        return f"{len(self._leases):,} leases ended neither early nor late"

    # --- watches ---------------------------------------------------------------------------

    def check_watches(self) -> str:
        events = sum(map(self._check_watch, self._history.watches))
        return f"{len(self._history.watches):,} watches received exactly their {events:,} events"

    def _matching(self, request: WatchCreateRequest, first: int, last: int) -> list[KeyValue]:
        return [
            record
            for records in self.revisions.changes[first : last + 1]
            for record in records
            if covers(request, record.key) and _type(record) not in request.filters
        ]

    def _check_watch(self, watch: Watch) -> int:
        request, count = watch.request, 0
        # The events that are still to come begin at this revision.
        first = request.start_revision
        for at_ns, response in _joined(watch):
            assert response.header is not None
            where = f"{watch.client}, from revision {first} of {request}"
            if response.compact_revision and not (
                first < response.compact_revision
                and self._may_be_compacted(response.compact_revision - 1, at_ns)
            ):
                raise Violation(f"a watch is canceled without a compaction: {where}")
            if response.created or response.canceled:
                first = first or response.header.revision + 1
                continue
            received = _records(response)
            last = received[-1].mod_revision if received else response.header.revision
            expected = self._matching(request, first, last)
            if expected and not received:
                raise Violation(f"progress to revision {last} runs ahead of events: {where}")
            if last + 1 < first and not received:
                raise Violation(f"progress goes back to revision {last}: {where}")
            if received != expected:
                problem = _difference(received, expected)
                raise Violation(f"a watch {problem}: {where}: {received}, not {expected}")
            for event, record in zip(response.events, received, strict=True):
                before = record.mod_revision - 1
                old = self.revisions.get(record.key, before) if request.prev_kv else None
                if event.prev_kv is None and old and self._may_be_compacted(before, at_ns):
                    self._on_missing_prev_kv()
                    old = None
                if event != Event(_type(record), record, old):
                    raise Violation(f"an event has the wrong type or prev_kv: {where}: {event}")
            if unsent := self._matching(request, last + 1, response.header.revision):
                raise Violation(f"a header runs ahead of events: {where}: {unsent}")
            first, count = last + 1, count + len(received)
        if missing := self._matching(request, first, watch.reached_revision):
            raise Violation(f"a watch misses its last events: {watch.client}, {request}: {missing}")
        return count


def _difference(received: list[KeyValue], expected: list[KeyValue]) -> str:
    if received == expected[: len(received)]:
        return "splits a revision"
    if len(set(received)) < len(received) or not set(received) <= set(expected):
        return "repeats or invents an event"
    return "misses an event" if len(received) < len(expected) else "reorders events"


def _joined(watch: Watch) -> Iterator[tuple[int, WatchResponse]]:
    """The responses with their fragments joined, as a client library delivers them."""
    events: list[Event] = []
    for at_ns, response in watch.responses:
        events += response.events
        if not response.fragment:
            yield at_ns, response._replace(events=events)
            events = []


def _records(response: WatchResponse) -> list[KeyValue]:
    return [event.kv or KeyValue() for event in response.events]


def _type(record: KeyValue) -> int:
    return PUT if record.version else DELETE


def _revision(call: Call) -> int:
    return int(call.response.header.revision)


def operations(request: Any) -> list[Any]:
    """The ranges, puts and deletes in all branches."""
    if not isinstance(request, TxnRequest):
        return [request]
    inner = [one for op in (*request.success, *request.failure) for one in op if one is not None]
    return [operation for one in inner for operation in operations(one)]


def is_linearizable(request: Any) -> bool:
    return not all(isinstance(op, RangeRequest) and op.serializable for op in operations(request))


def _may_write(request: Any, record: KeyValue) -> bool:
    """A quick test that spares most executions of the model."""
    return not record.version or any(
        op[:2] == (record.key, record.value) for op in operations(request)
    )


def _wrote(response: Any) -> bool:
    if isinstance(response, TxnResponse):
        return any(_wrote(one) for op in response.responses for one in op)
    if isinstance(response, DeleteRangeResponse):
        return response.deleted > 0
    return isinstance(response, PutResponse)


def _bare(message: Any) -> Any:
    """A message without headers, and with one type for all sequences."""
    if isinstance(message, ResponseHeader):
        return None
    if isinstance(message, KeyValue) or not isinstance(message, (list, tuple)):
        return message
    return [_bare(part) for part in message]

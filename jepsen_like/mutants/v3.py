"""Mutants of the v3 store: transactions, watches, snapshots, the quota and permissions."""

from collections.abc import Iterator
from typing import Any, Final

from jepsen_like.mutants.mutant import Function, OneTest, SimRuns, define, replaces, wraps
from jepsen_like.mutants.situations import ROUGH, at
from kvraft.core.mvcc import errors, snapshot, watch
from kvraft.core.mvcc.auth import AuthStore
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.keyspace import KeySpace
from kvraft.core.mvcc.messages import DeleteRangeResponse, WatchResponse, header_at
from kvraft.core.mvcc.slices import Steps
from kvraft.core.mvcc.snapshot import MvccRestorer
from kvraft.core.mvcc.store import MvccStore
from kvraft.core.mvcc.transaction import Transaction
from kvraft.core.mvcc.watch import NO_WATCH, WatchHub, WatchSession
from kvraft.core.replica import membership
from kvraft.server.feed.reads import SourceReads

V3: Final = ROUGH._replace(
    clients=1, v3_clients=5, v3_slice_units=8, fault_every_ms=1000,
    digest_every=10_000,  # or the digest would catch most of these before the v3 checkers do
)  # fmt: skip
CALM: Final = V3._replace(faults=(), safety_ms=2_000)
FULL: Final = CALM._replace(v3_quota_bytes=20_000)

# --- activation --------------------------------------------------------------------------

EARLY_SNAPSHOT: Final = (
    at(100, "lose machine", member=3),
    at(200, "snapshot", members=[1, 2]),
    at(500, "kill", member=1, ms=100),
    at(500, "kill", member=2, ms=100),
)


@replaces(membership, "shows_new_cluster")
def _never_new(_: object) -> bool:
    return False


# --- transactions ------------------------------------------------------------------------


@wraps(KeySpace, "append")
def _visible_at_once(original: Function, keyspace: KeySpace, record: Any) -> None:
    original(keyspace, record)
    keyspace.commit(max(keyspace.revision, record.mod_revision))


@wraps(Transaction, "_execute")
def _compares_late(original: Function, txn: Transaction, request: Any, _: object) -> Steps[Any]:
    succeeded = yield from txn._compare_all(request.compare)
    return (yield from original(txn, request, iter([succeeded])))


@wraps(SourceReads, "add")
def _joins_round_in_flight(original: Function, reads: SourceReads, done: Function) -> None:
    if reads._round is None:
        original(reads, done)
    else:
        reads._round[done] = None


@wraps(KeySpace, "reclaim")
def _ignores_pins(original: Function, keyspace: KeySpace) -> Any:
    pins, keyspace._pins = keyspace._pins, {}
    more = original(keyspace)
    keyspace._pins = pins
    return more


# --- watches -----------------------------------------------------------------------------


@wraps(WatchSession, "next_responses")
def _splits_revisions(original: Function, session: WatchSession) -> Steps[list[WatchResponse]]:
    responses = yield from original(session)
    return [one._replace(fragment=False) for one in responses]


@wraps(watch, "read_events")
def _sorts_by_key(original: Function, *arguments: Any) -> Steps[Any]:
    batch = yield from original(*arguments)
    batch.events.sort(key=lambda event: (event.kv.mod_revision, event.kv.key))
    return batch


@wraps(WatchSession, "next_responses")
def _skips_compacted(original: Function, session: WatchSession) -> Any:
    for watcher in session._behind:
        watcher.next_revision = max(watcher.next_revision, session._hub.keyspace().oldest)
    return original(session)


@wraps(WatchSession, "_create")
def _resumes_early(original: Function, session: WatchSession, request: Any, keys: KeySpace) -> Any:
    if request.start_revision > keys.revision + 1:
        request = request._replace(start_revision=0)
    return original(session, request, keys)


@wraps(WatchSession, "_complete_revision")
def _newest_header(_original: Function, session: WatchSession, _watcher: Any) -> int:
    return session._hub.revision


@wraps(WatchSession, "handle")
def _progress_at_once(original: Function, session: WatchSession, request: Any) -> Any:
    if request.progress_request is None:
        return original(session, request)
    return [WatchResponse(header_at(session._hub.revision), NO_WATCH)]


@wraps(WatchHub, "__init__")
def _ignores_the_memory_limit(original: Function, hub: WatchHub, keyspace: Any, _: int) -> None:
    original(hub, keyspace)


# --- snapshots, the quota and permissions ------------------------------------------------


@wraps(snapshot, "_record_batches")
def _drops_last_deletion(
    original: Function, keys: KeySpace, first: int, last: int
) -> Iterator[Any]:
    for batch in original(keys, first, last):
        yield [record for record in batch if record.version or record.mod_revision > first]


@wraps(MvccRestorer, "_read_records")
def _restarts_versions(original: Function, restorer: MvccRestorer, rows: list[Any]) -> Any:
    compacted = restorer.store.keyspace.compacted
    changed = [[*row[:3], 1, *row[4:]] if row[2] < compacted else row for row in rows]
    return original(restorer, changed)


@wraps(MvccStore, "_check_quota")
def _ignores_the_write(original: Function, store: MvccStore, command: Any, added: int) -> None:
    original(store, command, min(added, 1))


@wraps(MvccStore, "apply")
def _applies_and_rejects(original: Function, store: MvccStore, *args: Any, **kwargs: Any) -> Any:
    outcome = original(store, *args, **kwargs)
    if store.alarms and isinstance(outcome, DeleteRangeResponse):
        return RpcError(*errors.NO_SPACE)
    return outcome


@replaces(MvccStore, "_change_alarm")
def _stays_armed(store: MvccStore, request: Any) -> list[Any]:
    return []


@wraps(KeySpace, "compact")
def _frees_nothing(original: Function, keyspace: KeySpace, revision: int) -> None:
    freed = keyspace._freed_bytes
    original(keyspace, revision)
    keyspace._freed_bytes = freed


@wraps(AuthStore, "put_role")
def _keeps_cached_ranges(original: Function, auth: AuthStore, role: Any) -> None:
    cached = dict(auth._ranges)
    original(auth, role)
    auth._ranges = cached


MUTANTS: Final = (
    define(
        "v3 write visible between slices",
        "Reads see the first changes of a transaction before its last slice.",
        _visible_at_once,
        SimRuns(
            CALM._replace(v3_clients=20, think_ms=10, snapshot_count=10_000),
            "model responds differently",
        ),
    ),
    define(
        "v3 nested compare sees writes",
        "A nested transaction compares with the writes of the outer one.",
        _compares_late,
        SimRuns(CALM, "model responds differently"),
    ),
    define(
        "v3 observer read joins a round",
        "An observer's linearizable read uses the reply to an earlier request.",
        _joins_round_in_flight,
        SimRuns(V3._replace(observers=2, faults=("slow observer",)), "a stale response"),
    ),
    define(
        "v3 compaction under a read",
        "A compaction frees records that a paused read still needs.",
        _ignores_pins,
        SimRuns(CALM._replace(snapshot_count=10_000), "wrong hash|responds differently|a watch"),
    ),
    define(
        "v3 watch splits a revision",
        "A large watch response is split without being marked as a fragment.",
        _splits_revisions,
        SimRuns(CALM, "splits a revision"),
    ),
    define(
        "v3 watch sorts by key",
        "The events of a revision are not in the order of its operations.",
        _sorts_by_key,
        SimRuns(CALM, "reorders events"),
    ),
    define(
        "v3 watch skips compacted events",
        "A watcher that a compaction has overtaken continues after it.",
        _skips_compacted,
        SimRuns(CALM, "misses an event"),
    ),
    define(
        "v3 watch resumes too early",
        "A watch that resumes at a lagging member starts at that member's revision.",
        _resumes_early,
        SimRuns(V3, "repeats or invents an event|progress goes back"),
    ),
    define(
        "v3 header ahead of events",
        "The response to a watcher that is still behind has the newest revision in its header.",
        _newest_header,
        SimRuns(CALM, "a header runs ahead of events"),
    ),
    define(
        "v3 progress ahead of events",
        "A progress request gets its response before the pending events.",
        _progress_at_once,
        SimRuns(CALM, "runs ahead of events"),
        origin="progress requests in etcd 3.4.23",
    ),
    define(
        "v3 compaction drops its deletion",
        "Snapshots and hashes omit a deletion at the compacted revision.",
        _drops_last_deletion,
        SimRuns(CALM, "wrong hash"),
        origin="watches from the compacted revision before etcd 3.5.18",
    ),
    define(
        "v3 snapshot restarts versions",
        "A restored key with a compacted history has version 1.",
        _restarts_versions,
        SimRuns(V3._replace(faults=("long partition",)), "wrong hash"),
    ),
    define(
        "v3 quota ignores the write",
        "The quota is compared with the size before the write.",
        _ignores_the_write,
        SimRuns(FULL, "exceed the quota"),
    ),
    define(
        "v3 quota error after the write",
        "A write is applied, and still gets the quota's error.",
        _applies_and_rejects,
        SimRuns(FULL, "a change was rejected"),
        origin="the quota of etcd 3.4",
    ),
    define(
        "v3 alarm stays armed",
        "Disarming the quota's alarm has no effect.",
        _stays_armed,
        SimRuns(FULL, "the alarms are"),
    ),
    define(
        "v3 compaction frees no quota",
        "Compacted records still count towards the quota.",
        _frees_nothing,
        SimRuns(FULL, "the store counts"),
    ),
    define(
        "v3 watchers ignore the memory limit",
        "A member with little memory accepts as many watchers as a large one.",
        _ignores_the_memory_limit,
        OneTest(
            "tests/core/mvcc/test_watch.py::test_a_lower_limit_applies_to_watchers_and_their_keys",
            "hub.watcher_count",
            (b"a", 100),
        ),
    ),
    define(
        "v3 stale permissions",
        "A member uses a role's old permissions until it restarts.",
        _keeps_cached_ranges,
        SimRuns(V3._replace(v3_auth=True), "stores of .* differ"),
    ),
    define(
        "v3 snapshot hides a new cluster",
        "After a restart from a snapshot, a new cluster waits for a member that never started.",
        _never_new,
        SimRuns(CALM, "no v3 write succeeded", script=EARLY_SNAPSHOT),
    ),
)

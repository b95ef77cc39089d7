"""Injects one anomaly of each kind into a recorded history; the right checker must find it.

The history is in `data/clean.jsonl`, recorded while leaders of a cluster of three were killed. The
same changes are injected at the same positions every time.
"""

import copy
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from jepsen_like.base import SECOND_NS
from jepsen_like.check import records
from jepsen_like.check.checkers import check_history
from jepsen_like.check.coverage import ReceivedEvent, Session, merge
from jepsen_like.check.explain import Explanation
from jepsen_like.check.history import Evidence, Operation, Outcome, Watch
from jepsen_like.check.replay import replay
from jepsen_like.check.result import Verdict
from kvraft.core.store.request import Op, Request
from tests.harness.check.perfect import hide

CLEAN = Path(__file__).parent / "data" / "clean.jsonl"

type Anomaly = Callable[[Evidence], None]
ANOMALIES: dict[str, tuple[Anomaly, str, str, str]] = {}


def anomaly(
    checker: str, words: str, verdict: str = Verdict.FAILED
) -> Callable[[Anomaly], Anomaly]:
    """Register an anomaly that `checker` must report with `words` in its text."""

    def add(function: Anomaly) -> Anomaly:
        ANOMALIES[function.__name__] = function, checker, words, verdict
        return function

    return add


def test_the_recorded_history_passes() -> None:
    found = check_history(records.load(CLEAN))
    assert [one for one in found if one.verdict != Verdict.PASSED] == []
    texts = {one.checker: one.text for one in found}
    explained = "181 changes explained, 19 of them of unknown outcome, and 15 expiries"
    assert texts["order"] == explained
    assert texts["sight"] == f"{204 - 181 - 15} of 204 changes are internal to the server"


# --- finding targets ---------------------------------------------------------------------


def request_of(operation: Operation) -> Request:
    assert operation.request is not None
    return operation.request


def middle(found: list[Any]) -> Any:
    assert found, "the recorded history has no suitable operation"
    return found[len(found) // 2]


def writes(evidence: Evidence, *ops: Op, outcome: Outcome = Outcome.OK) -> list[Operation]:
    return [
        operation
        for operation in evidence.operations
        if operation.outcome is outcome
        and operation.request is not None
        and operation.request.op in (ops or tuple(Op))
    ]


def reads(evidence: Evidence, *, quorum: bool) -> list[Operation]:
    return [
        operation
        for operation in evidence.operations
        if operation.request is None
        and operation.outcome is Outcome.OK
        and operation.quorum == quorum
        and operation.node_value is not None
    ]


def overwritten(evidence: Evidence, *, quorum: bool) -> Iterator[tuple[Operation, Operation]]:
    """A read, and an older write of the same key, that another one had followed before the read."""
    for read in reads(evidence, quorum=quorum):
        done = [
            write
            for write in writes(evidence, Op.SET)
            if write.node_path == read.node_path and write.ended_ns < read.invoked_ns
        ]
        if len(done) > 1 and done[0].index < read.index:
            yield read, done[0]


def everywhere(evidence: Evidence, index: int) -> Iterator[tuple[Session, int, ReceivedEvent]]:
    """An event in all sessions that show it: session, place, event."""
    for session in evidence.sessions:
        for place, seen in enumerate(session.events):
            if seen.change_index == index:
                yield session, place, seen


def put_event(evidence: Evidence, seen: ReceivedEvent) -> None:
    for session in evidence.sessions:
        if session.first_index <= seen.change_index <= session.last_index:
            session.events = sorted([*session.events, seen], key=lambda one: one.change_index)


def free_index(evidence: Evidence) -> int:
    """An index that the server used for itself, in sight of the watchers."""
    taken = {seen.change_index for session in evidence.sessions for seen in session.events}
    taken |= {operation.index for operation in writes(evidence)}
    last = max(session.last_index for session in evidence.sessions)
    return next(index for index in range(last - 1, 0, -1) if index not in taken)


def event_of(path: bytes, value: bytes, index: int) -> ReceivedEvent:
    node = {"key": path.decode(), "value": value.decode()}
    node |= {"modifiedIndex": index, "createdIndex": index}
    return ReceivedEvent(index, b"planted", {"action": "create", "node": node})


def unknown_but_seen(evidence: Evidence) -> Operation:
    values = {
        seen.document["node"].get("value", "").encode()
        for session in evidence.sessions
        for seen in session.events
    }
    found = [o for o in writes(evidence, outcome=Outcome.UNKNOWN) if request_of(o).value]
    return next(o for o in found if request_of(o).value in values)


def busy_stream(evidence: Evidence) -> Watch:
    return max((w for w in evidence.watches if w.stream), key=lambda watch: len(watch.events))


# --- responses to writes -------------------------------------------------------------------


@anomaly("order", "no watcher was shown")
def an_acknowledged_write_is_lost(evidence: Evidence) -> None:
    lost = middle(writes(evidence, Op.SET))
    for session, _, seen in list(everywhere(evidence, lost.index)):
        session.events.remove(seen)


@anomaly("order", "or it was applied twice")
def a_write_is_applied_twice(evidence: Evidence) -> None:
    done = middle(writes(evidence, Op.CREATE_IN_ORDER))
    index = free_index(evidence)
    path = done.node_path.rpartition(b"/")[0] + b"/%020d" % index
    put_event(evidence, event_of(path, done.node_value, index))


@anomaly("order", "or it was applied twice")
def a_write_of_unknown_outcome_is_applied_twice(evidence: Evidence) -> None:
    request, index = request_of(unknown_but_seen(evidence)), free_index(evidence)
    put_event(evidence, event_of(request.path, request.value, index))


@anomaly("order", "no client requested this change")
def a_value_appears_that_no_client_wrote(evidence: Evidence) -> None:
    put_event(evidence, event_of(b"/c/keys/k0", b"nobody's", free_index(evidence)))


@anomaly("order", "reported as failed, yet applied")
def a_failed_write_was_applied(evidence: Evidence) -> None:
    unknown_but_seen(evidence).outcome = Outcome.FAILED


@anomaly("order", "two writes with one index")
def two_writes_have_one_index(evidence: Evidence) -> None:
    one, other = writes(evidence, Op.SET)[:2]
    one.index = other.index


@anomaly("replay", "the model says Change")
def a_response_has_a_wrong_previous_value(evidence: Evidence) -> None:
    found = [o for o in writes(evidence, Op.SET) if o.previous is not None]
    middle(found).previous = (b"something else", 1)


@anomaly("replay", "watchers saw")
def an_event_shows_a_wrong_previous_value(evidence: Evidence) -> None:
    changed = middle([o for o in writes(evidence, Op.SET) if o.previous is not None])
    for _, _, seen in everywhere(evidence, changed.index):
        seen.document["prevNode"]["value"] = "something else"


@anomaly("replay", "COMPARE_FAILED")
def a_swap_succeeds_that_should_have_failed(evidence: Evidence) -> None:
    swap = middle([o for o in writes(evidence, Op.COMPARE_AND_SWAP) if request_of(o).prev_value])
    swap.request = request_of(swap)._replace(prev_value=b"something else")


@anomaly("replay", "the model says Change")
def a_swap_fails_that_should_have_succeeded(evidence: Evidence) -> None:
    """The swap is rejected although its condition matches the current version."""
    model = replay(Explanation(evidence.operations, merge(evidence.sessions)))
    swap = middle(
        [o for o in writes(evidence, outcome=Outcome.REFUSED) if o.error == "COMPARE_FAILED"]
    )
    node = model.at(request_of(swap).path, swap.index)
    assert node is not None
    swap.request = request_of(swap)._replace(prev_value=node.value or b"", prev_index=0)


@anomaly("replay", "KEY_EXISTS")
def a_create_succeeds_on_an_existing_key(evidence: Evidence) -> None:
    later = middle([o for o in writes(evidence, Op.SET) if o.previous is not None])
    later.request = request_of(later)._replace(op=Op.CREATE)
    later.action = "create"
    for session, place, seen in list(everywhere(evidence, later.index)):
        document = copy.deepcopy(seen.document) | {"action": "create"}
        session.events[place] = seen._replace(document=document)


@anomaly("real time", "began after another had ended")
def a_write_comes_before_one_that_had_ended(evidence: Evidence) -> None:
    done = middle(writes(evidence, Op.SET))
    done.invoked_ns += 3 * SECOND_NS
    done.ended_ns += 3 * SECOND_NS


@anomaly("real time", "began after another had ended")
def a_write_of_unknown_outcome_is_applied_before_it_began(evidence: Evidence) -> None:
    unknown_but_seen(evidence).invoked_ns += 3 * SECOND_NS


# --- reads -----------------------------------------------------------------------------


def make_a_read_stale(evidence: Evidence, *, quorum: bool) -> None:
    read, old = middle(list(overwritten(evidence, quorum=quorum)))
    read.index, read.node_value, read.node_modified = old.index, old.node_value, old.index


@anomaly("real time", "began after another had ended")
def a_quorum_read_is_stale(evidence: Evidence) -> None:
    make_a_read_stale(evidence, quorum=True)


@anomaly("registers", "the longest explanation")
def a_quorum_read_is_stale_and_its_index_hides_it(evidence: Evidence) -> None:
    read, old = middle(list(overwritten(evidence, quorum=True)))
    read.node_value = old.node_value


@anomaly("local reads", "began after another had ended")
def a_local_read_goes_back_in_time_on_its_member(evidence: Evidence) -> None:
    make_a_read_stale(evidence, quorum=False)


@anomaly("reads", "the model has Node")
def a_read_shows_another_value(evidence: Evidence) -> None:
    middle(reads(evidence, quorum=False)).node_value = b"something else"


@anomaly("reads", "the key exists")
def a_read_finds_nothing_where_a_key_is(evidence: Evidence) -> None:
    read = middle(reads(evidence, quorum=True))
    read.outcome, read.error, read.node_value = Outcome.REFUSED, "KEY_NOT_FOUND", None


@anomaly("reads", "listing")
def a_directory_lacks_a_child(evidence: Evidence) -> None:
    read = middle([o for o in evidence.operations if o.tree])
    here = read.node_path.count(b"/") + 1
    read.listing = sorted(path for path in read.tree if path.count(b"/") == here)
    read.listing.pop()
    read.tree = None


@anomaly("reads", "the model has None")
def a_deleted_tree_leaves_something_behind(evidence: Evidence) -> None:
    read = middle([o for o in evidence.operations if o.tree])
    read.tree[read.node_path + b"/orphan"] = (b"1", 1)


# --- directories -------------------------------------------------------------------------

SUBTREE = b"/c/tree/s000000"  # contains one key from index 67 on


def subtree_read(evidence: Evidence) -> Operation:
    return next(o for o in evidence.operations if o.tree and o.node_path == SUBTREE)


def subtree_update(evidence: Evidence) -> Operation:
    return next(o for o in writes(evidence, Op.UPDATE) if o.node_path.startswith(SUBTREE))


@anomaly("reads", "as None, the model has")
def a_subtree_lacks_a_key(evidence: Evidence) -> None:
    subtree_read(evidence).tree = {}


@anomaly("reads", "as (b'something else'")
def a_subtree_shows_another_value(evidence: Evidence) -> None:
    read = subtree_read(evidence)
    read.tree = {path: (b"something else", index) for path, (_, index) in read.tree.items()}


@anomaly("reads", "the key exists")
def a_subtree_is_gone(evidence: Evidence) -> None:
    read = subtree_read(evidence)
    read.outcome, read.error, read.tree = Outcome.REFUSED, "KEY_NOT_FOUND", None


@anomaly("reads", "the model has (None")
def a_key_has_no_directory_above_it(evidence: Evidence) -> None:
    del next(o for o in evidence.operations if o.node_path == b"/c/tree").tree[SUBTREE]


@anomaly("replay", "DIRECTORY_NOT_EMPTY")
def a_directory_is_deleted_although_not_empty(evidence: Evidence) -> None:
    subtree_update(evidence).request = Request(Op.DELETE, SUBTREE, directory=True)


@anomaly("replay", "the model says Change")
def a_recursive_delete_is_rejected(evidence: Evidence) -> None:
    rejected = copy.copy(subtree_update(evidence))
    rejected.request = Request(Op.DELETE, SUBTREE, directory=True, recursive=True)
    rejected.outcome, rejected.error = Outcome.REFUSED, "KEY_NOT_FOUND"
    evidence.operations.append(rejected)


# --- whole-tree watchers ----------------------------------------------------------------


@anomaly("watchers", "left out [107]")
def a_watcher_misses_an_event(evidence: Evidence) -> None:
    session = max(evidence.sessions, key=lambda one: len(one.events))
    del session.events[len(session.events) // 2]


@anomaly("watchers", "received index 11 after 12")
def a_watcher_is_shown_events_out_of_order(evidence: Evidence) -> None:
    events = evidence.sessions[0].events
    events[3], events[4] = events[4], events[3]


@anomaly("watchers", "two events at one index")
def two_watchers_receive_different_events(evidence: Evidence) -> None:
    done = next(o for o in writes(evidence, Op.SET) if any(everywhere(evidence, o.index)))
    session, place, seen = next(everywhere(evidence, done.index))
    document = copy.deepcopy(seen.document)
    document["node"]["value"] = "something else"
    session.events[place] = seen._replace(text=b"planted", document=document)


@anomaly("sight", "7 of 204 changes were not seen by any watcher", Verdict.UNKNOWN)
def no_watcher_saw_the_first_changes(evidence: Evidence) -> None:
    for session in evidence.sessions:
        session.events = session.events[20:]
        if session.events:
            session.first_index = max(session.first_index, session.events[0].change_index)


# --- watches of the workload -------------------------------------------------------------


@anomaly("watches", "owed is Change")
def a_watch_leaves_an_event_out(evidence: Evidence) -> None:
    events = busy_stream(evidence).events
    del events[len(events) // 2]


@anomaly("watches", "owed is Change")
def a_watch_shows_an_event_twice(evidence: Evidence) -> None:
    events = busy_stream(evidence).events
    events.insert(1, events[0])


@anomaly("watches", "owed is Change")
def a_watch_shows_an_event_before_its_first_index(evidence: Evidence) -> None:
    watch = busy_stream(evidence)
    watch.first_index = watch.events[0].index + 1


@anomaly("watches", "never delivered")
def a_watch_never_shows_the_last_event(evidence: Evidence) -> None:
    watch = busy_stream(evidence)
    watch.ended, watch.reached_index = "", watch.events.pop().index


@anomaly("watches", "more than one event")
def a_single_event_watch_delivers_more(evidence: Evidence) -> None:
    busy_stream(evidence).stream = False


@anomaly("watches", "the model has Change")
def a_watch_reports_a_wrong_previous_value(evidence: Evidence) -> None:
    busy_stream(evidence).events[-1].previous = b"something else"


@anomaly("watches", "owed is nothing more")
def a_watch_shows_a_foreign_key(evidence: Evidence) -> None:
    watch = busy_stream(evidence)
    watch.path, watch.recursive = b"/c/elsewhere", False


@anomaly("watches", "although recent enough")
def a_watch_is_rejected_although_recent_enough(evidence: Evidence) -> None:
    watch = busy_stream(evidence)
    watch.refused_cause, watch.registered_index = b"too old", watch.first_index + 10


# --- time ------------------------------------------------------------------------------


def expiries(evidence: Evidence) -> list[ReceivedEvent]:
    return [
        seen
        for session in evidence.sessions
        for seen in session.events
        if seen.document["action"] == "expire"
    ]


@anomaly("expiry", "s early")
def a_key_expires_early(evidence: Evidence) -> None:
    done = middle([o for o in writes(evidence) if request_of(o).ttl_seconds is not None])
    ttl_seconds = 1000
    for operation in writes(evidence):
        if request_of(operation).ttl_seconds is not None:
            operation.request = request_of(operation)._replace(ttl_seconds=ttl_seconds)
    assert request_of(done).ttl_seconds == ttl_seconds


@anomaly("expiry", "s late")
def a_key_expires_late(evidence: Evidence) -> None:
    evidence.moments.clear()
    for session in evidence.sessions:
        session.events = [
            seen._replace(at_ns=seen.at_ns + 60 * SECOND_NS) for seen in session.events
        ]


@anomaly("replay", "watchers saw")
def a_key_without_a_ttl_expires(evidence: Evidence) -> None:
    index = middle(expiries(evidence)).document["prevNode"]["modifiedIndex"]
    setter = next(o for o in evidence.operations if o.index == index and o.request is not None)
    setter.request = request_of(setter)._replace(ttl_seconds=None)


def expire_in_the_end(evidence: Evidence, key: str) -> None:
    """Replace the last expiry by one of this key."""
    last = max(seen.change_index for seen in expiries(evidence))
    for _, _, seen in everywhere(evidence, last):
        seen.document["node"]["key"] = key


@anomaly("replay", "the model rejects a change that watchers saw")
def a_key_expires_twice(evidence: Evidence) -> None:
    expire_in_the_end(evidence, expiries(evidence)[0].key.decode())


@anomaly("replay", "the model rejects a change that watchers saw")
def a_key_expires_that_was_never_created(evidence: Evidence) -> None:
    expire_in_the_end(evidence, "/c/ttl/nobody")


@anomaly("watchers", "left out")
def one_member_does_not_report_an_expiry(evidence: Evidence) -> None:
    session, place, _ = next(everywhere(evidence, expiries(evidence)[0].change_index))
    del session.events[place]


@anomaly("replay", "KEY_NOT_FOUND")
def a_key_is_updated_after_its_expiry(evidence: Evidence) -> None:
    last = max(writes(evidence), key=lambda operation: operation.index)
    last.request = Request(Op.UPDATE, expiries(evidence)[0].key, b"late", ttl_seconds=1)


# --- the end ---------------------------------------------------------------------------


def remove_last_key(node: dict[str, Any]) -> None:
    """Take the last file out of a tree."""
    last = node["nodes"][-1]
    if last.get("nodes"):
        remove_last_key(last)
    else:
        node["nodes"].pop()


@anomaly("final state", "on the members, the model has")
def all_members_have_lost_a_key(evidence: Evidence) -> None:
    document = copy.deepcopy(evidence.finals[0].document)
    remove_last_key(document["node"])
    evidence.finals = [read._replace(document=document) for read in evidence.finals]


@anomaly("convergence", "members 0 and 1 differ")
def one_member_has_lost_a_key(evidence: Evidence) -> None:
    document = copy.deepcopy(evidence.finals[0].document)
    remove_last_key(document["node"])
    evidence.finals[0] = evidence.finals[0]._replace(document=document)


@anomaly("convergence", "end at different indexes, 204 and 203")
def one_member_stays_behind(evidence: Evidence) -> None:
    read = evidence.finals[1]
    evidence.finals[1] = read._replace(store_index=read.store_index - 1)


@anomaly("convergence", "no final state was recorded", Verdict.UNKNOWN)
def no_final_read_was_made(evidence: Evidence) -> None:
    evidence.finals.clear()


@anomaly("progress", "a verdict needs")
def too_few_writes_succeeded(evidence: Evidence) -> None:
    evidence.writes_expected = 10_000


def test_ended_watch_need_not_deliver_later_events() -> None:
    evidence = records.load(CLEAN)
    watch = busy_stream(evidence)
    del watch.events[2:]
    watch.ended = "overflow"
    assert [one for one in check_history(evidence) if one.verdict != Verdict.PASSED] == []


@pytest.mark.parametrize("name", ANOMALIES)
def test_each_anomaly_is_found_by_its_checker(name: str) -> None:
    function, checker, words, verdict = ANOMALIES[name]
    evidence = records.load(CLEAN)
    function(evidence)
    found = {finding.checker: finding for finding in check_history(evidence)}
    assert found[checker].verdict == verdict, found
    assert words in found[checker].text


@pytest.mark.parametrize(
    ("server", "change", "verdict"),
    [
        ("kvraft", a_key_expires_late, Verdict.FAILED),
        ("etcd", a_key_expires_late, Verdict.PASSED),
        ("etcd", a_key_expires_early, Verdict.FAILED),
    ],
)
def test_only_the_keys_of_etcd_may_expire_late(server: str, change: Anomaly, verdict: str) -> None:
    evidence = records.load(CLEAN)
    evidence.server = server
    change(evidence)
    assert {one.checker: one.verdict for one in check_history(evidence)}["expiry"] == verdict


NEED_THE_MODEL = ("replay", "reads", "watches", "final state")


@pytest.mark.parametrize(
    "name", [name for name in ANOMALIES if ANOMALIES[name][1] in NEED_THE_MODEL]
)
def test_history_with_an_anomaly_fails_despite_a_gap_in_watch_coverage(name: str) -> None:
    evidence = records.load(CLEAN)
    ANOMALIES[name][0](evidence)
    hide(evidence, 1, 8)
    found = {finding.checker: finding.verdict for finding in check_history(evidence)}
    assert found["sight"] == Verdict.FAILED, found

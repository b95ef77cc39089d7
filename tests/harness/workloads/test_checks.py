"""The workloads' own checks, on handwritten operations."""

import itertools
import random
from types import SimpleNamespace

import pytest

from jepsen_like.base import SECOND_NS
from jepsen_like.check.committed_log import execute
from jepsen_like.check.coverage import ReceivedEvent, Session
from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.model import Change, Model
from jepsen_like.workloads.counter import check_keys, check_total
from jepsen_like.workloads.lock import Grant, LockJournal, check_grants, check_lock, overlaps
from jepsen_like.workloads.membership import Members, check_member_lists
from jepsen_like.workloads.queue import QueueJournal, ShownHead, check_heads, check_items
from jepsen_like.workloads.steady import longest_pause_s, lost
from jepsen_like.workloads.tree import Subtree
from jepsen_like.workloads.ttl import Lease, check_not_early, check_not_late, expiry_times
from kvraft.core.store.request import Op, Request

_numbers = itertools.count()


def done(
    request: Request,
    *,
    at: int,
    outcome: Outcome = Outcome.OK,
    index: int = 0,
    key: bytes = b"",
    previous: tuple[bytes | None, int] | None = None,
) -> Operation:
    """A change that began at `at` and took five nanoseconds."""
    operation = Operation(next(_numbers), 0, 0, at)
    operation.request, operation.outcome, operation.ended_ns = request, outcome, at + 5
    operation.node_path = key or request.path
    operation.index = operation.node_modified = index
    operation.node_value, operation.previous = request.value, previous
    return operation


def post(path: bytes, value: bytes, at: int, key: int, outcome: Outcome = Outcome.OK) -> Operation:
    request = Request(Op.CREATE_IN_ORDER, path, value)
    return done(request, at=at, outcome=outcome, index=key, key=b"%b/%020d" % (path, key))


ORDERED = b"/c/counter/ordered"


def swaps(*outcomes: Outcome) -> list[Operation]:
    return [
        done(Request(Op.COMPARE_AND_SWAP, b"/c/n", b"x"), at=10 * number, outcome=outcome)
        for number, outcome in enumerate(outcomes)
    ]


@pytest.mark.parametrize("total", [b"2 c0-9", b"3 c0-9"])
def test_counter_total_may_include_increments_of_unknown_outcome(total: bytes) -> None:
    some = swaps(Outcome.OK, Outcome.OK, Outcome.UNKNOWN, Outcome.REFUSED, Outcome.FAILED)
    assert not check_total(total, some)


@pytest.mark.parametrize("total", [None, b"0 c0-1", b"1 c0-9", b"4 c0-9"])
def test_lost_and_surplus_increments_are_found(total: bytes | None) -> None:
    some = swaps(Outcome.OK, Outcome.OK, Outcome.UNKNOWN, Outcome.REFUSED)
    assert check_total(total, some)


def test_lost_duplicate_and_unrequested_in_order_keys_are_reported() -> None:
    posts = [
        post(ORDERED, b"a", 0, 7),
        post(ORDERED, b"b", 10, 8),
        post(ORDERED, b"c", 20, 0, Outcome.UNKNOWN),
        post(ORDERED, b"d", 30, 0, Outcome.FAILED),
    ]
    keys: dict[bytes, bytes | None] = {b"%b/%020d" % (ORDERED, 7): b"a"}
    keys[b"%b/%020d" % (ORDERED, 8)] = b"b"
    assert not check_keys(keys, posts)
    assert not check_keys(keys | {ORDERED + b"/9": b"c"}, posts)
    assert "no client requested" in check_keys(keys | {ORDERED + b"/9": b"d"}, posts)[0]
    assert "twice" in check_keys(keys | {ORDERED + b"/9": b"b"}, posts)[0]
    del keys[b"%b/%020d" % (ORDERED, 8)]
    assert "lost" in check_keys(keys, posts)[0]


def grant(token: int, acquired_s: float, left_s: float = 0) -> Grant:
    acquired_ns = round(acquired_s * SECOND_NS)
    made = Grant(1, token, acquired_ns - 5, acquired_ns)
    made.stopped_ns = round(left_s * SECOND_NS)
    return made


def journal_of(accepted: dict[int, int], *tokens: int) -> LockJournal:
    journal = LockJournal(b"/c/lock", 0)
    journal.grants = [grant(token, number + 1) for number, token in enumerate(tokens)]
    journal.accepted = accepted
    return journal


def test_increasing_fencing_tokens_pass() -> None:
    assert check_lock(journal_of({11: 10, 12: 10, 21: 20}, 10, 20)) == []


def test_older_token_accepted_after_a_newer_one_is_reported() -> None:
    assert "accepted after 20" in check_lock(journal_of({11: 10, 21: 20, 22: 10}, 10, 20))[0]


def test_token_that_was_never_granted_is_reported() -> None:
    assert "under 15" in check_lock(journal_of({11: 10, 16: 15}, 10))[0]


def test_later_holder_without_a_greater_token_is_reported() -> None:
    assert "after 20" in check_grants([grant(20, 1), grant(10, 2)])[0]
    assert "after 20" in check_grants([grant(20, 1), grant(20, 2)])[0]


def test_lock_lost_too_early_is_reported() -> None:
    journal = journal_of({11: 10}, 10)
    journal.early.append("the lock was lost too early")
    assert check_lock(journal)


def test_overlapping_lock_holders_are_counted() -> None:
    assert overlaps([grant(1, 1, 2), grant(2, 3, 4)]) == 0
    assert overlaps([grant(1, 1, 5), grant(2, 3, 4)]) == 1
    assert overlaps([grant(1, 1), grant(2, 3, 4), grant(3, 5, 6)]) == 2


def test_lock_journal_records_tokens_from_new_and_previous_values() -> None:
    journal = LockJournal(b"/c/lock", 0)
    swap = Request(Op.COMPARE_AND_SWAP, journal.resource, b"10 c1-1", prev_index=9)
    journal.note(done(swap, at=0, index=12, previous=(b"7 c0-1", 9)))
    journal.note(done(swap, at=0, index=13, outcome=Outcome.UNKNOWN))
    assert journal.accepted == {9: 7, 12: 10}


ITEMS = b"/c/queue/items"


def key(number: int) -> bytes:
    return b"%b/%020d" % (ITEMS, number)


def push(number: int, at: int, outcome: Outcome = Outcome.OK) -> Operation:
    return post(ITEMS, b"v%d" % number, at, number, outcome)


def take(number: int, at: int, outcome: Outcome = Outcome.OK, value: bytes = b"") -> Operation:
    request = Request(Op.COMPARE_AND_DELETE, key(number), prev_index=number)
    previous = (value or b"v%d" % number, number)
    return done(request, at=at, outcome=outcome, index=100 + number, previous=previous)


def test_queue_with_all_items_accounted_for_passes() -> None:
    pushes = [push(1, 0), push(2, 10), push(3, 20), push(4, 30, Outcome.UNKNOWN)]
    takes = [take(1, 40), take(2, 50, Outcome.UNKNOWN), take(4, 60)]
    assert check_items(pushes, takes, {key(3): b"v3"}) == []
    assert check_items(pushes, takes, {key(2): b"v2", key(3): b"v3"}) == []


def test_lost_queue_item_is_reported() -> None:
    assert "lost" in check_items([push(1, 0)], [], {})[0]
    assert "lost" in check_items([push(1, 0)], [take(1, 10, Outcome.REFUSED)], {})[0]


def test_queue_item_taken_twice_is_reported() -> None:
    assert "taken 2 times" in check_items([push(1, 0)], [take(1, 10), take(1, 20)], {})[0]


def test_item_still_queued_after_it_was_taken_is_reported() -> None:
    assert "still in the queue" in check_items([push(1, 0)], [take(1, 10)], {key(1): b"v1"})[0]


def test_item_that_no_client_appended_is_reported() -> None:
    assert "no client appended" in check_items([push(1, 0)], [take(1, 10)], {key(2): b"v2"})[0]
    failed = [push(1, 0), push(2, 5, Outcome.FAILED)]
    assert "no client appended" in check_items(failed, [take(1, 10), take(2, 20)], {})[0]


def test_changed_queue_item_is_reported() -> None:
    assert "held" in check_items([push(1, 0)], [take(1, 10, value=b"other")], {})[0]


def test_queue_key_out_of_order_is_reported() -> None:
    left = {key(1): b"v1", key(2): b"v2"}
    assert "before" in check_items([push(2, 0), push(1, 10)], [], left)[0]
    assert not check_items([push(2, 0), push(1, 3)], [], left)  # at the same time


def test_queue_head_that_skips_a_waiting_item_is_reported() -> None:
    journal = QueueJournal()
    journal.pushes = [push(1, 0), push(2, 10)]
    journal.reads = [ShownHead(20, 25, key(2))]
    assert check_heads(journal)
    journal.takes = [take(1, 22, Outcome.UNKNOWN)]
    assert not check_heads(journal)
    journal.takes = [take(1, 30)]
    assert check_heads(journal)
    journal.reads = [ShownHead(20, 25, key(1)), ShownHead(40, 45, key(2)), ShownHead(3, 4, key(2))]
    assert not check_heads(journal)


def written(at: int, outcome: Outcome = Outcome.OK, client: int = 0) -> Operation:
    """A write of a key of its own, at the index of its time."""
    operation = done(Request(Op.SET, b"/c/%d" % at, b"v%d" % at), at=at, outcome=outcome, index=at)
    operation.client = client
    return operation


def test_only_acknowledged_writes_count_as_lost() -> None:
    operations = [written(1), written(2, Outcome.UNKNOWN), written(3, Outcome.FAILED)]
    assert lost(operations, {b"/c/1": (b"v1", 1)}) == []
    assert lost(operations, {b"/c/2": (b"v2", 2)}) == [b"/c/1"]


@pytest.mark.parametrize("there", [(b"v9", 1), (b"v1", 9), (None, 1)])
def test_write_with_a_different_final_value_or_index_is_lost(
    there: tuple[bytes | None, int],
) -> None:
    assert lost([written(1)], {b"/c/1": there}) == [b"/c/1"]


def test_longest_pause_is_per_client_and_ends_with_a_success() -> None:
    operations = [
        written(1 * SECOND_NS),
        written(2 * SECOND_NS, Outcome.UNKNOWN),
        written(3 * SECOND_NS, client=1),
        written(5 * SECOND_NS),
        written(6 * SECOND_NS),
    ]
    assert longest_pause_s(operations, 0, 0, 7 * SECOND_NS) == 4
    assert longest_pause_s(operations, 0, 5 * SECOND_NS, 7 * SECOND_NS) == pytest.approx(1)
    assert longest_pause_s(operations, 2, 0, 7 * SECOND_NS) == 7  # it never succeeded


def members(names: str) -> Members:
    return {name: (name, f"http://{name}") for name in names}


def test_added_and_removed_members_pass() -> None:
    seen = {1: [members("abc"), members("ab"), members("abd")], 1001: [members("abc")]}
    assert check_member_lists(seen, members("abd")) == []


def test_reappearing_removed_member_is_reported() -> None:
    assert (
        "c reappeared"
        in check_member_lists({1: [members("abc"), members("ab"), members("abc")]}, {})[0]
    )
    assert (
        "is still listed"
        in check_member_lists({1: [members("abc"), members("ab")]}, members("abc"))[0]
    )


def test_lagging_member_may_return_an_old_member_list() -> None:
    seen = {1: [members("abc"), members("ab")], 2: [members("abc")]}
    assert check_member_lists(seen, members("ab")) == []


KEY = b"/c/ttl/t1"
ERROR_NS = SECOND_NS // 2


def lease(*changes: tuple[float, int, Outcome]) -> dict[bytes, Lease]:
    """Seconds of the beginning, ttl and outcome of each write."""
    made = Lease(KEY)
    for number, (at_s, ttl_s, outcome) in enumerate(changes):
        request = Request(Op.UPDATE, KEY, b"v", ttl_seconds=ttl_s)
        at_ns = round(at_s * SECOND_NS)
        made.extend(done(request, at=at_ns, outcome=outcome, index=10 + number))
    return {KEY: made}


def expired(*times_s: float) -> dict[bytes, int]:
    """The key's expiry, as members have reported it at these times."""
    session = Session(0, 1)
    document = {"action": "expire", "node": {"key": KEY.decode()}}
    session.events = [ReceivedEvent(20, b"", document, round(at_s * SECOND_NS)) for at_s in times_s]
    return expiry_times([session], {KEY})


def test_timely_expiry_passes() -> None:
    ends = expired(2.3, 2.1, 9.0)
    assert ends[KEY] == round(2.1 * SECOND_NS)
    leases = lease((0, 2, Outcome.OK))
    assert check_not_early(leases, ends, ERROR_NS) == []
    assert check_not_late(leases.values(), ends, SECOND_NS) == []


def test_early_expiry_is_reported() -> None:
    ends = expired(1.4)
    assert "too early" in check_not_early(lease((0, 2, Outcome.OK)), ends, ERROR_NS)[0]
    assert not check_not_early(lease((0, 2, Outcome.OK)), ends, SECOND_NS)


def test_only_an_acknowledged_refresh_must_delay_expiry() -> None:
    ends = expired(3.5)
    assert (
        "too early"
        in check_not_early(lease((0, 2, Outcome.OK), (2, 3, Outcome.OK)), ends, ERROR_NS)[0]
    )
    for outcome in (Outcome.UNKNOWN, Outcome.REFUSED, Outcome.FAILED):
        assert not check_not_early(lease((0, 2, Outcome.OK), (2, 3, outcome)), ends, ERROR_NS)


def test_unknown_refresh_may_shorten_the_ttl() -> None:
    ends = expired(2.0)
    doubtful = lease((0, 4, Outcome.OK), (1, 1, Outcome.UNKNOWN))
    assert not check_not_early(doubtful, ends, ERROR_NS)
    assert not doubtful[KEY].certain


def test_late_or_missing_expiry_is_reported() -> None:
    leases = lease((0, 1, Outcome.OK)).values()
    assert "late" in check_not_late(leases, expired(5), SECOND_NS)[0]
    assert "no expire event" in check_not_late(leases, {}, SECOND_NS)[0]


ROOT = b"/c/tree/s1"
CLIENT = SimpleNamespace(value=lambda: b"v")


def test_a_subtree_follows_the_model_until_it_is_deleted_or_expires() -> None:
    for seed in range(50):
        subtree, model = Subtree(ROOT, random.Random(seed)), Model()
        while not (subtree.over or subtree.expiring):
            nodes = model.tree(ROOT, model.index)
            assert (subtree.state or {}) == {path: node.value for path, node in nodes.items()}
            request = subtree.next(CLIENT)
            result = execute(model, request)
            if isinstance(result, Change):
                subtree.record(done(request, at=0, key=result.path))
            else:
                assert result.kind == "DIRECTORY_NOT_EMPTY", seed
                subtree.record(done(request, at=0, outcome=Outcome.REFUSED))
        assert (ROOT in model.nodes) == subtree.expiring


def test_subtree_workload_stops_after_a_change_of_unknown_outcome() -> None:
    subtree = Subtree(ROOT, random.Random(1))
    subtree.record(done(subtree.next(CLIENT), at=0, outcome=Outcome.UNKNOWN))
    assert subtree.over

"""The operations: their errors, counters and handling of time.

Ordinary responses are checked by the recorded cases in tests/system/conformance/keys.jsonl, and
against an independent model in test_model.py.
"""

import json
from types import SimpleNamespace
from typing import Any

import pytest

from kvraft.core.store.errors import ErrorKind, StoreError
from kvraft.core.store.limits import EXPIRE_BATCH, MAX_PATH_DEPTH
from kvraft.core.store.request import Op
from kvraft.core.store.store import _HANDLERS, Store
from tests.core.store.drive import (
    NOW,
    NS,
    at,
    copy_of,
    do,
    get_error,
    keys_of,
    put,
    rejected,
    remove,
    shown,
    started,
    text,
)

KEY_OPS = (Op.SET, Op.CREATE, Op.UPDATE, Op.COMPARE_AND_SWAP, Op.DELETE, Op.COMPARE_AND_DELETE)


def nonzero_counters(store: Store) -> dict[str, int]:
    """Return the counters that are not zero."""
    counters: dict[str, int] = json.loads(store.stats_body())
    return {name: count for name, count in counters.items() if count}


# --- get --------------------------------------------------------------------------------


def test_a_frozen_tree_of_a_missing_key_counts_as_a_failed_read(store: Store) -> None:
    with pytest.raises(StoreError) as raised:
        store.frozen_tree(b"/missing")
    assert raised.value.kind == ErrorKind.KEY_NOT_FOUND
    assert nonzero_counters(store) == {"getsFail": 1}


def test_a_directory_lists_its_children(store: Store) -> None:
    put(store, b"/d/z")
    put(store, b"/d/a/x", b"")
    put(store, b"/d/_h")
    assert text(store, b"/d", sorted_=True) == (
        b'{"action":"get","node":{"key":"/d","dir":true,"nodes":['
        b'{"key":"/d/a","dir":true,"modifiedIndex":2,"createdIndex":2},'
        b'{"key":"/d/z","value":"v","modifiedIndex":1,"createdIndex":1}],'
        b'"modifiedIndex":1,"createdIndex":1}}\n'
    )
    assert keys_of(shown(store, b"/d")) == ["/d/z", "/d/a"]
    nested = shown(store, b"/d", recursive=True)["nodes"][1]
    assert nested["nodes"][0] == {
        "key": "/d/a/x",
        "value": "",
        "modifiedIndex": 2,
        "createdIndex": 2,
    }


def test_missing_key_error_names_the_first_missing_component(store: Store) -> None:
    put(store, b"/a/f")
    assert get_error(store, b"/x/y/z") == ("KEY_NOT_FOUND", b"/x")
    assert get_error(store, b"/a/y/z") == ("KEY_NOT_FOUND", b"/a/y")
    assert get_error(store, b"/a/f/z/w") == ("NOT_A_DIRECTORY", b"/a/f")
    assert nonzero_counters(store)["getsFail"] == 3


def test_paths_are_normalized(store: Store) -> None:
    assert put(store, b"/a//b/").path == b"/a/b"
    assert do(store, Op.UPDATE, b"//a/b/", b"w").path == b"/a/b"
    assert shown(store, b"a/./b/../b")["value"] == "w"
    assert shown(store, b"//a/b")["key"] == "/a/b"
    assert remove(store, b"/a/b/").path == b"/a/b"


# --- set --------------------------------------------------------------------------------


def test_set_replaces_a_file(store: Store) -> None:
    first = put(store, b"/k", b"1", ttl_seconds=100)
    assert first.created
    second = put(store, b"/k", b"2")
    assert not second.created
    assert second.body() == (
        b'{"action":"set","node":{"key":"/k","value":"2","modifiedIndex":2,"createdIndex":2},'
        b'"prevNode":{"key":"/k","value":"1","expiration":"2026-09-21T14:15:00Z","ttl":100,'
        b'"modifiedIndex":1,"createdIndex":1}}\n'
    )
    assert second.no_value_body() == b'{"action":"set"}\n'
    assert not store.has_ttls()
    assert nonzero_counters(store) == {"setsSuccess": 2}


def test_invalid_set_is_rejected_with_its_error_and_path(store: Store) -> None:
    put(store, b"/f")
    assert rejected(store, Op.SET, b"/") == ("ROOT_READ_ONLY", b"/")
    assert rejected(store, Op.SET, b"/f/x/y") == ("NOT_A_DIRECTORY", b"/f")
    assert rejected(store, Op.SET, b"/x", refresh=True) == ("KEY_NOT_FOUND", b"/x")
    assert rejected(store, Op.SET, b"/f/x", refresh=True) == ("NOT_A_DIRECTORY", b"/f")
    assert text(store, b"/", recursive=True).count(b"key") == 1
    put(store, b"/d", directory=True)
    assert rejected(store, Op.SET, b"/d") == ("NOT_A_FILE", b"/d")
    assert nonzero_counters(store) == {"setsSuccess": 2, "setsFail": 5, "getsSuccess": 1}


# --- create -----------------------------------------------------------------------------


def test_create_adds_a_new_key_and_rejects_an_existing_one(store: Store) -> None:
    event = do(store, Op.CREATE, b"/a/b", b"1", refresh=True)
    assert event.created
    assert not event.refresh
    assert event.action == b"create"
    assert event.body() is event.body()
    assert b"prevNode" not in event.body()
    assert rejected(store, Op.CREATE, b"/a/b", b"2") == ("KEY_EXISTS", b"/a/b")
    assert rejected(store, Op.CREATE, b"/a") == ("KEY_EXISTS", b"/a")
    assert rejected(store, Op.CREATE, b"/") == ("ROOT_READ_ONLY", b"/")
    assert nonzero_counters(store) == {"createSuccess": 1, "createFail": 3}
    assert rejected(store, Op.CREATE, b"/a/b/c") == ("NOT_A_DIRECTORY", b"/a/b")
    assert nonzero_counters(store) == {"createSuccess": 1, "createFail": 4, "setsFail": 1}


# --- update, compare-and-swap -----------------------------------------------------------


def test_update_keeps_created_index(store: Store) -> None:
    put(store, b"/k", b"1", ttl_seconds=9)
    event = do(store, Op.UPDATE, b"/k", b"2")
    assert not event.created
    node = shown(store, b"/k")
    assert node == {"key": "/k", "value": "2", "modifiedIndex": 2, "createdIndex": 1}
    assert b'"node":{"key":"/k","value":""' in do(store, Op.UPDATE, b"/k").body()
    assert shown(store, b"/k")["value"] == ""
    assert rejected(store, Op.UPDATE, b"/x") == ("KEY_NOT_FOUND", b"/x")
    assert rejected(store, Op.UPDATE, b"/k/x") == ("NOT_A_DIRECTORY", b"/k")
    assert nonzero_counters(store) == {
        "setsSuccess": 1,
        "updateSuccess": 2,
        "updateFail": 2,
        "getsSuccess": 2,
    }


def test_update_of_a_directory_changes_its_ttl_only(store: Store) -> None:
    put(store, b"/d/k")
    event = do(store, Op.UPDATE, b"/d", ttl_seconds=60)
    node = json.loads(event.body())["node"]
    assert (node["modifiedIndex"], node["createdIndex"], node["ttl"]) == (2, 1, 60)
    assert "nodes" not in node
    assert shown(store, b"/d")["modifiedIndex"] == 1
    assert shown(store, b"/d")["ttl"] == 60
    assert rejected(store, Op.UPDATE, b"/d", b"v") == ("NOT_A_FILE", b"/d")
    refresh = do(store, Op.UPDATE, b"/d", ttl_seconds=90, refresh=True)
    assert json.loads(refresh.body())["prevNode"]["ttl"] == 60
    do(store, Op.UPDATE, b"/d")
    assert "ttl" not in shown(store, b"/d")
    assert not store.has_ttls()
    assert nonzero_counters(store)["updateSuccess"] == 4  # includes the rejected update


@pytest.mark.parametrize(
    ("conditions", "cause"),
    [
        ({"prev_value": b"x"}, b"[x != v]"),
        ({"prev_index": 7}, b"[7 != 1]"),
        ({"prev_value": b"x", "prev_index": 7}, b"[x != v] [7 != 1]"),
        ({"prev_value": b"v", "prev_index": 7}, b"[7 != 1]"),
        ({"prev_value": b"x", "prev_index": 1}, b"[x != v]"),
    ],
)
def test_failed_comparison_reports_its_cause(
    store: Store, conditions: dict[str, Any], cause: bytes
) -> None:
    put(store, b"/k")
    assert rejected(store, Op.COMPARE_AND_SWAP, b"/k", b"w", **conditions) == (
        "COMPARE_FAILED",
        cause,
    )
    assert rejected(store, Op.COMPARE_AND_DELETE, b"/k", **conditions) == ("COMPARE_FAILED", cause)
    assert nonzero_counters(store) == {
        "setsSuccess": 1,
        "compareAndSwapFail": 1,
        "compareAndDeleteSuccess": 1,  # a quirk of etcd 2
    }


def test_invalid_compare_and_swap_is_rejected_with_its_cause(store: Store) -> None:
    put(store, b"/d/k")

    def cas(path: bytes) -> tuple[str, bytes]:
        return rejected(store, Op.COMPARE_AND_SWAP, path, b"x", prev_value=b"no")

    assert cas(b"/") == ("ROOT_READ_ONLY", b"/")
    assert cas(b"/x/y") == ("KEY_NOT_FOUND", b"/x")
    assert cas(b"/d/k/y") == ("NOT_A_DIRECTORY", b"/d/k")
    assert cas(b"/d") == ("NOT_A_FILE", b"/d")
    assert cas(b"/d/k") == ("COMPARE_FAILED", b"[no != v]")
    assert nonzero_counters(store) == {
        "setsSuccess": 1,
        "compareAndSwapSuccess": 1,  # the root: a quirk of etcd 2
        "compareAndSwapFail": 4,
    }


# --- delete, compare-and-delete ---------------------------------------------------------


def test_invalid_delete_is_rejected_with_its_error_and_path(store: Store) -> None:
    put(store, b"/f")
    assert rejected(store, Op.DELETE, b"/", recursive=True) == ("ROOT_READ_ONLY", b"/")
    assert rejected(store, Op.DELETE, b"/x") == ("KEY_NOT_FOUND", b"/x")
    assert rejected(store, Op.DELETE, b"/f/x") == ("NOT_A_DIRECTORY", b"/f")
    put(store, b"/d/_hidden")
    assert rejected(store, Op.DELETE, b"/d") == ("NOT_A_FILE", b"/d")
    assert rejected(store, Op.DELETE, b"/d", directory=True) == ("DIRECTORY_NOT_EMPTY", b"/d")
    assert nonzero_counters(store) == {"setsSuccess": 2, "deleteSuccess": 1, "deleteFail": 4}


def test_compare_and_delete_removes_only_a_matching_file(store: Store) -> None:
    put(store, b"/d/k")

    def cad(path: bytes) -> tuple[str, bytes]:
        return rejected(store, Op.COMPARE_AND_DELETE, path, prev_index=1, recursive=True)

    assert cad(b"/") == ("NOT_A_FILE", b"")
    assert cad(b"/d") == ("NOT_A_FILE", b"/d")
    assert cad(b"/x") == ("KEY_NOT_FOUND", b"/x")
    assert cad(b"/d/k/x") == ("NOT_A_DIRECTORY", b"/d/k")
    event = do(store, Op.COMPARE_AND_DELETE, b"/d/k", prev_value=b"v", prev_index=1)
    assert event.body() == (
        b'{"action":"compareAndDelete","node":{"key":"/d/k","modifiedIndex":2,"createdIndex":1},'
        b'"prevNode":{"key":"/d/k","value":"v","modifiedIndex":1,"createdIndex":1}}\n'
    )
    assert nonzero_counters(store) == {
        "setsSuccess": 1,
        "compareAndDeleteSuccess": 3,
        "compareAndDeleteFail": 2,
    }


# --- time -------------------------------------------------------------------------------


def test_expired_keys_emit_events_in_order_of_time_then_path(store: Store) -> None:
    put(store, b"/b", ttl_seconds=2)
    put(store, b"/a", ttl_seconds=2)
    put(store, b"/c", ttl_seconds=1)
    put(store, b"/stays", ttl_seconds=3)
    watcher = store.watch(b"/", True, True, 0)
    at(store, NOW + 2 * NS - 1)
    at(store, NOW + 2 * NS)
    events = [(e.action, e.path, e.index) for e in watcher.events]
    assert events == [(b"expire", b"/c", 5), (b"expire", b"/a", 6), (b"expire", b"/b", 7)]
    assert watcher.events[0].body() == (
        b'{"action":"expire","node":{"key":"/c","modifiedIndex":5,"createdIndex":3},'
        b'"prevNode":{"key":"/c","value":"v","expiration":"2026-09-21T14:13:21Z",'
        b'"modifiedIndex":3,"createdIndex":3}}\n'
    )
    assert nonzero_counters(store)["expireCount"] == 3
    assert store.has_ttls()


def test_log_time_never_decreases(store: Store) -> None:
    at(store, NOW - NS)
    assert store.now_ns == NOW


def test_expiring_directory_removes_its_children(store: Store) -> None:
    put(store, b"/d", directory=True, ttl_seconds=2)
    put(store, b"/d/k", ttl_seconds=1_000)
    put(store, b"/d/l", ttl_seconds=2)
    watcher = store.watch(b"/d", True, True, 0)
    at(store, NOW + 2 * NS)
    assert [(e.path, e.index) for e in watcher.events] == [(b"/d", 4)]
    assert watcher.events[0].body() == (
        b'{"action":"expire","node":{"key":"/d","modifiedIndex":4,"createdIndex":1},'
        b'"prevNode":{"key":"/d","dir":true,"expiration":"2026-09-21T14:13:22Z",'
        b'"modifiedIndex":1,"createdIndex":1}}\n'
    )
    assert nonzero_counters(store)["expireCount"] == 1
    put(store, b"/d/k")
    at(store, NOW + 2_000 * NS)
    assert shown(store, b"/d/k")


def test_replacing_a_node_cancels_its_ttl(store: Store) -> None:
    for op in (Op.SET, Op.UPDATE, Op.COMPARE_AND_SWAP):
        put(store, b"/k", ttl_seconds=1)
        do(store, op, b"/k", prev_value=b"v" if op is Op.COMPARE_AND_SWAP else b"")
        assert not store.has_ttls()
    put(store, b"/k", ttl_seconds=1)
    remove(store, b"/k")
    assert not store.has_ttls()


@pytest.mark.parametrize("ttl", [8_000_000_000, 9_223_372_036])
def test_overflowing_ttl_is_permanent_in_set_and_expired_in_update(ttl: int) -> None:
    store = started()
    for op in (Op.SET, Op.CREATE_IN_ORDER):
        assert (
            b"ttl" not in do(store, op, b"/k/x" if op is Op.SET else b"/q", ttl_seconds=ttl).body()
        )
    assert not store.has_ttls()
    assert b'"ttl":-' in do(store, Op.UPDATE, b"/k/x", b"w", ttl_seconds=ttl).body()
    at(store, NOW + 1)
    assert get_error(store, b"/k/x") == ("KEY_NOT_FOUND", b"/k/x")


def test_zero_and_negative_ttls_expire_at_once_and_very_long_ones_do_not(store: Store) -> None:
    zero = put(store, b"/zero", ttl_seconds=0)
    assert b"expiration" in zero.body()
    assert b"ttl" not in zero.body()
    put(store, b"/minus-one", ttl_seconds=(1 << 64) - 1)
    assert shown(store, b"/minus-one", now_ns=NOW + 5 * NS)["ttl"] == -6
    put(store, b"/long", ttl_seconds=7_000_000_000)
    assert shown(store, b"/long", now_ns=NOW + NS // 2)["ttl"] == 7_000_000_000
    at(store, NOW)
    assert keys_of(shown(store, b"/")) == ["/long"]


def test_an_expiration_before_the_year_2000_means_permanent_in_set() -> None:
    store = Store()
    assert b"expiration" not in put(store, b"/k", ttl_seconds=5).body()
    at(store, 946_684_800 * NS - 5 * NS)
    assert b"expiration" not in put(store, b"/k", ttl_seconds=4).body()
    assert b"2000-01-01T00:00:00Z" in put(store, b"/k", ttl_seconds=5).body()
    assert b"1999-12-31T23:59:59Z" in do(store, Op.UPDATE, b"/k", ttl_seconds=4).body()


def test_expiration_that_wraps_to_zero_means_permanent(store: Store) -> None:
    at(store, 1 << 63)  # unrealistic, but lets the sum wrap to zero
    wraps = ((1 << 63) // (1 << 9)) * pow(5**9, -1, 1 << 55) % (1 << 55)
    put(store, b"/k")
    event = do(store, Op.UPDATE, b"/k", ttl_seconds=wraps)
    assert (store.now_ns + wraps * NS) % (1 << 64) == 0
    assert b"expiration" not in event.body()
    assert not store.has_ttls()


def test_one_sync_expires_at_most_one_batch(store: Store) -> None:
    for number in range(EXPIRE_BATCH + 10):
        put(store, b"/k%05d" % number, ttl_seconds=1)
    at(store, NOW + NS)
    assert nonzero_counters(store)["expireCount"] == EXPIRE_BATCH
    assert store.expiry_due()
    assert keys_of(shown(store, b"/"))[0] == f"/k{EXPIRE_BATCH:05}"
    at(store, NOW + NS)
    assert nonzero_counters(store)["expireCount"] == EXPIRE_BATCH + 10
    assert not store.expiry_due()


# --- depth ------------------------------------------------------------------------------


def test_path_depth_is_limited(store: Store) -> None:
    deepest = b"/d" * MAX_PATH_DEPTH
    put(store, deepest)
    assert shown(store, deepest)["value"] == "v"
    assert text(store, b"/", recursive=True).count(b'"key"') == MAX_PATH_DEPTH
    too_deep = ("PATH_TOO_DEEP", b"a key may have at most 128 components")
    for op in KEY_OPS:
        assert rejected(store, op, deepest + b"/x") == too_deep
        assert rejected(store, op, b"/new" + deepest) == too_deep
    assert rejected(store, Op.CREATE_IN_ORDER, deepest) == too_deep
    assert get_error(store, deepest + b"/x") == too_deep
    remove(store, b"/d" * (MAX_PATH_DEPTH - 1), directory=True, recursive=True)
    assert rejected(store, Op.SET, b"/d" * (MAX_PATH_DEPTH + 1)) == too_deep


# --- the server's own records -----------------------------------------------------------


def test_records_advance_the_index_but_are_not_visible_as_keys(store: Store) -> None:
    do(store, Op.PUT_RECORD, b"/0/members/1", b"one", directory=True)
    do(store, Op.PUT_RECORD, b"/0/members/1", b"two")
    do(store, Op.PUT_RECORD, b"/0/version", b"2.3.0")
    assert (store.index, store.get_record(b"/0/members/1")) == (3, b"two")
    assert nonzero_counters(store) == {"createSuccess": 1, "setsSuccess": 2}
    assert rejected(store, Op.PUT_RECORD, b"/0/version", directory=True) == (
        "KEY_EXISTS",
        b"/0/version",
    )
    assert rejected(store, Op.DELETE_RECORD, b"/0/x") == ("KEY_NOT_FOUND", b"/0/x")
    do(store, Op.DELETE_RECORD, b"/0/members/1")
    assert store.records() == {b"/0/version": b"2.3.0"}
    assert store.get_record(b"/0/members/1") is None
    assert text(store, b"/") == b'{"action":"get","node":{"dir":true}}\n'
    watcher = store.watch(b"/", True, True, 1)
    assert not watcher.events


def test_conditional_record_writes_require_the_previous_value(store: Store) -> None:
    do(store, Op.PUT_RECORD, b"/2/users/a", b"one", directory=True)
    do(store, Op.PUT_RECORD, b"/2/users/a", b"two", prev_value=b"one")
    late = rejected(store, Op.PUT_RECORD, b"/2/users/a", b"three", prev_value=b"one")
    assert late == ("COMPARE_FAILED", b"/2/users/a")
    gone = rejected(store, Op.PUT_RECORD, b"/2/users/b", b"x", prev_value=b"y")
    assert gone == ("KEY_NOT_FOUND", b"/2/users/b")
    assert rejected(store, Op.DELETE_RECORD, b"/2/users/a", prev_value=b"one") == late
    assert store.get_record(b"/2/users/a") == b"two"
    do(store, Op.DELETE_RECORD, b"/2/users/a", prev_value=b"two")
    assert store.records() == {}
    counters = {"createSuccess": 1, "updateSuccess": 1, "updateFail": 2}
    assert nonzero_counters(store) == {**counters, "deleteSuccess": 1, "deleteFail": 1}


def test_listeners_get_the_name_of_the_changed_record(store: Store) -> None:
    notified: list[bytes | None] = []
    store.on_record_change(notified.append)
    do(store, Op.PUT_RECORD, b"/0/version", b"2.3.0")
    put(store, b"/key")
    rejected(store, Op.PUT_RECORD, b"/0/version", directory=True)
    do(store, Op.PUT_RECORD, b"/0/members/1/attributes", b"{}")
    do(store, Op.DELETE_RECORD, b"/0/members/1", recursive=True)
    do(store, Op.DELETE_RECORD, b"/0/version")
    assert notified == [b"/0/version", b"/0/members/1/attributes", None, b"/0/version"]
    notified.clear()
    successor = copy_of(store)
    successor.take_over(store)
    do(successor, Op.PUT_RECORD, b"/0/version", b"2.3.0")
    assert notified == [None, b"/0/version"], "a new store invalidates all records"


def test_auth_lookups_are_counted_as_gets(store: Store) -> None:
    store.count_auth_lookup()
    assert nonzero_counters(store) == {"getsFail": 1}
    do(store, Op.PUT_RECORD, b"/2/enabled", b"false")
    store.count_auth_lookup()
    assert nonzero_counters(store) == {"getsFail": 1, "getsSuccess": 1, "setsSuccess": 1}


def test_stats_counters_have_a_fixed_order(store: Store) -> None:
    store.watch(b"/", False, False, 0)
    assert store.stats_body() == (
        b'{"getsSuccess":0,"getsFail":0,"setsSuccess":0,"setsFail":0,"deleteSuccess":0,'
        b'"deleteFail":0,"updateSuccess":0,"updateFail":0,"createSuccess":0,"createFail":0,'
        b'"compareAndSwapSuccess":0,"compareAndSwapFail":0,"compareAndDeleteSuccess":0,'
        b'"compareAndDeleteFail":0,"expireCount":0,"watchers":1}'
    )


def test_every_operation_has_a_handler() -> None:
    for op in set(Op) - {Op.COMMAND, Op.V3}:  # those go to the machine and to `Store.v3`
        assert op in _HANDLERS


def test_nodes_are_counted_until_they_are_freed(store: Store) -> None:
    put(store, b"/a/b/c")
    put(store, b"/a/b/d")
    put(store, b"/a/b/d", b"again")
    assert store.count_nodes() == 4
    successor = copy_of(store)
    assert successor.count_nodes() == 4
    remove(store, b"/a/b/c")
    assert store.count_nodes() == 3
    remove(store, b"/a", recursive=True)
    assert store.count_nodes() == 2, "descendants are not freed yet"
    while store.reclaim(1):
        pass
    assert store.count_nodes() == 0
    put(store, b"/x")
    successor.take_over(store)
    assert successor.count_nodes() == 5
    while successor.reclaim(1):
        pass
    assert successor.count_nodes() == 4


def test_expirations_of_a_replaced_store_are_freed_in_slices(store: Store) -> None:
    for number in range(20):
        put(store, b"/%d" % number, ttl_seconds=1 + number % 2)
    successor = copy_of(store)
    successor.take_over(store)
    assert successor.reclaim(10)
    assert store.has_ttls()
    while successor.reclaim(10):
        pass
    assert not store.has_ttls()
    assert successor.has_ttls()


def test_expiry_delay_is_recorded(store: Store) -> None:
    put(store, b"/a", ttl_seconds=1)
    due_ns = store.get(b"/a").expiration_ns
    at(store, due_ns - 1)
    assert store.expiry_delays.count == 0
    at(store, due_ns + 300_000_000)
    assert store.expiry_delays.count == 1
    assert store.expiry_delays.total == pytest.approx(0.3)


def test_memory_error_in_a_state_machine_propagates():
    store = Store()
    store.attach(SimpleNamespace(apply=lambda *_: bytes(1 << 60)))
    with pytest.raises(MemoryError):
        store.command(b"", 1)

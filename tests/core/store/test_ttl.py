"""The order in which keys expire."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.store.node import File, Node
from kvraft.core.store.ttl import Expirations


def file(expiration_ns: int) -> File:
    return File(b"", b"", 1, 1, expiration_ns)


def test_keys_expire_in_order_of_time_then_path() -> None:
    expirations = Expirations()
    for path, time_ns in ((b"/c", 5), (b"/a", 7), (b"/b", 5), (b"/d", 9)):
        expirations.add(path, file(time_ns))
    assert [path for path, _ in expirations.due(7)] == [b"/b", b"/c", b"/a"]
    assert expirations.earliest_ns() == 9
    assert [path for path, _ in expirations.due(9)] == [b"/d"]
    assert not expirations


def test_unconsumed_expirations_remain_due() -> None:
    expirations = Expirations()
    for path in (b"/a", b"/b", b"/c"):
        expirations.add(path, file(5))
    due = expirations.due(5)
    assert next(due)[0] == b"/a"
    due.close()
    assert [path for path, _ in expirations.due(5)] == [b"/b", b"/c"]


def test_cancelling_a_replaced_node_keeps_the_new_expiration() -> None:
    expirations = Expirations()
    old, new = file(5), file(5)
    expirations.add(b"/a", old)
    expirations.add(b"/a", new)
    expirations.cancel(b"/a", old)
    assert list(expirations.due(5)) == [(b"/a", new)]


def test_cancelling_a_key_without_an_entry_keeps_the_only_key_of_its_bucket() -> None:
    expirations, node = Expirations(), file(5)
    expirations.add(b"/a", node)
    expirations.cancel(b"/a", file(5))
    expirations.cancel(b"/b", node)
    assert list(expirations.due(5)) == [(b"/a", node)]
    assert not expirations


def test_repeated_renewal_does_not_grow_the_heap() -> None:
    expirations = Expirations()
    node = file(1)
    expirations.add(b"/a", node)
    for time_ns in range(2, 20_000):
        expirations.cancel(b"/a", node)
        node = file(time_ns)
        expirations.add(b"/a", node)
    assert len(expirations._heap) < 2000
    assert list(expirations.due(30_000)) == [(b"/a", node)]


def test_heap_compaction_preserves_expiration_order() -> None:
    expirations = Expirations()
    for number in range(9, 0, -1):
        expirations.add(b"/%d" % number, file(100_000 + number))
    node = file(1)
    expirations.add(b"/a", node)
    time_ns = heap_size = 1
    while len(expirations._heap) >= heap_size:  # until the heap is compacted
        heap_size = len(expirations._heap)
        time_ns += 1
        expirations.cancel(b"/a", node)
        node = file(time_ns)
        expirations.add(b"/a", node)
    names = [path for path, _ in expirations.due(200_000)]
    assert names == [b"/a", *(b"/%d" % number for number in range(1, 10))]


@pytest.mark.ci
@given(
    st.lists(st.tuples(st.sampled_from("abcdef"), st.integers(1, 9), st.booleans())),
    st.integers(0, 10),
)
def test_expirations_match_a_dict_model(steps: list[tuple[str, int, bool]], now_ns: int) -> None:
    expirations = Expirations()
    model: dict[bytes, Node] = {}
    for name, time_ns, cancel in steps:
        path = name.encode()
        if path in model:
            expirations.cancel(path, model.pop(path))
        if not cancel:
            model[path] = file(time_ns)
            expirations.add(path, model[path])
    due = sorted((n.expiration_ns, p) for p, n in model.items() if n.expiration_ns <= now_ns)
    assert [path for path, _ in expirations.due(now_ns)] == [path for _, path in due]
    assert bool(expirations) == (len(due) < len(model))

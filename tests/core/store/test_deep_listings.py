"""A listing holds a long path a few times, not once per level below it."""

import tracemalloc

import pytest

from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from kvraft.core.store.view import DirectoryView, NameListing, NameQuery

NAME_BYTES = 300_000
DEPTH = 100


def document(store):
    return DirectoryView(store.views, store.root, b"/", True, False, 0)


def names(store):
    return NameListing(store.views, store.root, b"/", NameQuery(recursive=True, max_names=999), 0)


@pytest.mark.parametrize("listing", [document, names])
def test_memory_does_not_grow_with_the_depth(listing):
    store = Store()
    store.apply(Request(Op.SET, b"/" + b"n" * NAME_BYTES + b"/a" * DEPTH, b"v"))
    view = listing(store)
    view.open()
    tracemalloc.start()
    try:
        sent_bytes = sum(map(len, view.json_chunks(500)))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert sent_bytes > DEPTH * NAME_BYTES
    assert peak_bytes < 15 * NAME_BYTES

"""What the writer lays out, the validating reader accepts. Real etcd checks it in `sidebyside`."""

import io

import pytest

from kvraft.lib.go import bbolt
from kvraft.lib.go.bbolt_writer import Writer


def written(buckets):
    writer = Writer({name: items.copy for name, items in buckets.items()})
    list(writer.measure())
    content = b"".join(writer.pieces())
    assert len(content) == writer.size_bytes
    return content


def numbered(count, value_bytes):
    return [(b"%017d" % number, bytes(value_bytes)) for number in range(count)]


def branch_sizes(content):
    offset = 0
    while offset < len(content):
        _, kind, count, overflow = bbolt.PAGE_HEADER.unpack_from(content, offset)
        if kind == bbolt.BRANCH_PAGE:
            yield count
        offset += (1 + overflow) * bbolt.PAGE_BYTES


@pytest.mark.parametrize(
    "leaves", [0, 1, 2, 100, 101, 102, 103, 201, pytest.param(10_202, marks=pytest.mark.ci)]
)
def test_trees_of_any_size_are_valid_and_each_branch_has_two_children(leaves):
    items = numbered(leaves, 4000)
    content = written({b"b": items, b"a": [None, (b"k", b""), None]})
    reader = bbolt.Reader(io.BytesIO(content))
    assert [(key, value) for _, key, value in reader.items(b"b")] == items
    assert [key for _, key, _ in reader.items(b"a")] == [b"k"]
    assert not reader.has_invalid_meta
    assert min(branch_sizes(content), default=2) >= 2


@pytest.mark.parametrize("value_bytes", [0, 1400, 2100, 4047, 4048, 9000, 300_000])
def test_at_most_an_eighth_of_the_leaves_is_unused(value_bytes):
    items = numbered(300_000 // (value_bytes + 100) + 2, value_bytes)
    content = written({b"b": items})
    assert [item[1:] for item in bbolt.Reader(io.BytesIO(content)).items(b"b")] == items
    used_bytes = len(items) * (bbolt.LEAF_ELEMENT.size + 17 + value_bytes)
    assert len(content) <= used_bytes * 8 / 7 + 6 * bbolt.PAGE_BYTES


def test_long_keys_overflow_the_pages_of_branches():
    items = [(b"%05000d" % number, b"") for number in range(40)]
    reader = bbolt.Reader(io.BytesIO(written({b"b": items})))
    assert [item[1:] for item in reader.items(b"b")] == items

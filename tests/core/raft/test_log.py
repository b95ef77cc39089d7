"""The log in memory, against plain lists."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.raft import limits
from kvraft.core.raft.entry import Entry, EntryKind
from kvraft.core.raft.log import UNKNOWN_TERM, RaftLog
from kvraft.lib.limits import ENTRY_OVERHEAD_BYTES

TERMS = st.lists(st.integers(1, 6), max_size=12).map(sorted)


def log_of(terms: list[int], base: int = 0, base_term: int = 0) -> RaftLog:
    entries = [Entry(term, base + i, 0, b"x" * term) for i, term in enumerate(terms, 1)]
    return RaftLog(base, base_term, entries)


def is_consistent(log: RaftLog) -> bool:
    sizes = [b - a for a, b in zip(log.sizes, log.sizes[1:], strict=False)]
    return (
        [entry.index for entry in log.entries] == list(range(log.first, log.last + 1))
        and sizes == [len(entry.data) + ENTRY_OVERHEAD_BYTES for entry in log.entries]
        and log.durable <= log.persisting_index <= log.last
        and list(log.configs) == [entry.index for entry in log.entries if entry.kind]
    )


def test_term_at_is_unknown_outside_the_log() -> None:
    log = log_of([2, 2, 3], base=10, base_term=1)
    assert [log.term_at(i) for i in range(8, 15)] == [
        UNKNOWN_TERM,
        UNKNOWN_TERM,
        1,
        2,
        2,
        3,
        UNKNOWN_TERM,
    ]
    assert log.last_term() == 3
    assert log_of([], base=4, base_term=2).last_term() == 2


@given(TERMS, st.integers(0, 5), st.integers(0, 15), st.integers(0, 7))
def test_last_not_after_term_matches_a_linear_search(
    terms: list[int], base: int, index: int, term: int
) -> None:
    log = log_of(terms, base, 1)
    expected = min(index, log.last)
    while expected >= log.first and log.term_at(expected) > term:
        expected -= 1
    assert log.last_not_after_term(index, term) == expected


@given(TERMS, TERMS, st.data())
def test_merge_gives_the_leaders_log(own: list[int], new: list[int], data: st.DataObject) -> None:
    prev = data.draw(st.integers(0, len(own)))
    base_term = own[prev - 1] if prev else 0
    entries = [
        Entry(max(term, base_term), prev + i, data.draw(st.integers(0, 1)), b"n")
        for i, term in enumerate(new, 1)
    ]
    log = log_of(own)
    before = list(log.entries)
    log.merge(prev, entries, 0)
    assert is_consistent(log)
    assert [e.term for e in log.entries[:prev]] == own[:prev]
    assert [e.term for e in log.entries[prev : prev + len(new)]] == [e.term for e in entries]
    kept = all(old.term == entry.term for old, entry in zip(before[prev:], entries, strict=False))
    assert len(log.entries) == (max(len(own), prev + len(new)) if kept else prev + len(new))
    assert log.durable <= len(own)


def test_merge_never_overwrites_what_is_committed() -> None:
    log = log_of([1, 1, 1])
    with pytest.raises(AssertionError, match="committed"):
        log.merge(1, [Entry(2, 2, 0, b"")], 2)


@given(TERMS, st.lists(st.integers(0, 300), max_size=5))
def test_append_payloads_creates_normal_entries(terms: list[int], sizes: list[int]) -> None:
    log = log_of(terms)
    if sizes:
        log.append_payloads(9, [b"p" * size for size in sizes])
    assert is_consistent(log)
    new = log.entries[len(terms) :]
    assert [(type(e), e.term, e.kind, len(e.data)) for e in new] == [
        (Entry, 9, EntryKind.NORMAL, size) for size in sizes
    ]


@given(st.lists(st.integers(0, 100), min_size=1, max_size=10), st.integers(1, 800), st.data())
def test_fit_returns_the_last_index_within_the_byte_limit(
    sizes: list[int], limit: int, data: st.DataObject
) -> None:
    log = RaftLog(5, 1, [Entry(1, 5 + i, 0, b"x" * size) for i, size in enumerate(sizes, 1)])
    first = data.draw(st.integers(log.first, log.last))
    upper = data.draw(st.integers(first, log.last))
    last = log.fit(first, upper, limit)
    assert first <= last <= upper
    assert last == first or log.size_between(first - 1, last) <= limit
    assert last == upper or log.size_between(first - 1, last + 1) > limit


@given(TERMS, st.integers(0, 12))
def test_compaction_keeps_later_entries(terms: list[int], index: int) -> None:
    log = log_of(terms)
    index = min(index, log.last)
    term = log.term_at(index)
    rest = log.entries[index:]
    log.compact(index)
    assert is_consistent(log)
    assert log.entries == rest
    assert log.term_at(index) == term
    log.compact(index)
    log.compact(0)
    assert (log.entries, log.compacted, log.offset(0)) == (rest, index, log.offset(index))


def test_conf_changes_are_tracked_until_applied_or_truncated() -> None:
    log = RaftLog(0, 0, [Entry(1, i, int(i in (2, 4)), b"") for i in range(1, 6)])
    assert list(log.configs) == [2, 4]
    log.truncate(4)
    log.applied(2)
    assert list(log.configs) == [4]
    log.truncate(3)
    assert list(log.configs) == []
    log.append([Entry(1, 4, EntryKind.CONFIG, b"")])
    log.reset(9, 3)
    assert is_consistent(log)
    assert (log.first, log.last, log.durable, log.last_term()) == (10, 9, 9, 3)


def test_offsets_of_evicted_entries_stay_accurate() -> None:
    data = b"x" * 300_000
    log = RaftLog(0, 0, [Entry(1, index, 0, data) for index in range(1, 101)])
    exact = [log.offset(index) for index in range(101)]
    log.evict(100)
    for index, offset in enumerate(exact):
        assert 0 <= log.offset(index) - offset <= limits.EVICTED_RUN_BYTES


def test_byte_limits_are_inclusive() -> None:
    log, size = log_of([1, 2, 3, 4], base=10, base_term=1), 2 + 3 + 2 * ENTRY_OVERHEAD_BYTES
    assert (log.fit(12, 13, size), log.fit(12, 13, size - 1)) == (13, 12)
    assert (log.index_before_tail(13, size), log.index_before_tail(13, size - 1)) == (11, 12)


def test_merge_does_not_change_which_of_the_kept_entries_are_durable() -> None:
    log = log_of([1, 2, 3])
    log.append_payloads(3, [b"a", b"b"])
    log.merge(1, [*log.slice(2, 4), Entry(4, 5, 0, b"")], 0)
    assert (log.durable, log.persisting_index, log.last_term()) == (3, 3, 4)


def test_eviction_starts_anew_after_a_compaction_or_reset() -> None:
    log = log_of([1, 2, 3, 4])
    log.evict(1)
    log.compact(2)
    log.evict(3)
    assert log.term_at(2) == 2
    log.reset(9, 5)
    log.append_durable([Entry(6, 10, 0, b"")])
    log.evict(10)
    assert log.term_at(9) == 5

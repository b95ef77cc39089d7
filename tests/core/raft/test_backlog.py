"""Evicted entries: the metadata that the log keeps, and reading them back from the WAL."""

import random

import pytest

from kvraft.core.raft.backlog import Backlog
from kvraft.core.raft.core import RaftCore
from kvraft.core.raft.entry import NO_STATE, Entry, HardState
from kvraft.core.raft.log import UNKNOWN_TERM, RaftLog
from kvraft.core.raft.settings import RaftSettings
from kvraft.core.storage import Identity, Storage, wal_reader
from kvraft.errors import Corrupt
from tests.core.storage.fakedisk import FakeDisk


def entries_of(*terms):
    return [Entry(term, index, 0, b"%d" % index) for index, term in enumerate(terms, 1)]


def evicted_log(entries, index):
    log = RaftLog(0, 0, entries)
    log.evict(index)
    return log


def written_log(rng, disk):
    """Write a log whose uncommitted tail is often replaced. Returns storage and final entries."""
    storage = Storage.create(disk, "/data", Identity(1, 1), [], NO_STATE, segment_bytes=700)
    entries, term, commit = [], 1, 0
    for _ in range(40):
        if rng.random() < 0.3:
            term += 1
            del entries[rng.randint(commit, len(entries)) :]
        first = len(entries) + 1
        batch = [
            Entry(term, index, 0, rng.randbytes(rng.choice((3, 40, 400))))
            for index in range(first, first + rng.randint(1, 6))
        ]
        entries += batch
        commit = rng.choice((commit, commit, len(entries) - 1))
        storage.save(HardState(term, 0, commit), batch, True)
    return storage, entries


def read_back(backlog, storage, index, commit):
    while (source := backlog.source(index)) is None:
        assert backlog.needs_read()
        assert backlog.fill(backlog.start_read(storage.log_reader)(), commit)
    return source


@pytest.mark.parametrize("seed", range(10))
def test_eviction_does_not_change_term_lookups(seed):
    rng = random.Random(seed)
    entries = entries_of(*sorted(rng.choices(range(1, 7), k=20)))
    whole, log = RaftLog(0, 0, entries), RaftLog(0, 0, entries)
    for index in sorted(rng.sample(range(1, 21), 3)):
        log.evict(index)
    compacted = rng.randrange(log.first + 1) if log.first <= 20 else 0
    whole.compact(compacted)
    log.compact(compacted)
    assert log.compacted == compacted
    for index in range(22):
        assert log.term_at(index) == whole.term_at(index)
        for term in range(8):
            assert log.last_not_after_term(index, term) == whole.last_not_after_term(index, term)
    assert log.offset(log.last) == whole.offset(whole.last)


def test_reset_forgets_evicted_entries():
    log = evicted_log(entries_of(1, 1, 2), 2)
    log.reset(9, 3)
    assert (log.compacted, log.term_at(1), log.term_at(9)) == (9, UNKNOWN_TERM, 3)


@pytest.mark.parametrize("seed", range(12))
def test_backlog_returns_the_final_version_of_each_entry(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(wal_reader, "READ_BYTES", rng.choice((1, 300, 5000)))
    storage, entries = written_log(rng, FakeDisk())
    commit = len(entries) - 2
    log = evicted_log(entries, commit - 1)
    backlog, index = Backlog(log, 0), 1
    while index <= commit:
        source = read_back(backlog, storage, index, commit)
        assert source.slice(index, index) == [entries[index - 1]]
        assert source.term_at(index - 1) == log.term_at(index - 1)
        index += 1 if rng.random() < 0.95 else -min(index - 1, 5)  # as after lost appends


def test_backlog_is_filled_only_up_to_the_commit_index():
    entries = entries_of(1, 1, 1, 1)
    backlog = Backlog(evicted_log(entries, 2), 0)
    assert backlog.source(1) is None
    assert backlog.fill(backlog.start_read(lambda _: entries.copy)(), commit=3)
    assert (backlog.source(1).last, backlog._reader) == (3, None)


def test_backlog_rejects_a_gap():
    entries = entries_of(1, 1, 1)
    backlog = Backlog(evicted_log(entries, 3), 0)
    assert backlog.source(1) is None
    assert not backlog.fill([entries[0], entries[2]], commit=3)


def test_position_follows_acknowledgements_and_goes_back_for_lost_entries():
    backlog = Backlog(RaftLog(0, 0, entries_of(1, 1, 1, 1)), 0)
    backlog.advance(2)
    backlog.advance(1)
    backlog.source(4)
    assert (backlog.position, backlog.snapshot_bytes) == (2, 0)
    backlog.source(2)
    assert backlog.position == 1


def test_growing_lag_is_reported_once_and_only_after_the_receiver_has_advanced():
    backlog = Backlog(RaftLog(0, 0, []), 5)
    backlog.advance(5)
    assert not any(backlog.note_lag(lag, 10) for lag in (0, 99))
    backlog.advance(6)
    reports = [backlog.note_lag(lag, 10) for lag in (50, 40, 50, 51, 99)]
    assert reports == [False, False, False, True, False]


def test_backlog_continues_one_read_at_a_time_and_holds_only_what_is_needed():
    entries, opened = entries_of(1, 1, 1), []
    backlog = Backlog(evicted_log(entries, 2), 0)

    def log_reader(first):
        opened.append(first)
        return iter([entry] for entry in entries).__next__

    for index in (1, 2):
        assert (backlog.source(index), backlog.last_loaded()) == (None, 0)
        read = backlog.start_read(log_reader)
        assert (backlog.source(index), backlog.needs_read()) == (None, False)
        assert backlog.fill(read(), commit=3)
        assert backlog.last_loaded() == index
    backlog.source(3)
    assert (backlog.last_loaded(), opened) == (0, [1])


def test_read_of_entries_that_were_compacted_meanwhile_is_dropped():
    entries = entries_of(1, 1, 1)
    log = evicted_log(entries, 3)
    backlog = Backlog(log, 0)
    backlog.source(1)
    log.compact(1)
    assert backlog.fill(entries, commit=3)
    assert (backlog.is_waiting(), backlog.last_loaded()) == (False, 0)


@pytest.mark.parametrize("fault", ["flipped bit", "missing file"])
def test_reader_reports_a_corrupt_last_segment(fault):
    disk = FakeDisk()
    storage = Storage.create(disk, "/data", Identity(1, 1), [], NO_STATE)
    storage.save(HardState(1, 0, 0), [Entry(1, 1, 0, b"value")], True)
    (path,) = disk.paths("/data/member/wal", ".wal")
    if fault == "flipped bit":
        disk.flip(path, disk.contents(path).index(b"value"))
    else:
        disk.remove(path)
    read = storage.log_reader(1)
    with pytest.raises(Corrupt):
        assert read() + read() == []


@pytest.mark.parametrize("seed", range(12))
def test_restart_delivers_the_evicted_entries_from_the_disk(seed):
    rng, disk = random.Random(seed), FakeDisk()
    storage, entries = written_log(rng, disk)
    storage.close()
    storage, found = Storage.open(disk, "/data", evict=True)
    assert 0 < len(found.entries) < len(entries)
    core = RaftCore(
        RaftSettings(1),
        rng,
        hard_state=found.hard_state,
        snapshot=None,
        entries=found.entries,
        applied=0,
        evicted=found.evicted.log,
    )
    delivered = []
    while core.has_ready():
        delivered += core.ready().committed
        if core.replay.needs_read():
            assert not core.has_ready()
            read_back(core.replay, storage, len(delivered) + 1, core.commit)
    assert delivered == entries[: found.hard_state.commit]

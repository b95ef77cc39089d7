"""Reading entries back from a log whose old segments are removed meanwhile."""

import random

import pytest

from jepsen_like.sim.disk import Disk, DiskFiles
from kvraft.core.raft.entry import NO_STATE, Entry, EntryKind, HardState
from kvraft.core.storage import Identity, Storage
from kvraft.errors import Corrupt


def segmented_log():
    """Return the files, a storage with entries 1 to 12, and the paths of its segments."""
    disk = Disk(random.Random(1))
    disk.make_data_dir("/data")
    files = DiskFiles(disk)
    Storage.create(files, "/data", Identity(1, 1), [], NO_STATE, segment_bytes=4096).close()
    storage, _ = Storage.open(files, "/data", segment_bytes=4096)
    for index in range(1, 13):
        entry = Entry(term=1, index=index, kind=EntryKind.NORMAL, data=bytes(1500))
        storage.save(HardState(1, 0, index), [entry], True)
    return files, storage, sorted(path for path in disk.names if path.endswith(".wal"))


def test_reader_continues_after_its_finished_segment_was_purged():
    files, storage, segments = segmented_log()
    read = storage.log_reader(1)
    finished = read()
    files.remove(segments[0])
    assert read()[0].index == finished[-1].index + 1


def test_missing_segment_within_the_log_raises_corrupt():
    files, storage, segments = segmented_log()
    read = storage.log_reader(1)
    read()
    files.remove(segments[1])
    with pytest.raises(Corrupt, match="ends too early"):
        read()

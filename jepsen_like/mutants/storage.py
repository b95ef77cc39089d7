"""Mutants of the write-ahead log, snapshots and recovery."""

import errno
from collections.abc import Sequence
from typing import Any, Final

from jepsen_like.mutants.mutant import (
    Function,
    OneTest,
    Patch,
    ProcessRun,
    SimRuns,
    define,
    power_cuts,
    replaces,
    wraps,
)
from jepsen_like.mutants.situations import ROUGH
from jepsen_like.sim.disk import DiskFiles
from jepsen_like.sim.lossy_files import LossyFiles
from kvraft.core.raft.entry import Entry, HardState
from kvraft.core.storage import datadir, record, recover, snapshots, wal
from kvraft.core.storage.advice import DAMAGED
from kvraft.errors import Corrupt
from kvraft.lib import files


def _cut_at_first_bad_crc() -> list[Patch]:
    return [(record, "_classify_tail", lambda *_: (record.Tail.TORN, "cut", None))]


def _no_sync() -> list[Patch]:
    return [
        (files, "sync", lambda files, handle: files._disk.call())
        for files in (DiskFiles, LossyFiles)  # simulated, and under a real member
    ]


def _no_directory_sync() -> list[Patch]:
    return [(DiskFiles, "sync_dir", lambda files, path: files._disk.call())]


@wraps(DiskFiles, "sync")
def _failed_sync_repeated(original: Function, files: DiskFiles, handle: int) -> None:
    try:
        original(files, handle)
    except OSError:
        original(files, handle)  # "try again": succeeds without the data


@wraps(DiskFiles, "sync")
def _sync_without_space_believed(original: Function, files: DiskFiles, handle: int) -> None:
    try:
        original(files, handle)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise


def _continues_without_its_files() -> list[Patch]:
    return [(datadir.Storage, "_missing_path", lambda storage: "")]


@wraps(wal.Wal, "record_snapshot")
def _state_before_snapshot(original: Function, log: wal.Wal, meta: Any, adopted: bool) -> None:
    if adopted:
        state = log.state._replace(commit=meta.index)
        log._append(wal.RecordKind.STATE, log.last_index + 1, log._pack(tuple(state)))
    original(log, meta, adopted)


@replaces(snapshots.SnapshotFile, "finish")
def _record_without_file(file: snapshots.SnapshotFile) -> None:
    file._append_fields(snapshots.SnapshotFrameKind.TRAILER, (file._chunks, file._total_bytes))
    handle, file._handle = file._handle, -1
    file._files.rename(file._temporary_path, file.path)
    file._files.close(handle)


@wraps(recover, "_replay")
def _chain_from_the_first_segment(
    original: Function, files: Any, wal_dir: str, names: list[wal.SegmentName], *rest: Any
) -> Any:
    first = recover.read_segment(files, wal_dir, names[0])
    if first.head.prior_chain:
        raise Corrupt(first.path, 0, "the chain does not begin with this segment", DAMAGED)
    return original(files, wal_dir, names, *rest)


@wraps(wal.Wal, "save")
def _many_writes_in_one_sync(
    original: Function, log: wal.Wal, state: HardState | None, entries: Sequence[Entry], sync: bool
) -> None:
    files = log._files
    for entry in entries[:-1]:
        log._files = _Unsynced(files)
        try:
            original(log, None, [entry], sync)
        finally:
            log._files = files
    original(log, state, entries[-1:], sync)


class _Unsynced:
    """Files without a sync."""

    def __init__(self, files: Any) -> None:
        self._files = files

    def sync(self, handle: int) -> None:
        """Later."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._files, name)


@wraps(snapshots.SnapshotFile, "__init__")
def _one_temporary_file(original: Function, file: snapshots.SnapshotFile, *arguments: Any) -> None:
    *others, _ = arguments
    original(file, *others, 0)


@wraps(wal.Wal, "_undo_write")
def _chain_of_a_refused_write(
    original: Function, log: wal.Wal, offset: int, error: OSError
) -> None:
    log._framer.chain ^= 1
    original(log, offset, error)


@wraps(datadir, "_purge_segments")
def _purged_up_to_the_newest_snapshot(
    original: Function, disk: files.Files, paths: datadir.Paths, recorded: list[Any], *limits: Any
) -> Any:
    return original(disk, paths, recorded[-1:] * len(recorded), *limits)


@wraps(datadir, "make_dirs")
def _directories_of_a_killed_start(original: Function, disk: files.Files, path: str) -> None:
    if not disk.exists(path):
        original(disk, path)


BUGS_OF_OTHERS: Final = "tests/system/regressions/test_bugs_of_others.py"
DATADIR: Final = "tests/core/storage/test_datadir.py"
FUZZ: Final = "tests/core/storage/test_fuzz.py"

MUTANTS: Final = (
    define(
        "cut at first bad crc",
        "Corruption in the middle of the log is treated as a torn last record.",
        _cut_at_first_bad_crc,
        SimRuns(ROUGH._replace(faults=("bit flip", "kill")), "recovered less"),
    ),
    define(
        "no sync", "Files are never synced.",
        _no_sync,
        SimRuns(ROUGH, "refuses its undamaged disk|recovered less"),
        ProcessRun("power cut of all", 3, "nothing was changed|^(order|replay|reads): "),
    ),
    define(
        "no directory sync", "Directories are never synced after a file is created.",
        _no_directory_sync,
        SimRuns(ROUGH, "refuses its undamaged disk|recovered less"),
    ),
    define(
        "failed sync repeated", "A failed sync is retried, and the retry is trusted.",
        _failed_sync_repeated,
        SimRuns(
            ROUGH._replace(
                faults=("fsync failure", "cut power", "cut power to all"), fault_every_ms=200
            ),
            "refuses its undamaged disk|recovered less",
        ),
    ),
    define(
        "sync without space believed", "Data whose sync failed on a full disk counts as durable.",
        _sync_without_space_believed,
        SimRuns(
            ROUGH._replace(faults=("full disk", "full disk", "cut power"), fault_every_ms=300),
            "refuses its undamaged disk|recovered less",
        ),
    ),
    define(
        "goes on without its files", "A member keeps writing to a log whose files were removed.",
        _continues_without_its_files,
        OneTest("tests/core/storage/test_missing_files.py::test_unlinked_segment_is_detected",
                "DID NOT"),
    ),
    define(
        "state before snapshot",
        "A received snapshot's commit index becomes durable before the snapshot does.",
        _state_before_snapshot,
        power_cuts("received ahead of the log", "entries up to .* were committed"),
        origin="hard state saved, snapshot not",
    ),
    define(
        "record without file", "A snapshot is recorded while its file may still be lost.",
        _record_without_file,
        power_cuts("received ahead of the log", "the log begins at|snapshot"),
        origin="WAL snapshot record without file",
    ),
    define(
        "one temporary file", "Two transfers of one snapshot write to the same file.",
        _one_temporary_file,
        OneTest(f"{DATADIR}::test_two_writers_of_one_snapshot_do_not_share_a_file", ""),
        origin="two quick snapshots",
    ),
    define(
        "chain from the first segment",
        "Checksums are verified from the first segment, which a purge has removed.",
        _chain_from_the_first_segment,
        power_cuts("purge", "the chain does not begin"),
        origin="checksum across purged segments",
    ),
    define(
        "many writes in one sync", "A batch is written as many records, followed by one sync.",
        _many_writes_in_one_sync,
        OneTest(f"{BUGS_OF_OTHERS}::test_log_opens_after_a_torn_append", "followed by a valid one"),
        origin="torn multi-write append",
    ),
    define(
        "chain of a refused write",
        "A write that failed on a full disk still advances the checksum chain.",
        _chain_of_a_refused_write,
        OneTest(f"{FUZZ}::test_power_cut_after_a_full_disk_loses_nothing", "refused"),
    ),
    define(
        "purged up to the newest snapshot",
        "The log entries that an older snapshot needs are removed.",
        _purged_up_to_the_newest_snapshot,
        OneTest(
            f"{FUZZ}::test_corrupt_snapshot_is_skipped_if_there_is_another",
            "the log begins at entry",
        ),
    ),
    define(
        "directories of a killed start",
        "Directories created by an interrupted start are never synced.",
        _directories_of_a_killed_start,
        OneTest(
            f"{DATADIR}::test_directories_of_a_killed_start_survive_a_power_cut",
            "killed at call",
        ),
    ),
)  # fmt: skip

"""Reads and verifies a data directory without locking or changing it, for the admin tools.

Recovery (recover.py) reads the files that a start needs. `read_status` also reads the others:
earlier segments of the log, and the older snapshots that would replace a corrupt newer one.

The member may be running. Its files only grow, appear complete, or are purged. A reader that misses
one finds all on the next attempt, so callers retry before they report corruption.
"""

import posixpath
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from kvraft.core.raft.entry import Entry, SnapshotMeta
from kvraft.core.storage import advice, recover, snapshots
from kvraft.core.storage.datadir import Paths, Recovered, Storage, recovered
from kvraft.core.storage.wal import Identity, segment_names
from kvraft.core.storage.wal_reader import WalReader
from kvraft.errors import Corrupt, ForeignData
from kvraft.lib.files import BROKEN_SUFFIX, Files, disk_errors


class DataDirStatus(NamedTuple):
    """The contents of a data directory."""

    # `recovered` is the state with which the member would start.
    recovered: Recovered
    segments: int
    snapshots: int
    problems: list[str]  # corruption that does not prevent a start
    remarks: list[str]  # other notes for the operator


def read(
    files: Files, data_dir: str, wal_dir: str | None = None, *, evict: bool = False
) -> Recovered:
    """Read the state that a start would begin with. Raises Corrupt, ForeignData or DiskFailed.

    `evict`: leave most of a long log on the disk, for `log_reader`.
    """
    return recovered(_plan_recovery(files, Paths.of(data_dir, wal_dir), evict))


def log_reader(
    files: Files, data_dir: str, wal_dir: str | None, first: int
) -> Callable[[], list[Entry]]:
    """See `Storage.log_reader`."""
    return WalReader(files, Paths.of(data_dir, wal_dir).wal, first).read


def read_snapshot(
    files: Files, data_dir: str, identity: Identity, meta: SnapshotMeta
) -> Iterator[bytes]:
    """The chunks of a snapshot; raises Corrupt."""
    directory = Paths.of(data_dir, None).snap
    return snapshots.read_chunks(files, directory, identity.cluster_id, meta)


def read_status(files: Files, data_dir: str, wal_dir: str | None = None) -> DataDirStatus:
    """Read every file. Raises as `read` does if a start would be refused."""
    paths = Paths.of(data_dir, wal_dir)
    plan = _plan_recovery(files, paths, evict=True)
    problems: list[str] = []
    remarks: list[str] = []
    with disk_errors(paths.data):
        names = files.list_dir(paths.wal)
        snapshot_names = files.list_dir(paths.snap)
    if plan.torn:
        remarks.append(
            f"{plan.last.path} ends in the middle of a record (byte {plan.last.scan.end}): the"
            " write is in progress or was interrupted, and was never acknowledged"
        )
    in_use = [posixpath.basename(path) + BROKEN_SUFFIX for path in plan.renamed]
    set_aside = {name for name in [*names, *snapshot_names] if name.endswith(BROKEN_SUFFIX)}
    set_aside.difference_update(in_use)
    remarks += [f"{name} was set aside by an earlier start" for name in sorted(set_aside)]
    problems += _check_earlier_segments(files, paths.wal, plan)
    intact, damaged = _check_snapshots(files, paths.snap, plan)
    problems += damaged
    count = len(recover.consecutive_segments(segment_names(names)))
    return DataDirStatus(recovered(plan), count, intact, problems, remarks)


def _plan_recovery(files: Files, paths: Paths, evict: bool) -> recover.RecoveryPlan:
    if not Storage.exists(files, paths.data, paths.wal):
        where = "specify the member's data directory, and its --wal-dir if it has one"
        raise Corrupt(paths.wal, 0, "there is no log", where)
    try:
        with disk_errors(paths.data):
            return recover.recover(files, paths.wal, paths.snap, evict=evict)
    except Corrupt as error:
        raise advice.with_data_dir(advice.without_verify_hint(error), paths.data) from error
    except ForeignData as error:
        raise advice.with_data_dir(error, paths.data) from error


def _check_earlier_segments(files: Files, wal_dir: str, plan: recover.RecoveryPlan) -> list[str]:
    """Describe any corruption in the segments that a start no longer reads."""
    names = recover.consecutive_segments(segment_names(files.list_dir(wal_dir)))
    # A running member may have begun another segment since the plan was made.
    names = [name for name in names if name <= plan.last.name]
    index = plan.snapshot.index if plan.snapshot is not None else 0
    problems: list[str] = []
    previous: recover.Segment | None = None
    for name in names[: recover.first_needed_segment(names, index) + 1]:
        parts = (
            [plan.last] if name == plan.last.name else recover.read_in_parts(files, wal_dir, name)
        )
        try:
            # Only the last part is kept: it has the segment's final chain value.
            (segment,) = deque(parts, maxlen=1)
        except (Corrupt, ForeignData) as error:
            what = error.reason if isinstance(error, Corrupt) else "not a kvraft log"
            path = f"{wal_dir}/{name.file_name()}"
            problems.append(f"{path}: {what}; the member can start without this file")
            previous = None
            continue
        if previous is not None and segment.head.prior_chain != previous.scan.chain:
            problems.append(f"{previous.path}: records are missing before the next segment")
        previous = segment
    return problems


def _check_snapshots(
    files: Files, snap_dir: str, plan: recover.RecoveryPlan
) -> tuple[int, list[str]]:
    """Verify all snapshot files; return the number of intact ones and the others' problems."""
    intact = sum(path.endswith(snapshots.SUFFIX) for path in plan.renamed)
    problems: list[str] = []
    for name in snapshots.snapshot_names(files.list_dir(snap_dir)):
        try:
            snapshots.verify_named(files, snap_dir, plan.log_end.identity.cluster_id, name)
        except Corrupt as error:
            problems.append(f"{error.path}: {error.reason} (at byte {error.offset})")
        else:
            intact += 1
    return intact, problems

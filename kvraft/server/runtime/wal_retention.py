"""Chooses the snapshots that `--wal-retention` keeps, so that a replay can reach back that far.

A replay begins at a snapshot and needs the whole log after it. A busy member takes thousands of
snapshots in a day, so only a few of them are kept: the first of each part of the period. Their ages
are those of the files, which a restart does not change.
"""

from __future__ import annotations

import time
from typing import Final

from kvraft.core.storage.snapshots import snapshot_names
from kvraft.lib.files import PosixFiles

PARTS: Final = 8  # of the period: that many more snapshots, and an eighth more log than it needs


def retained_snapshots(retention_s: int, snap_dir: str) -> list[int]:
    """Return the indices of the snapshots to keep; the log is kept from the first of them on.

    The first is older than the period, or else 0, for the beginning of the log. Raises OSError.
    """
    files = PosixFiles()
    begin_s = time.time() - retention_s
    kept, last_part = [0], None
    for name in snapshot_names(files.list_dir(snap_dir)):
        written_s = files.modified_s(f"{snap_dir}/{name.file_name()}")
        part = written_s * PARTS // retention_s
        if part != last_part:
            kept = [name.index] if written_s <= begin_s else [*kept, name.index]
        last_part = part
    return kept

"""Which snapshots `--wal-retention` keeps, at a start and afterwards.

A replay begins at a snapshot and needs the whole log after it. A busy member takes thousands of
snapshots in a day, so only a few of them are kept: the first of each part of the period. Their ages
are those of the files, which a restart does not change. Received snapshots are kept too, because
the log has a gap before each of them.
"""

import time
from contextlib import closing, suppress
from typing import Final

from kvraft.core.storage.snapshots import SnapshotReader, snapshot_names
from kvraft.errors import Corrupt
from kvraft.lib.files import PosixFiles

# The retention period is divided into this many parts, and the first snapshot of each is kept. So
# the log covers up to one part more than the period, or longer if snapshots are rare.
PARTS: Final = 8
# Besides the first snapshot of each part, at most this many received snapshots are kept, so that a
# member that keeps falling behind does not fill its disk.
MAX_RECEIVED: Final = 8

RETENTION_ADVICE: Final = (
    "--wal-retention keeps old log files even on a full disk; add space, or restart this member "
    "with a shorter retention to remove the files that recovery does not need"
)


def retained_snapshots(retention_s: int, snap_dir: str) -> list[int]:
    """Return the indices of the snapshots to keep; the log is kept from the first of them on.

    The first is older than the period, or else 0, for the beginning of the log. Raises OSError.
    """
    files = PosixFiles()
    begin_s = time.time() - retention_s
    kept, received, last_part = [0], [], None
    for name in snapshot_names(files.list_dir(snap_dir)):
        path = f"{snap_dir}/{name.file_name()}"
        written_s = files.modified_s(path)
        part = written_s * PARTS // retention_s
        if part != last_part:
            kept = [name.index] if written_s <= begin_s else [*kept, name.index]
        elif _is_received(files, path):
            received.append(name.index)
        last_part = part
    return sorted(kept + [index for index in received[-MAX_RECEIVED:] if index > kept[0]])


def _is_received(files: PosixFiles, path: str) -> bool:
    with suppress(Corrupt), closing(SnapshotReader(files, path)) as reader:
        return reader.header.log_end < reader.header.meta.index
    return False

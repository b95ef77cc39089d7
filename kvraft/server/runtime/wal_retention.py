"""Which old files a member keeps: more for `--wal-retention`, and fewer after a full disk.

A replay begins at a snapshot and needs the whole log after it. A busy member takes thousands of
snapshots in a day, so only a few of them are kept: the first of each part of the period. Their ages
are those of the files, which a restart does not change. Received snapshots are kept too, because
the log has a gap before each of them.
"""

from __future__ import annotations

import time
from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from kvraft.core.storage.snapshots import SnapshotReader, snapshot_names
from kvraft.errors import Corrupt, DiskFull
from kvraft.lib.files import PosixFiles, disk_errors
from kvraft.lib.program.logs import logger

if TYPE_CHECKING:
    from kvraft.core.storage import Storage
    from kvraft.server.runtime.disk_queue import DiskQueue

PARTS: Final = 8  # of the period: that many more snapshots, and an eighth more log than it needs
MAX_RECEIVED: Final = 8  # the newest: a member that keeps falling behind must not fill its disk
# The manual's smallest disk; with less, old files may refill it.
AMPLE_FREE_BYTES: Final = 2 * 10**9

_log = logger("fileutil")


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


class SpaceReclaimer:
    """Removes the files that neither recovery nor a flag needs, once the disk has been full.

    It continues while space is short: else the old files would soon stop the writes again.
    """

    def __init__(self, storage: Storage, disk: DiskQueue) -> None:
        self.required_files = (0, 0)  # see `ServerSettings.required_files`; 0 keeps all
        self.is_active = False  # set it when a write has found the disk full
        self._storage = storage
        self._disk = disk
        self._has_warned = False

    async def reclaim(self, keep_after: int | None) -> list[str]:
        """Return the removed paths; the log after `keep_after` stays. Raises DiskFailed."""
        try:
            removed, free_bytes = await self._disk.run(partial(self._purge, keep_after))
        except DiskFull:  # some file systems need space to remove a file
            return []
        if removed and not self._has_warned:
            self._has_warned = True
            _log.warning(
                "the disk is full; removing old snapshots and WAL files that recovery does not "
                "need, so `kvraft log` has less history until %d MB are free",
                AMPLE_FREE_BYTES // 10**6,
            )
        if free_bytes >= AMPLE_FREE_BYTES:
            self.is_active = self._has_warned = False
        return list(removed)

    def _purge(self, keep_after: int | None) -> tuple[list[str], int]:
        removed = self._storage.purge(*self.required_files, keep_after)
        with disk_errors("the data directory"):
            return removed, self._storage.free_bytes()

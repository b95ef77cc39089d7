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

from kvraft.core.replica import limits
from kvraft.core.storage.snapshots import SnapshotReader, snapshot_names
from kvraft.errors import Corrupt, DiskFull
from kvraft.lib.files import PosixFiles, disk_errors
from kvraft.lib.program.logs import logger

if TYPE_CHECKING:
    from kvraft.core.storage import Storage
    from kvraft.server.runtime.disk_queue import DiskQueue

# The retention period is divided into this many parts, and the first snapshot of each is kept. So
# the log covers up to one part more than the period, or longer if snapshots are rare.
PARTS: Final = 8
# Besides the first snapshot of each part, at most this many received snapshots are kept, so that a
# member that keeps falling behind does not fill its disk.
MAX_RECEIVED: Final = 8
# The manual's rule for the size of a disk. With less free space, old files may refill it.
BASE_DISK_BYTES: Final = 320_000_000
DISK_FACTOR: Final = 9  # times the size of the store
# With this much free space, the disk does not count as short of space, however large the store is.
AMPLE_FREE_BYTES: Final = 2 * 10**9
# On a disk with ample space, old files are removed only if writes keep failing for this many retry
# intervals (`DISK_FULL_RETRY_MS`). The disk may have been full only briefly.
PERSISTENT_RETRIES: Final = 3
# Failed writes that are further apart than this count as unrelated. The time is longer than the
# interval between attempts to save a large snapshot.
FORGET_FAILURE_S: Final = 600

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

    It continues while space is short: else the old files would soon stop the writes again. A disk
    that has space keeps its files, since another program may have filled it only briefly. But if
    writes keep failing there, a disk quota or a large snapshot is the cause, and removal helps.
    """

    def __init__(self, storage: Storage, disk: DiskQueue) -> None:
        self.required_files = (0, 0)  # see `ServerSettings.required_files`; 0 keeps all
        self._storage = storage
        self._disk = disk
        self._is_active = False
        self._has_warned = False
        # These are the times of the first and last write that failed despite ample free space.
        self._unexplained_s: tuple[float, float] | None = None

    async def reclaim(self, keep_after: int | None, data_bytes: int, has_failed: bool) -> list[str]:
        """Return the removed paths; the log after `keep_after` stays. Raises DiskFailed.

        `has_failed`: a write has found the disk full since the last call, or still waits for space.
        """
        if not (has_failed or self._is_active):
            return []
        ample_bytes = min(AMPLE_FREE_BYTES, BASE_DISK_BYTES + DISK_FACTOR * data_bytes)
        is_short = [free < ample_bytes for free in await self._disk.run(self._free_bytes)]
        self._is_active = any(is_short)
        if self._is_active:
            self._unexplained_s = None
        elif has_failed and self._keeps_failing():
            is_short = [True, True]
        else:
            self._has_warned = False
            return []
        snapshots, wals = (self.required_files[n] if is_short[n] else 0 for n in range(2))
        purge = partial(self._storage.purge, snapshots, wals, keep_after)
        try:
            removed = await self._disk.run(purge)
        except DiskFull:
            # Some file systems need free space even to remove a file.
            return []
        if removed and not self._has_warned:
            self._has_warned = True
            _log.warning(
                "the disk is full; removing old snapshots and WAL files that recovery does not "
                "need, so `kvraft log` has less history until %d MB are free",
                ample_bytes // 10**6,
            )
        return list(removed)

    def _keeps_failing(self) -> bool:
        """Record a failure that the free space does not explain; True if it is not a brief one."""
        now_s = time.monotonic()
        first_s, last_s = self._unexplained_s or (now_s, now_s)
        if now_s - last_s > FORGET_FAILURE_S:
            first_s = now_s
        self._unexplained_s = first_s, now_s
        return now_s - first_s > PERSISTENT_RETRIES * limits.DISK_FULL_RETRY_MS / 1000

    def _free_bytes(self) -> tuple[int, int]:
        with disk_errors("the data directory"):
            return self._storage.free_bytes(), self._storage.free_bytes(for_log=True)

"""Durable state of one member: write-ahead log, snapshots, recovery.

Start with `datadir`: its `Storage` is all that a member uses. `wal` and `snapshots` write files
made of the checksummed frames of `record`; `recover` reads them at a start, and `datadir_status`
for offline tools; `wal_reader` reads the log for members that are catching up. `backups` is the
portable file format, and `etcd_snapshot` the same in etcd's format, with `etcd_records` for its v3
records. `advice` has the operator's instructions in errors. All I/O goes through an injected
`Files`; `memory` is one without a disk.
"""

from kvraft.core.storage.datadir import Recovered, SnapshotWriter, Storage
from kvraft.core.storage.wal import Identity
from kvraft.lib.files import Files, PosixFiles

__all__ = ["Files", "Identity", "PosixFiles", "Recovered", "SnapshotWriter", "Storage"]

"""Durable state of one member: write-ahead log, snapshots, recovery."""

from __future__ import annotations

from kvraft.core.storage.datadir import Recovered, SnapshotWriter, Storage
from kvraft.core.storage.wal import Identity
from kvraft.lib.files import Files, PosixFiles

__all__ = ["Files", "Identity", "PosixFiles", "Recovered", "SnapshotWriter", "Storage"]

"""Bounds of the log and the snapshots, each with the reason for its number."""

from __future__ import annotations

from typing import Final

WAL_SEGMENT_BYTES: Final = 64_000_000  # a segment is closed at this size; as etcd 2.3
WAL_RECORD_BYTES: Final = 128 << 20  # one record: twice what a leader holds uncommitted
WAL_LENGTHENED_BYTES: Final = 1 << 20  # of zeros after the records: room for thousands of them
SMALL_SEGMENT_BYTES: Final = 64 << 10  # one this short is copied rather than followed by another
SNAPSHOTS_KEPT: Final = 2  # at least: the newest may turn out unreadable

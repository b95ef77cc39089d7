"""Limits of the key space, each with the reason for its value."""

from __future__ import annotations

from typing import Final

# --- key space ---------------------------------------------------------------------------
HISTORY_EVENTS: Final = 1000  # as etcd 2.3; clients rely on error 401 beyond it
MAX_PATH_DEPTH: Final = 128  # components of a key: ample; depth slows down lookups
WATCH_QUEUE: Final = 100  # undelivered events per watcher; as etcd 2.3
WATCH_BURST: Final = WATCH_QUEUE // 2  # entries applied between wake-ups, so that their events fit
GET_INLINE_NODES: Final = 2000  # a larger response is streamed in slices: 3 ms of loop time

# --- the memory of objects without their names and values, as the quota counts it --------
FILE_BYTES: Final = 250  # a file, including its indices and its directory entry
DIRECTORY_BYTES: Final = 400  # the same for a directory, plus its dict of children
EVENT_BYTES: Final = 500  # with its cached document

# --- peers -------------------------------------------------------------------------------
SNAPSHOT_CHUNK_NODES: Final = 1000  # nodes per snapshot chunk: about 1 ms of encoding

# --- key space: slices of long work ------------------------------------------------------
EXPIRE_BATCH: Final = 2000  # keys that one SYNC expires: about 10 ms; the next one continues
VIEW_CHUNK_BYTES: Final = 256 << 10  # one slice of a listing: few large values fill it early
SORT_RUN_NODES: Final = 4096  # names sorted at once: about 2 ms, then merged lazily
SNAPSHOT_CHUNK_BYTES: Final = 1 << 20  # a chunk ends early at large values: 1 ms of copying
RECLAIM_SLICE_NODES: Final = 2000  # removed nodes freed per loop iteration: about 1 ms
RECLAIM_BACKLOG: Final = 1000  # removed directories not yet freed; beyond it, deletes free some

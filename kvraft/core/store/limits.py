"""Limits of the key space, each with the reason for its value."""

from typing import Final

# --- key space ---------------------------------------------------------------------------
# The history covers this many store indexes, as in etcd 2.3. A watch from an earlier index fails
# with etcd's error code 401, and clients rely on that.
HISTORY_EVENTS: Final = 1000
# A key has at most this many components. That is ample, and deeper keys slow down lookups.
MAX_PATH_DEPTH: Final = 128
WATCH_QUEUE: Final = 100  # undelivered events per watcher; as etcd 2.3
# The v2 watchers are woken at least once per this many applied entries, to drain their queues.
# Sending a watcher's events is not deferred unless its queue has room for more than this many.
WATCH_BURST: Final = WATCH_QUEUE // 2
# A read of more nodes than this is done in slices. This many take 3 ms of event loop time.
GET_INLINE_NODES: Final = 2000

# --- the memory of objects without their names and values, as the quota counts it --------
# The size of a file includes its created and modified index, and its entry in the parent.
FILE_BYTES: Final = 250
# The size of a directory also includes its dict of children.
DIRECTORY_BYTES: Final = 400
EVENT_BYTES: Final = 500  # with its cached document

# --- peers -------------------------------------------------------------------------------
# A snapshot chunk has at most this many v2 nodes, events or server records. Encoding this many
# nodes takes about 1 ms.
SNAPSHOT_CHUNK_NODES: Final = 1000

# --- key space: slices of long work ------------------------------------------------------
# One SYNC entry expires at most this many keys, which takes about 10 ms. The next one continues.
EXPIRE_BATCH: Final = 2000
# A slice of a listing ends early at this size, so that large values do not stall the event loop.
# A long value is also searched in pieces of this size.
VIEW_CHUNK_BYTES: Final = 256 << 10
# This many names are sorted at once, which takes about 2 ms. The sorted runs are merged lazily.
SORT_RUN_NODES: Final = 4096
# A snapshot chunk ends early once it reaches this size, which takes 1 ms to copy. The state of an
# application's state machine is also split into chunks of this size.
SNAPSHOT_CHUNK_BYTES: Final = 1 << 20
# One event loop iteration frees up to this many removed nodes, which takes about 1 ms.
RECLAIM_SLICE_NODES: Final = 2000
# If a removal leaves more than this many directories waiting to be freed, up to this many nodes
# are freed immediately. This slows the growth of the backlog during frequent removals.
RECLAIM_BACKLOG: Final = 1000

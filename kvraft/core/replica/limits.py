"""Limits of a member's work, each with the reason for its value."""

from __future__ import annotations

from typing import Final

# --- proposals, forwarding, reads --------------------------------------------------------
MAX_PENDING_BYTES: Final = 256 << 20  # total size of pending writes; fits a few of the largest
MAX_PENDING_PROPOSALS: Final = 16384  # pending writes per member: twice the connections expected
MAX_PENDING_READS: Final = 65536  # quorum reads waiting for a round; each costs little
PROPOSAL_BATCH_ENTRIES: Final = 1024  # proposals given to the log at once: a few ms of work
FORWARD_WINDOW_BATCHES: Final = 64  # forwarded batches without a reply, per leader
FORWARD_BATCH_BYTES: Final = 1 << 20  # one forwarded batch: the size of one append
BATCH_WAIT_ITERATIONS: Final = 8  # the longest delay of a small batch; shorter than a fast sync
STAMP_INTERVAL_MS: Final = 20  # how stale log time may be for a write while keys with a TTL exist
SYNC_INTERVAL_MS: Final = 500  # the leader expires keys at most this often; as etcd 2.3
# An idle cluster with TTLs stamps this often. A restart can extend TTLs by the time since the last
# stamp, and only a write reveals a hung disk.
IDLE_STAMP_INTERVAL_MS: Final = 5000
WALL_STAMP_INTERVAL_MS: Final = 500  # the largest error of an entry's time in `kvraft log`

# --- peers -------------------------------------------------------------------------------
MAX_INCOMING_SNAPSHOTS: Final = 2  # received, but not installed yet: the current and the next
DISK_FULL_RETRY_MS: Final = 1000  # how soon a write is tried again on a full disk

# --- storage -----------------------------------------------------------------------------
DEFAULT_SNAPSHOT_COUNT: Final = 10_000  # entries between snapshots, at least; as etcd 2.3
# A snapshot writes at most this many keys per change since the previous one. So a restart replays
# about one entry per ten keys.
SNAPSHOT_KEYS_PER_CHANGE: Final = 10
# A v3 record counts as this many keys. Each v3 write adds a record, so a snapshot writes at most
# two records per change.
V3_RECORD_WEIGHT: Final = 5
SNAPSHOT_LOG_BYTES: Final = 64_000_000  # log between snapshots of a small store: one WAL segment
MEMORY_LOG_BYTES: Final = 32_000_000  # of applied entries: twice a follower's in-flight bytes
ENTRY_COST_BYTES: Final = 192  # the memory of an entry's objects, beyond its size in the log
# This much log before the last snapshot is kept for slow followers: 5,000 entries of 3 KB.
KEPT_LOG_BYTES: Final = 16_000_000
SNAPSHOT_RETRY_S: Final = 1  # first delay after a snapshot failed on a full disk; then doubled
SNAPSHOT_MAX_RETRY_S: Final = 60  # longest delay: each attempt reads a store of maybe gigabytes

# --- members and observers that are catching up ------------------------------------------
# The limit of a backlog, in snapshot sizes. It must hold the log between two snapshots, the writes
# while the second is saved, and the writes while the first is sent over a link that is only just
# faster than the clients.
BACKLOG_SNAPSHOTS: Final = 3
# A member's backlog is dropped after this many election timeouts without a reply. One append may
# take long on a slow link.
BACKLOG_SILENCE_ELECTIONS: Final = 60
# A snapshot is stale once the log after it exceeds a quarter of its size. Applying that much log
# takes as long as saving a new snapshot.
STALE_SNAPSHOT_DIVISOR: Final = 4
# A receiver whose lag grows by this much is too slow. A burst of writes adds less.
LAG_GROWTH_BYTES: int = 16_000_000

# --- backups -----------------------------------------------------------------------------
PURGE_INTERVAL_S: float = 30  # how often old files are purged; as etcd 2.3

# --- observability -----------------------------------------------------------------------
CLOCK_DIFFERENCE_S: Final = 1.0  # a larger one between members logs a warning, as etcd 2.3
CLOCK_SKEW_S: Final = 0.25  # above the usual skew of synchronized clocks and message delay
# The search for the last stamp reads this many entries, in 2 ms. Hardly more arrive between two
# heartbeats.
STAMP_SEARCH_ENTRIES: Final = 8192
LOG_TIME_MIN_LAG_S: Final = 0.05  # a restart drops a smaller lag, so that jitter does not add up
# A larger lag exceeds any message delay, so it means that the wall clock was wrong.
LOG_TIME_LAG_S: Final = 30.0

# --- membership --------------------------------------------------------------------------
MAX_WAITING_CHANGES: Final = 64  # pending membership changes of one member's clients
MAX_QUEUED_CHANGES: Final = 256  # on a leader, from all members; each needs its own commit

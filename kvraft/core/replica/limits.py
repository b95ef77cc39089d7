"""Limits of a member's work, each with the reason for its value."""

from __future__ import annotations

from typing import Final

# --- proposals, forwarding, reads --------------------------------------------------------
MAX_PENDING_BYTES: Final = 256 << 20  # of pending writes: a few of the largest, many others
MAX_PENDING_PROPOSALS: Final = 16384  # pending writes per member: twice the connections expected
MAX_PENDING_READS: Final = 65536  # quorum reads waiting for a round; each costs little
PROPOSAL_BATCH_ENTRIES: Final = 1024  # proposals given to the log at once: a few ms of work
FORWARD_WINDOW_BATCHES: Final = 64  # forwarded batches without a reply, per leader
FORWARD_BATCH_BYTES: Final = 1 << 20  # one forwarded batch: the size of one append
BATCH_WAIT_ITERATIONS: Final = 8  # a small batch's delay: less than a sync on a good disk
STAMP_INTERVAL_MS: Final = 20  # how stale log time may be for a write while keys with a TTL exist
SYNC_INTERVAL_MS: Final = 500  # the leader expires keys at most this often; as etcd 2.3
WALL_STAMP_INTERVAL_MS: Final = 500  # how much older than an entry its time in `kvraft log` may be

# --- peers -------------------------------------------------------------------------------
MAX_INCOMING_SNAPSHOTS: Final = 2  # received, but not installed yet: the current and the next
DISK_FULL_RETRY_MS: Final = 1000  # how soon a write is tried again on a full disk

# --- storage -----------------------------------------------------------------------------
DEFAULT_SNAPSHOT_COUNT: Final = 10_000  # entries between snapshots, at least; as etcd 2.3
SNAPSHOT_KEYS_PER_CHANGE: Final = 10  # keys written per change; a start replays a tenth as many
V3_RECORD_WEIGHT: Final = 5  # in keys; each v3 write adds a record, so two are written per change
SNAPSHOT_LOG_BYTES: Final = 64_000_000  # between snapshots of a smaller store: one WAL segment
MEMORY_LOG_BYTES: Final = 32_000_000  # of applied entries: twice a follower's in-flight bytes
ENTRY_COST_BYTES: Final = 192  # of an entry's objects in memory, beyond what the log counts for it
KEPT_LOG_BYTES: Final = 16_000_000  # before the last snapshot, for slow followers: 5000 x 3 KB
SNAPSHOT_RETRY_S: Final = 1  # first delay after a snapshot failed on a full disk; then doubled
SNAPSHOT_MAX_RETRY_S: Final = 60  # longest delay: each attempt reads a store of maybe gigabytes

# --- members and observers that are catching up ------------------------------------------
# A backlog, in snapshot sizes: the log between two snapshots, the writes while the second is saved,
# and the writes while the first is sent over a link that is only just faster than the clients.
BACKLOG_SNAPSHOTS: Final = 3
BACKLOG_SILENCE_ELECTIONS: Final = 60  # without a reply; one append may take long on a slow link
STALE_SNAPSHOT_DIVISOR: Final = 4  # applying a quarter of its size takes as long as saving another
LAG_GROWTH_BYTES: int = 16_000_000  # more than a burst of writes: the receiver is too slow

# --- backups -----------------------------------------------------------------------------
PURGE_INTERVAL_S: float = 30  # how often old files are purged; as etcd 2.3

# --- observability -----------------------------------------------------------------------
CLOCK_DIFFERENCE_S: Final = 1.0  # a larger one between members logs a warning, as etcd 2.3
CLOCK_SKEW_S: Final = 0.25  # above the usual skew of synchronized clocks and message delay
STAMP_SEARCH_ENTRIES: Final = 8192  # in 2 ms; about the most that arrive between two heartbeats
LOG_TIME_MIN_LAG_S: Final = 0.05  # a restart drops a smaller lag, so that jitter does not add up
LOG_TIME_LAG_S: Final = 30.0  # exceeds any message delay; beyond it the wall clock was wrong

# --- membership --------------------------------------------------------------------------
MAX_WAITING_CHANGES: Final = 64  # pending membership changes of one member's clients
MAX_QUEUED_CHANGES: Final = 256  # on a leader, from all members; each needs its own commit

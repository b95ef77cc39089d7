"""Bounds of a member's process, each with the reason for its number."""

from __future__ import annotations

from typing import Final

# --- storage -----------------------------------------------------------------------------
FAST_SYNC_S: Final = 0.0005  # a sync on the loop: as long as the work for a few hundred requests
THREAD_JOBS_PER_SLOW_S: Final = 16_000  # after a slow one: a disk of 4 ms gets 1.5 % of the loop
PATHS_CHECK_S: Final = 0.5  # between checks for moved files, which lose the writes until then

# --- key space: slices of long work ------------------------------------------------------
HEALTH_TIMEOUT_MS: Final = 1000  # /health: a quorum read that takes longer is no health

# --- observability -----------------------------------------------------------------------
DELAYS_KEPT: Final = 256  # intervals that explain slow requests: some minutes of a bad disk
MIN_DELAY_S: Final = 0.02  # a shorter delay does not explain a slow request
SLOW_SYNC_S: Final = 1.0  # a sync that takes longer is warned of; as etcd 3
CHECK_PAUSE_S: Final = 0.004  # between slices of a digest of 1 ms: a fifth of the loop's time
CHECK_INLINE_BYTES: Final = 64 << 10  # of a slice hashed on the loop: 0.1 ms; more in a thread
CHECK_TIMEOUT_S: Final = 120  # for the digests of all members: a million keys take some 10 s
CHECK_GRACE_S: Final = 10  # for the others, beside the time that the first one has taken
CHECK_DIGEST_BYTES: Final = 64  # of a digest or version in a frame; ours have 32 or fewer
DESCRIPTORS_REFRESH_S: Final = 5  # how often open descriptors are counted; as etcd 2.3
PROBE_INTERVAL_S: Final = 30  # how often other members' clocks are looked at; as etcd 2.3
PROBE_TIMEOUT_S: Final = 5  # a member that takes longer tells nothing about its clock
MAX_PROBE_ROUND_TRIP_S: Final = (
    0.5  # an answer that took longer says nothing about a difference of 1 s
)

# --- membership --------------------------------------------------------------------------
MAX_ADDRESS_HINTS: Final = 64  # members that told their URLs before the log did: see addressbook

# --- testing -----------------------------------------------------------------------------
PAUSED_BATCHES: Final = 4096  # of frames kept for a paused member: minutes of heartbeats

"""Limits of the Raft core, each with the reason for its value."""

from __future__ import annotations

from typing import Final

# --- consensus ---------------------------------------------------------------------------
MAX_APPEND_BYTES: Final = 1 << 20  # one append: amortises a frame, does not delay heartbeats
MAX_INFLIGHT_APPENDS: Final = 512  # in-flight appends per follower; as etcd 2.3
MAX_INFLIGHT_BYTES: Final = 16 << 20  # in-flight bytes per follower: 512 full appends are too many
MAX_UNCOMMITTED_BYTES: Final = 64 << 20  # a leader without quorum rejects writes, to limit memory
MAX_APPLY_ENTRIES: Final = 512  # committed entries per Ready: a few ms of the loop's time
MAX_APPLY_BYTES: Final = 16 << 20  # committed bytes per Ready, for the same reason
MAX_UNAPPLIED_BYTES: int = 32 << 20  # above this, a lagging follower withholds its replies
# A follower drops appends once this many windows are unwritten, because leaders up to 0.5.0 keep
# sending to a follower whose disk hangs.
MAX_UNWRITTEN_WINDOWS: Final = 2
MAX_HELD_MESSAGES: int = 1024  # messages awaiting a sync: twice the replies to a full window
# After a slow sync, a member allows the voters at most this many extra election timeouts. More
# would delay the recovery from a hung disk.
MAX_VOTE_WAIT_TIMEOUTS: Final = 5

# --- consensus, bookkeeping --------------------------------------------------------------
PROMOTE_LAG_ENTRIES: Final = 1000  # a learner this close catches up within a heartbeat or two
PROMOTE_LAG_BYTES: Final = 4 << 20  # 1,000 large values would take longer than that
# Evicted entries keep one offset per run of this size, which is thus the error of a measured lag. A
# larger error would look like a slow receiver.
EVICTED_RUN_BYTES: Final = 1 << 20
MAX_WAITING_READS: Final = 4096  # batches of forwarded reads on a leader; more are sent again

"""Limits of the Raft core, each with the reason for its value."""

from typing import Final

# --- consensus ---------------------------------------------------------------------------
# The size limit of the entries in one append, or in one batch for an observer. It is large enough
# to amortize the cost per message, and small enough not to delay heartbeats. An entry that exceeds
# the limit is sent alone.
MAX_APPEND_BYTES: Final = 1 << 20
# A leader's window of unacknowledged appends holds this many per follower, as in etcd 2.3.
MAX_INFLIGHT_APPENDS: Final = 512
# The window is limited in bytes too, because 512 full appends take 512 MiB.
MAX_INFLIGHT_BYTES: Final = 16 << 20
# A leader stops appending writes at this many uncommitted or unwritten bytes, which limits its
# memory while it has no quorum or its disk hangs.
MAX_UNCOMMITTED_BYTES: Final = 64 << 20
# `RaftCore.ready` returns at most this many committed entries at a time, so that applying them
# blocks the event loop for only a few ms.
MAX_APPLY_ENTRIES: Final = 512
# For the same reason, those entries have at most this total size, unless a single entry is larger.
MAX_APPLY_BYTES: Final = 16 << 20
# Unapplied entries stay in memory, so a follower that is catching up withholds its append replies
# while more than this many committed bytes are unapplied.
MAX_UNAPPLIED_BYTES: int = 32 << 20
# A follower drops appends once this many windows are unwritten. That limits its memory while its
# disk hangs, whatever its leaders send.
MAX_UNWRITTEN_WINDOWS: Final = 2
# If more messages than this wait for a follower's disk write, the next tick keeps only the newest
# of each kind and peer. The value is twice MAX_INFLIGHT_APPENDS, to allow for normal replies.
MAX_HELD_MESSAGES: int = 1024
# After a slow sync, a member allows the voters at most this many extra election timeouts. More
# would delay the recovery from a hung disk.
MAX_VOTE_WAIT_TIMEOUTS: Final = 5

# --- consensus, bookkeeping --------------------------------------------------------------
# A learner is promoted only if it lacks at most this many entries, so that it can catch up within
# one or two heartbeats.
PROMOTE_LAG_ENTRIES: Final = 1000
# The learner's lag is also limited in bytes, because 1,000 large values would take longer.
PROMOTE_LAG_BYTES: Final = 4 << 20
# Evicted entries keep one offset per run of this size, which is thus the error of a measured lag. A
# larger error would look like a slow receiver.
EVICTED_RUN_BYTES: Final = 1 << 20
# A leader queues at most this many batches of forwarded reads. It ignores further batches, which
# the followers send again.
MAX_WAITING_READS: Final = 4096

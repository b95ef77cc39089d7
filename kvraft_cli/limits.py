"""Bounds of kvraftctl, each with the reason for its number."""

from __future__ import annotations

from typing import Final

# --- kvraftctl ---------------------------------------------------------------------------
MAX_ANSWER_BYTES: Final = 1 << 30  # of one body; a listing of millions of keys has less
MAX_REDIRECTS: Final = 10  # followed for one request; what etcdctl allows
MAX_STDIN_BYTES: Final = 64 << 20  # of a value; servers take less, and stdin may be endless
MAX_CONNECT_S: Final = 30  # for one connection where nothing shorter is asked for; etcdctl's
HEALTH_TIMEOUT_S: Final = 30  # for a member to say how it is; a hung one must not hang the rest
LOCK_END_SHARE: Final = 6  # of a lock's TTL, for the command to end before others get the lock
LOCK_KILL_SHARE: Final = 30  # of a lock's TTL, for SIGKILL to take effect before others get it
LOCK_LOST_GRACE_S: Final = 2  # until SIGKILL if the key was deleted: the next holder may be running

# --- command line, moving data -----------------------------------------------------------
MIRROR_WORKERS: Final = (
    16  # requests at the same time: they share disk syncs, and leave room for clients
)
MIRROR_MAX_BACKOFF_S: Final = 5  # between attempts at a target that is away; it is found soon
MIRROR_INDIVIDUAL_TTLS: Final = 64  # more keys with a TTL are read with the whole tree instead
MIRROR_CHECK_SHARE: Final = 10  # the pause after a check, in its durations: a tenth of the time
MIRROR_LATE_S: Final = 10  # a write without an answer happens within etcd's 7 s, or not at all
LOAD_WRITES: Final = 128  # at the same time, by import-json: more share no more disk syncs
LOAD_MAX_WRITES: Final = 1024  # that may be asked for: more wait for each other at the leader
BENCH_MAX_CONNECTIONS: Final = 10_000  # a server takes 16384, one address has 28 000 ports
BENCH_MAX_KEYS: Final = 1_000_000  # a server needs some 400 bytes for each
BENCH_MAX_VALUE_BYTES: Final = 1 << 20  # ten times that is the longest request a server takes
LOAD_ATTEMPTS: Final = 12  # of one imported key: half a minute, in which a cluster elects a leader
LOAD_AHEAD: Final = 4096  # keys that wait in order: far more than requests under way
BULK_TIMEOUT_S: Final = 15  # for the answer to a write; etcd says after 7 s that it does not know
BULK_WRITES: Final = 8  # of one worker at the same time: to wait for them costs as much as for one
BULK_DRAIN_S: Final = 2  # for the answers that are owed when the program is to end
PIECE_BYTES: Final = 1 << 16  # of a file that is converted while it is read

"""Bounds of the client library, each with the reason for its number."""

from __future__ import annotations

from typing import Final

# --- locks, elections, leases ------------------------------------------------------------
KEEP_TRIES_PER_TTL: Final = 3  # refreshes in a TTL: two may fail before what is held is lost
KEEP_MIN_PAUSE_S: Final = 0.1  # before a refresh that failed is tried again, for TTLs of a second
QUEUE_PAUSE_S: Final = 0.2  # after an outage; many who wait for a lock must not hammer the servers
LEASE_PARALLEL: Final = 8  # requests at a time for the keys of one lease: a burst three times a TTL
QUEUE_WARN_S: Final = 60  # between warnings while a lock cannot reach the cluster
REWRITE_TRIES: Final = 50  # with the pauses below, about 10 s of losing to other writers
REWRITE_PAUSE_MIN_S: Final = 0.01  # about one read and one write; doubles with each conflict
REWRITE_PAUSE_MAX_S: Final = 0.5  # spreads out a hundred writers of one key
QUEUE_LEAVE_S: Final = 3.0  # for deleting the own key; then its TTL does it
MAPPING_SEE_S: Final = 0.5  # for the watch to show a write; a healthy member takes milliseconds

# --- client ------------------------------------------------------------------------------
MAX_RESPONSE_BYTES: Final = 1 << 30  # one document: a tree of some millions of keys
MAX_REFUSAL_BYTES: Final = 64 << 10  # what is read of an answer that is no success
PARSE_INLINE_BYTES: Final = 64 << 10  # longer documents are parsed in a thread: 1 ms
SHOWN_BYTES: Final = 200  # of an unreadable answer, in the message of an error
MAX_REDIRECTS: Final = 5  # of one request; a proxy or standby needs one
MAX_ORIGINS: Final = 64  # servers whose Host header is kept; a cluster has a few
ROUNDS: Final = 3  # over all endpoints; a cluster that refuses so often is down, say so
ROUND_PAUSE_S: Final = 0.1  # before the second round, doubled before each further one
BACKOFF_MIN_S: Final = 0.5  # an endpoint that failed is not asked first for so long
BACKOFF_MAX_S: Final = 30  # and so long if it goes on failing
MIN_SHARE_S: Final = 0.5  # of the time left, for one endpoint of many: quorum reads need it
SYNC_INTERVAL_S: Final = 60  # members change rarely; an old list still finds one of them
LOOKUP_S: Final = 10  # of new names, before a call's own time: one dead name server
WATCH_PAUSE_MIN_S: Final = 0.05  # a watch that fails tries again after so long
WATCH_PAUSE_MAX_S: Final = 5  # and at least so often, while the cluster is away
OUTAGE_S: Final = 5  # before the log tells of one: a lone member restarts in less
WATCH_STEADY_S: Final = 1  # a poll that lasted so long was no failure: no pause after it
WATCH_HEAD_S: Final = 5  # for the head of a poll; some proxies hold it back
STREAM_HEAD_S: Final = 2  # for that of a stream, which kvraft sends at once; then polls
WATCH_SETTLED_S: Final = 5  # of silence after its head: a poll found nothing in the history
WATCH_QUIET_MAX_S: Final = 60  # between two looks at how far a quiet watch has fallen behind
WATCH_BEHIND: Final = 250  # events of others after which a quiet poll is renewed
WATCH_TOO_FAR: Final = 800  # of the 1000 a server keeps: renewing might find them cleared

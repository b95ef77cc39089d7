"""Bounds of the proxy, each with the reason for its number."""

from __future__ import annotations

from typing import Final

MAX_BODY_BYTES: Final = 16 << 20  # kept for a second try; members take forms of 10 MiB
MAX_HOSTS: Final = 64  # endpoints whose Host header is kept; a cluster has a few
MAX_MEMBERS_BYTES: Final = 1 << 20  # a member list; a thousand members would fit
MEMBERS_TIMEOUT_S: Final = 10  # for a member list; what etcd 2.3 allows a peer
FIRST_REFRESH_S: Final = 2  # a start waits so long for endpoints, then it listens anyway
MIN_REFRESH_MS: Final = 100  # a refresh interval of 0 must not become a busy loop
CHECK_S: Final = 1  # for any answer to GET /version, which a living member gives in 1 ms
PROBE_AFTER_MS: Final = 500  # a request waits so long until its member is asked for signs
PROBE_STREAM_AFTER_MS: Final = (
    5000  # and a watch, whose silence is usual: a thousand proxies may ask
)
CHECK_TICK_S: Final = 0.25  # between looks for endpoints that have to be asked
MAX_FAILED_PROBES: Final = 5  # unanswered in a row: 7 s, in which a member answers what it can
RESPONSE_SLACK_MS: Final = 1000  # for the way, beyond the time that a member takes at most

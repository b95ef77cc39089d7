"""Limits of the peer transport, each with the reason for its value."""

from typing import Final

# --- peers -------------------------------------------------------------------------------
# This limits the items of each array in a frame. Even an append of the smallest entries has fewer.
MAX_FRAME_FIELDS: Final = 1 << 20
# This limits the headers of a request on the peer port. Our own requests have about 1 kB.
MAX_PEER_HEADER_BYTES: Final = 16 << 10
# This limits the connections on the peer port, apart from observers' feeds. Members, joining
# members and proxies need only a few.
MAX_PEER_CONNECTIONS: Final = 256
# A connection to the peer port is closed if its next request does not arrive within this time, as
# in etcd 2.3. This does not apply once it carries frames, a snapshot or a feed.
PEER_REQUEST_TIMEOUT_S: Final = 5
# Frames to a peer are dropped while its connection has more unsent bytes than this, so that a slow
# peer cannot exhaust the memory.
MAX_PEER_BACKLOG_BYTES: Final = 64 << 20
# While a peer is unreachable, at most this many different reasons are logged, each of them once.
MAX_REPORTED_FAILURES: Final = 8
# A member pauses this long between attempts to connect to a peer.
PEER_RECONNECT_MS: Final = 100
# A probe tests whether a peer's process has exited. It connects up to this many times, because a
# dying process may still accept a connection before its port closes.
PEER_PROBE_ATTEMPTS: Final = 3
# If a probe's connection stays open this long, the peer's process is assumed to be alive.
PEER_PROBE_MS: Final = 100
# Each step of connecting to a peer (TCP, TLS, the upgrade to a frame stream) may take this long
# plus one election timeout. A probe connects without the extra election timeout.
PEER_CONNECT_TIMEOUT_MS: Final = 1000
# The kernel closes a stream to a peer or an observer if sent bytes or keepalive probes stay
# unacknowledged for this long.
PEER_USER_TIMEOUT_MS: Final = 5000
# TCP keepalive probes an idle link at this interval, so that a dead link is replaced before an
# election needs it.
PEER_KEEPALIVE_S: Final = 1
# A snapshot transfer that makes no progress for this long fails, and is then restarted.
SNAPSHOT_TRANSFER_TIMEOUT_MS: Final = 60_000

# --- TLS ---------------------------------------------------------------------------------
# Warnings begin this long before a certificate expires, which leaves time to renew it.
CERTIFICATE_NOTICE_S: Final = 7 * 86400

"""Limits of a member's startup that several modules use, each with the reason for its value."""

from typing import Final

# --- discovery, a member's side ----------------------------------------------------------
# As in etcd 2.3, this is the timeout for connecting, and for every request except the watch for
# other members.
DISCOVERY_REQUEST_S: Final = 5
# The watch for other members is reissued after this time at the latest, because routers drop idle
# connections.
DISCOVERY_WAIT_S: Final = 600
# This limits a response from the discovery service, and a backend response that the service reads
# whole. A listing of 20,000 registrations, at 200 bytes each, needs half of this limit.
DISCOVERY_MAX_RESPONSE_BYTES: Final = 8 << 20
# This limits the redirects of one request, so that a redirect loop ends.
DISCOVERY_MAX_REDIRECTS: Final = 10
# A member rejects a token with more registrations than this. A real cluster has far fewer.
DISCOVERY_MAX_REGISTRATIONS: Final = 20_000
# The store's index in a response header has 64 bits, and thus at most 20 digits.
MAX_INDEX_DIGITS: Final = 20

# --- requests to other members -----------------------------------------------------------
# This is the body size allowed for a clock probe or a `--force-new-cluster` probe. Real bodies have
# about 100 bytes. `peer_documents.fetch` adds `MAX_HEADER_BYTES` and limits only the total.
PROBE_BODY_BYTES: Final = 4096

# --- membership --------------------------------------------------------------------------
# A member that was registered with `member add` waits this long to connect to a peer, as in
# etcd 2.3, and as long again for the member list. This is also the timeout for testing a Raft
# handshake, and for connecting in `peer_documents.fetch` unless the caller sets a shorter one.
JOIN_TIMEOUT_S: Final = 10
# Most checks of whether a peer is listening wait this long to connect, as in etcd 2.3.
# `shared_settings` allows the same time for fetching a peer's settings.
BOOTSTRAP_PROBE_S: Final = 1
# This is the pause between attempts to join, or to change the peer URLs. A new member's ID is
# derived from the time in seconds, so a faster retry of a join could get the same ID again.
ADMISSION_PAUSE_S: Final = 1
# This limits a peer's member list, and smaller documents such as its version. A list of 1,000
# members would fit.
MAX_MEMBERS_BYTES: Final = 1 << 20

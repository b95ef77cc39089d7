"""Limits of a member's startup that several modules use, each with the reason for its value."""

from __future__ import annotations

from typing import Final

# --- discovery, a member's side ----------------------------------------------------------
DISCOVERY_REQUEST_S: Final = 5  # for any request but a watch; as in etcd 2.3
DISCOVERY_WAIT_S: Final = 600  # then the watch is reissued: routers drop idle connections
DISCOVERY_MAX_RESPONSE_BYTES: Final = 8 << 20  # a listing of all registrations, 200 bytes each
DISCOVERY_MAX_REDIRECTS: Final = 10  # what Go's client follows
DISCOVERY_MAX_REGISTRATIONS: Final = 20_000  # under one token; clusters have less than ten members
MAX_INDEX_DIGITS: Final = 20  # of a store's index in a header: it has 64 bits

# --- requests to other members -----------------------------------------------------------
PROBE_BODY_BYTES: Final = 4096  # of a response; ours has 100

# --- membership --------------------------------------------------------------------------
JOIN_TIMEOUT_S: Final = 10  # for one peer to send the member list; as in etcd 2.3
BOOTSTRAP_PROBE_S: Final = 1  # for a peer to be reached by a new member; as etcd 2.3
ADMISSION_PAUSE_S: Final = 1  # between attempts to join; a new member ID depends on the second
MAX_MEMBERS_BYTES: Final = 1 << 20  # of a peer's member list; 1,000 members would fit

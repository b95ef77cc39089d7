"""Bounds of a member's start, each with the reason for its number."""

from __future__ import annotations

from typing import Final

# --- TLS ---------------------------------------------------------------------------------

# --- discovery, a member's side ----------------------------------------------------------
DISCOVERY_REQUEST_S: Final = 5  # a request that is no wait; what etcd 2.3 grants
DISCOVERY_WAIT_S: Final = 600  # then the wait is asked for again: routers forget idle connections
DISCOVERY_MAX_ANSWER_BYTES: Final = 8 << 20  # a listing of all registrations, 200 bytes each
DISCOVERY_MAX_REDIRECTS: Final = 10  # what Go's client follows
DISCOVERY_MAX_REGISTRATIONS: Final = 20_000  # under one token; clusters have less than ten members
MAX_INDEX_DIGITS: Final = 20  # of a store's index in a header: it has 64 bits

# --- storage -----------------------------------------------------------------------------

# --- asking other members ----------------------------------------------------------------
PROBE_BODY_BYTES: Final = 4096  # of an answer; ours has 60

# --- membership --------------------------------------------------------------------------
JOIN_TIMEOUT_S: Final = 10  # for one peer to tell a joining member who is there; as etcd 2.3
BOOTSTRAP_PROBE_S: Final = 1  # for a peer to be reached by a new member; as etcd 2.3
ADMISSION_PAUSE_S: Final = 1  # between such requests; ids of members are made from the second, too
MAX_MEMBERS_BYTES: Final = 1 << 20  # a list of members in a peer's answer; a thousand would fit

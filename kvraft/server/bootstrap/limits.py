"""Limits of a member's startup that several modules use, each with the reason for its value."""

from __future__ import annotations

from typing import Final

# --- discovery, a member's side ----------------------------------------------------------
# This is the timeout of any discovery request except a watch, as in etcd 2.3.
DISCOVERY_REQUEST_S: Final = 5
# A watch is reissued after this time, because routers drop idle connections.
DISCOVERY_WAIT_S: Final = 600
# This limits one response. A listing of 20,000 registrations, at 200 bytes each, needs half of it.
DISCOVERY_MAX_RESPONSE_BYTES: Final = 8 << 20
# Go's HTTP client follows the same number of redirects.
DISCOVERY_MAX_REDIRECTS: Final = 10
# This limits the registrations under one token. A cluster usually has fewer than ten members.
DISCOVERY_MAX_REGISTRATIONS: Final = 20_000
# The store's index in a response header has 64 bits, and thus at most 20 digits.
MAX_INDEX_DIGITS: Final = 20

# --- requests to other members -----------------------------------------------------------
# This limits the body of a response to a probe. Our responses have about 100 bytes.
PROBE_BODY_BYTES: Final = 4096

# --- membership --------------------------------------------------------------------------
# A joining member waits this long for one peer to send the member list, as in etcd 2.3.
JOIN_TIMEOUT_S: Final = 10
# A new member waits this long to reach a peer, as in etcd 2.3.
BOOTSTRAP_PROBE_S: Final = 1
# This is the pause between attempts to join. A new member's ID is derived from the time in seconds,
# so a faster retry could get the same ID again.
ADMISSION_PAUSE_S: Final = 1
# This limits the member list that a peer sends. A list of 1,000 members would fit.
MAX_MEMBERS_BYTES: Final = 1 << 20

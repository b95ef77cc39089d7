"""Bounds of a member's start, each with the reason for its number."""

from __future__ import annotations

from typing import Final

# --- TLS ---------------------------------------------------------------------------------
CERTIFICATE_CHECK_S: Final = 60  # how often the files are looked at; renewals have days

# --- discovery, a member's side ----------------------------------------------------------
DISCOVERY_REQUEST_S: Final = 5  # a request that is no wait; what etcd 2.3 grants
DISCOVERY_WAIT_S: Final = 600  # then the wait is asked for again: routers forget idle connections
DISCOVERY_MAX_BACKOFF_S: Final = 64  # the pause doubles up to here; a mended service is found soon
DISCOVERY_EMPTY_WAIT_PAUSE_S: Final = 0.5  # after a wait that ended without an event: no busy loop
DISCOVERY_MAX_ANSWER_BYTES: Final = 8 << 20  # a listing of all registrations, 200 bytes each
DISCOVERY_MAX_REDIRECTS: Final = 10  # what Go's client follows
DISCOVERY_MAX_REGISTRATIONS: Final = 20_000  # under one token; clusters have less than ten members
MAX_INDEX_DIGITS: Final = 20  # of a store's index in a header: it has 64 bits
DNS_MAX_RECORDS: Final = 1000  # SRV records of one name: each costs a look-up of an address

# --- storage -----------------------------------------------------------------------------
START_RETRY_S: Final = 5  # a start without space for its copy reads the log anew each time

# --- asking other members ----------------------------------------------------------------
FORCE_PROBE_TIMEOUT_MS: Final = 2000  # a member that takes longer leads no cluster
PROBE_BODY_BYTES: Final = 4096  # of an answer; ours has 60

# --- membership --------------------------------------------------------------------------
JOIN_TIMEOUT_S: Final = 10  # for one peer to tell a joining member who is there; as etcd 2.3
BOOTSTRAP_PROBE_S: Final = 1  # for a peer to be reached by a new member; as etcd 2.3
ADMISSION_S: Final = 60  # for a cluster to add a member that asks: others wait for their turn too
ADMISSION_PAUSE_S: Final = 1  # between such requests; ids of members are made from the second, too
ADMISSION_ATTEMPTS: Final = 4  # of one change in a row: a balancer may have three joiners in turn
NAME_RESERVATION_S: Final = 30  # from being added to publishing the name; below ADMISSION_S
MEMBERS_RESPONSE_S: Final = 5  # for one that was reached to list the members: it may be busy
MAX_MEMBERS_BYTES: Final = 1 << 20  # a list of members in a peer's answer; a thousand would fit
MAX_HEAD_BYTES: Final = 1 << 16  # what stands before a document; ours have 200 bytes there
FREE_PORT_ATTEMPTS: Final = 20  # at a name: one is rarely free at one address and taken at another

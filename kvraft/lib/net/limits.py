"""Bounds of looking up names and of connecting, each with the reason for its number."""

from __future__ import annotations

from typing import Final

DIAL_STAGGER_S: Final = 0.25  # then the next address of a host is tried as well; RFC 8305
NAME_FRESH_S: Final = 10  # addresses are used without asking again; a host that moves is found soon
NAME_REFRESH_WAIT_S: Final = (
    0.25  # for a newer answer while there is an old one: name servers take ms
)
NAME_KEPT_S: Final = 86400  # an old answer helps through an outage of the name servers
LOOKUP_S: Final = 30  # of one name: a dead name server costs 5 s for each domain searched
SERVICES_S: Final = 30  # a dead name server costs 2 s for each domain of a long search list
NAMES_KEPT: Final = 1024  # members and endpoints are few; each costs some 500 bytes
NAME_THREADS: Final = 16  # look-ups at a time: each may take 5 s and more, and costs a thread

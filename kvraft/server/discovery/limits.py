"""Limits of the discovery service, each with its reason."""

from __future__ import annotations

from typing import Final

BACKEND_CONNECT_S: Final = 1  # to connect to the backend; what other services allow
BACKEND_RESPONSE_S: Final = 8  # an election may be needed before a write completes
MAX_REDIRECTS: Final = 10  # of one request to the backend
WATCH_TIMEOUT_S: Final = 300  # of a watch; then the member retries it
BODY_TIMEOUT_S: Final = 10  # for a request body to arrive
MAX_LINE_BYTES: Final = 64 << 10  # kept until a request line is complete; aiohttp takes 8 KiB
MAX_BODY_BYTES: Final = 64 << 10  # a registration has some hundred bytes
MAX_CONNECTIONS: Final = 4096  # one per waiting member; configurable
MAX_ADDRESSES: Final = 10_000  # clients whose rate is remembered: about 2 MB
NEW_TOKENS_PER_MINUTE: Final = 600  # per address, which clients may share; configurable
DRAIN_S: Final = 1  # how long requests may take to finish when the service stops

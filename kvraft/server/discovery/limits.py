"""Limits of the discovery service, each with its reason."""

from typing import Final

# Connecting to the backend may take this long. A reachable backend needs only a few round trips.
BACKEND_CONNECT_S: Final = 1
# The backend has this long to respond, except to a watch. A write may have to wait for an election.
BACKEND_RESPONSE_S: Final = 8
# This limits the redirects of one request to the backend, so that a redirect loop ends.
MAX_REDIRECTS: Final = 10
# A watch, or any other forwarded response, ends after this time, which frees an abandoned
# connection. A waiting member then reissues its watch.
WATCH_TIMEOUT_S: Final = 300
# A request's body must arrive within this time, so that a slow sender cannot hold a connection.
BODY_TIMEOUT_S: Final = 10
# The request line and headers of a connection's first request are buffered for `normalize_start`,
# up to about this size in total. Real requests are far shorter.
MAX_LINE_BYTES: Final = 64 << 10
# This limits a request's body, except for a multipart form. A registration has a few hundred bytes.
MAX_BODY_BYTES: Final = 64 << 10
# This is the default limit of connections, if the file descriptor limit allows as many. Each
# waiting member needs one connection.
MAX_CONNECTIONS: Final = 4096
# The rate limiter tracks this many client addresses, which takes about 2 MB.
MAX_ADDRESSES: Final = 10_000
# By default, one address may create this many tokens per minute. The limit is high because many
# clients may share an address.
NEW_TOKENS_PER_MINUTE: Final = 600
# When the service stops, open watches end at once. aiohttp waits up to twice this long for other
# requests to finish.
DRAIN_S: Final = 1

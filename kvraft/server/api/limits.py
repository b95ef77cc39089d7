"""Limits that several modules of the v2 API share, each with its reason."""

from typing import Final

# Each slice of a long response, such as a directory listing, or of a long form is charged at least
# this much to the loop's budget.
LISTING_COST_US: Final = 1000
# Encoding a v2 response is charged to the loop's budget at this rate, which is about the speed of
# escaping binary values.
JSON_BYTES_PER_US: Final = 80
# Work that may close a connection is charged this much to the loop's budget, since thousands may
# close at once.
CLOSE_COST_US: Final = 100
# A large directory is read in slices of up to this many nodes, which take under 1 ms each.
VIEW_SLICE_NODES: Final = 500
# This limits the body of a request that changes the membership or the log level. A real list of
# URLs is far smaller. The size limits of v3 and forwarded membership changes are derived from it.
MAX_CHANGE_BYTES: Final = 64 << 10

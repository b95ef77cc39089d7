"""Limits that several modules of the v2 API share, each with its reason."""

from __future__ import annotations

from typing import Final

LISTING_COST_US: Final = 1000  # of one slice of a listing
JSON_BYTES_PER_US: Final = 80  # of a v2 document; binary values are escaped about this slowly
VIEW_SLICE_NODES: Final = 500  # of a streamed listing per loop iteration: under 1 ms
MAX_CHANGE_BYTES: Final = 64 << 10  # of a membership change: far more than any list of URLs

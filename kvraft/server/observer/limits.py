"""Bounds of observers, each with the reason for its number."""

from __future__ import annotations

from typing import Final

FEED_UNSENT_BYTES: Final = 4 << 20  # of an observer that reads slowly; then it waits in the log
MAX_SUGGESTED: Final = 16  # other sources that a full one may name
SOURCE_SILENCE_S: Final = 3  # a source is replaced if silent or stale: longer than an election
AHEAD_MARGIN_S: Final = 1  # before an observer ahead of its source is rejected: clocks drift
CLOCK_INTERVAL_S: Final = 1  # between clock readings for the source: no drift accumulates
RETRY_S: Final = 0.2  # before the next source is tried, doubled while none answers
MAX_RETRY_S: Final = 5  # a cluster that is away for long is asked now and then
DOCUMENT_TIMEOUT_S: Final = 2  # for a source's document about itself
MAX_DISTANCE: Final = 64  # observers between one and the members: a tree has some four levels
KEPT_ENTRIES: Final = 5000  # of the applied ones, for observers that follow this one
OWN_WRITE_S: Final = 3  # a write waits so long to be applied here; clients time out after 5 s
OWN_WRITE_CUT_OFF_S: Final = 0.5  # without a source: enough to find one; etcdctl waits for 1 s
REPORTED_STALENESS_S: Final = 1  # of staleness; beyond it, responses report their age

# --- reports of observers -----------------------------------------------------------------
REPORT_S: Final = 1  # between two reports of an observer, so that many cost a source little
REPORT_BYTES: Final = 8 << 10  # a second: longer reports come less often, for the same reason
MAX_REPORTED: Final = 256  # observers in one report, beyond them a number: more than people read
MAX_TEXT_BYTES: Final = 128  # of a name or a URL in it: longer ones are for machines
MAX_URLS: Final = 3  # of one observer, where clients reach it
MAX_REPORT_BYTES: Final = 1 << 20  # the longest that these bounds allow, each character escaped

"""The bounds of what is asked of systemd, each with the reason for its number."""

from __future__ import annotations

from typing import Final

CONNECT_TIMEOUT_S: Final = 10.0  # a bus that is well answers within milliseconds
CALL_TIMEOUT_S: Final = 90.0  # reading thousands of units again takes long; as systemctl waits
STOPPING_INTERVAL_S: Final = 0.5  # to see that a unit has stopped, which may take long: one call
STATUS_TIMEOUT_S: Final = 30.0  # systemctl looks through the whole journal for the last lines
MAX_LINE_BYTES: Final = 1 << 20  # of the journal, which cuts what programs print at 48 KiB

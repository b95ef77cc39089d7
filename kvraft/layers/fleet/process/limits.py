"""The bounds of units that run without systemd, each with the reason for its number."""

from __future__ import annotations

from typing import Final

UMASK: Final = 0o022  # of programs, as systemd
TIMEOUT_S: Final = 90.0  # for each command of the start and of the end, as systemd
RESTART_DELAY_S: Final = 0.1  # before a unit is started again by itself, as systemd
START_LIMIT: Final = 5  # starts within the interval; one more and the unit has failed, as systemd
START_LIMIT_INTERVAL_S: Final = 10.0  # see above
MAX_JOURNAL_BYTES: Final = 1 << 20  # some ten thousand lines; twice as much is kept at most
MAX_LINE_BYTES: Final = 48 << 10  # longer lines come in pieces, as with journald
READ_BYTES: Final = 64 << 10  # what a pipe holds
KILL_S: Final = 30.0  # until what was killed is gone: milliseconds, longer on a machine that swaps
POLL_S: Final = 0.1  # how late a unit notices that the one it waits for has started
STARTER_S: Final = 90.0  # for a start of Python: below a second, but as patient as systemd
FOLLOW_S: Final = 0.2  # how late a reader sees a new line: at once, for people
STATUS_LINES: Final = 10  # of the journal below a status, as systemctl

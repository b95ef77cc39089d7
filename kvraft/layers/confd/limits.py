"""Bounds of the program, each with the reason for its number."""

from __future__ import annotations

from typing import Final

MAX_FILE_BYTES: Final = 1 << 20  # settings and resources; the longest in use have some thousand
MAX_OUTPUT_BYTES: Final = 16 << 10  # of a command, in one log line: its last lines say what failed
RETRY_S: Final = 2.0  # after a failure while watching: what confd waits
FILE_POLL_S: Final = 1.0  # to notice changed files; mounts of containers send no events
QUICK_READ_S: Final = 3.0  # until a member answers the first try; then all are tried, and longer
LOCK_TTL_S: Final = 30  # how long others may have to wait for a machine that has died
FINISH_S: Final = 2.0  # for runs under way when the program is to end; most take milliseconds
HANDLER_S: Final = 10.0  # until a program that starts handles the signal for changes; most do soon
HANDLER_POLL_S: Final = 0.05  # how often that is checked; it takes microseconds
MAX_EACH: Final = 100_000  # files of one resource: a runaway client must not use up all inodes
MAX_NAME_BYTES: Final = 255  # of a file name, on all common file systems
SNAPSHOT_PASSES: Final = 5  # over the keys of a group; if these fail, the keys change constantly
SHOWN_ERRORS: Final = 10  # of one run, in one line
MAX_FILE_VALUES: Final = 2_000_000  # and keys of a YAML file: a million pairs, aliases included
MAX_KEYS_CHARS: Final = 256 << 20  # of all keys of a YAML file: each repeats the names above it
MAX_SEQUENCE: Final = (
    1_000_000  # numbers of one `seq`: 40 MB; a key with a wrong count asks for more
)
MAX_JSON_DEPTH: Final = (
    100  # lists and objects in each other: people use 10; printing recurses, too
)

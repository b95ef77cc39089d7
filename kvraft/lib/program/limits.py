"""Bounds of any long-running program, each with the reason for its number."""

from __future__ import annotations

from typing import Final

MAX_MERGED_LINES: Final = 256  # different lines whose repetitions are counted in one second
HANGUP_S: Final = 2  # after SIGHUP, for the terminal or the shell to go: they end just after it
HANGUP_POLL_S: Final = 0.05  # how often that is checked
NOTIFY_RETRY_S: Final = 0.05  # until a busy systemd has read earlier messages
GRACE_S: Final = 10.0  # from SIGTERM to SIGKILL for a supervised command, as `docker stop`
LEFTOVER_S: Final = 2.0  # for processes that outlive a command: a `tee` still writes its last lines
DEADLINE_POLL_S: Final = 1.0  # between checks of a deadline: timers pause while a machine sleeps
GROUP_SIGNAL_S: Final = 5.0  # two processes note one signal within this time, even under load
MAX_SUPERVISOR_MESSAGE_BYTES: Final = 4096  # a message is a word and a few numbers

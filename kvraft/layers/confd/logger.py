"""Log lines as confd writes them: `2026-11-20T18:14:34Z HOST confd[PID]: INFO text`."""

import logging
import os
import sys
import time
from typing import Final

from kvraft.lib.program import logs
from kvraft.lib.quoting import one_line

log: Final = logs.logger("confd")

# Nothing here panics, but the setting exists.
LEVELS: Final = {
    "panic": logging.CRITICAL,
    "fatal": logging.CRITICAL,
    "error": logging.ERROR,
    "warn": logging.WARNING,
    "warning": logging.WARNING,
    "info": logging.INFO,
    "debug": logging.DEBUG,
}
_LEVEL_NAMES: Final = {logging.CRITICAL: "FATAL"}


class ConfdFormatter(logs.LineFormatter):
    """Formats confd's log line, which scripts parse; times are UTC, in whole seconds."""

    def _line(self, created: float, level: int, package: str, text: str, trace: str) -> str:
        date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(created))
        word = _LEVEL_NAMES.get(level) or logging.getLevelName(level)
        source = f"{os.uname().nodename} {sys.argv[0]}[{os.getpid()}]"
        line = f"{date} {source}: {word} {one_line(text)}"
        return "\n".join([line, *map(one_line, trace.splitlines())])


def configure(level: str) -> None:
    """Log messages of this level and above to standard error."""
    logs.configure(LEVELS[level.lower()], formatter=ConfdFormatter())

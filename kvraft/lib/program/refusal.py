"""The exception for a program that cannot start, with its log lines and exit code."""

from __future__ import annotations

import logging

from kvraft.lib.program.logs import LogLine


class StartRefused(Exception):
    """The process has to end with the exit code `code`, after logging the reason in `lines`."""

    def __init__(self, *lines: LogLine, code: int = 1) -> None:
        super().__init__(lines)
        self.lines = lines
        self.code = code


def refused(text: str, package: str = "etcdmain") -> StartRefused:
    return StartRefused(LogLine(logging.CRITICAL, package, text))

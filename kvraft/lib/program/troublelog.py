"""Logs a lasting trouble once, however often a daemon meets it: by `DedupLogger`."""

from __future__ import annotations

import logging


class DedupLogger:
    """The troubles of one repeated job; one that was over in between is logged again."""

    def __init__(self, log: logging.Logger, level: int = logging.WARNING) -> None:
        self._log = log
        self._level = level
        self._last: frozenset[str] = frozenset()

    def update(self, *problems: str) -> None:
        """Log those that the last call did not name; without any, all is well."""
        for problem in dict.fromkeys(problems):
            if problem not in self._last:
                self._log.log(self._level, "%s", problem)
        self._last = frozenset(problems)

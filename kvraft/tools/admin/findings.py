"""The findings of `kvraft --check`: each says what is wrong and what to do."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import NamedTuple, TextIO

from kvraft.lib.quoting import one_line, without_credentials


class Severity(Enum):
    """The levels of a finding."""

    OK = "ok"
    WARNING = "warning"  # it would start, and may disappoint
    ERROR = "error"  # it would not start


class Finding(NamedTuple):
    """One line of a report."""

    severity: Severity
    text: str


def ok(text: str) -> Finding:
    return Finding(Severity.OK, text)


def warning(text: str) -> Finding:
    return Finding(Severity.WARNING, text)


def error(text: str) -> Finding:
    return Finding(Severity.ERROR, text)


_COLOURS = {Severity.OK: "32", Severity.WARNING: "33", Severity.ERROR: "31"}
_WIDTH = max(len(severity.value) for severity in Severity)


def write_findings(findings: Iterable[Finding], out: TextIO, colour: bool) -> dict[Severity, int]:
    """Print each as soon as it is known; returns their number by severity."""
    counts = dict.fromkeys(Severity, 0)
    for severity, text in findings:
        counts[severity] += 1
        word = f"{severity.value:{_WIDTH}}"
        if colour:
            word = f"\x1b[{_COLOURS[severity]}m{word}\x1b[0m"
        out.write(f"{word}  {one_line(without_credentials(' '.join(text.split())))}\n")
        out.flush()
    return counts

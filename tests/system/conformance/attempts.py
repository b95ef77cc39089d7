"""Replays of recorded cases, also on a busy machine: cases for which a server was too late get
another try."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Callable, Sequence, Set
from pathlib import Path
from typing import Final

ATTEMPTS: Final = 10
TIMED_ATTEMPTS: Final = 3  # a command that never ends takes 30 s of each


def run_replay(command: Sequence[str], lines: Sequence[str], directory: Path) -> str:
    """The complaints of a replayer; empty if every case passed."""
    file = directory / "cases.jsonl"
    file.write_text("\n".join(lines), "utf-8")
    run = subprocess.run([*command, str(file)], capture_output=True, text=True, check=False)
    return "" if run.stdout == f"{len(lines)} passed, 0 failed\n" else run.stdout + run.stderr


def failed(report: str) -> set[str]:
    """The names of the cases that a replay complains about."""
    return set(re.findall(r"^FAIL ([^:]+):", report, re.MULTILINE))


def waiting_s(line: str) -> float:
    """About how long a case sleeps, also until what goes on beside it has begun."""
    return sum(step.get("sleep", "background" in step) for step in json.loads(line)["steps"])


def dealt(lines: Sequence[str], servers: int) -> list[list[str]]:
    """Equal shares, each with its part of the cases that sleep: these wait at the same time."""
    ordered = sorted(lines, key=waiting_s, reverse=True)
    return [ordered[number::servers] for number in range(servers)]


def in_time(
    lines: Sequence[str],
    report: str,
    replay: Callable[[Sequence[str]], str],
    *,
    late: str,
    timed: Set[str],
) -> str:
    """The complaints of a replay once no server was too late for a case.

    That shows by the word `late` in the report, or else by nothing but a mismatch of one of the
    cases called `timed`. What has failed gets servers and the machine to itself.
    """
    for attempt in range(ATTEMPTS):
        names = failed(report)
        if not names:
            break  # all passed, or the replayer itself has failed
        if late not in report and (attempt >= TIMED_ATTEMPTS or not names & timed):
            break
        report = replay([line for line in lines if json.loads(line)["name"] in names])
    return report

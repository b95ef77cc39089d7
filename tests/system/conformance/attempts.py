"""Runs the replayers, and retries cases that failed because a busy machine delayed the server."""

import json
import re
import subprocess
from collections.abc import Callable, Sequence, Set
from pathlib import Path
from typing import Final

ATTEMPTS: Final = 10
TIMED_ATTEMPTS: Final = 3  # a command that hangs costs 30 s per attempt


def run_replay(command: Sequence[str], lines: Sequence[str], directory: Path) -> str:
    """The replayer's failure report; empty if every case passed."""
    file = directory / "cases.jsonl"
    file.write_text("\n".join(lines), "utf-8")
    run = subprocess.run([*command, str(file)], capture_output=True, text=True, check=False)
    return "" if run.stdout == f"{len(lines)} passed, 0 failed\n" else run.stdout + run.stderr


def failed(report: str) -> set[str]:
    """The names of the cases that failed in this report."""
    return set(re.findall(r"^FAIL ([^:]+):", report, re.MULTILINE))


def waiting_s(line: str) -> float:
    """About how long a case sleeps, including the waits for its background commands to start."""
    return sum(step.get("sleep", "background" in step) for step in json.loads(line)["steps"])


def dealt(lines: Sequence[str], servers: int) -> list[list[str]]:
    """Split the cases evenly, spreading those that sleep so that they wait in parallel."""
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
    """Retry the cases that failed because of a slow server, and return the final report.

    A slow server shows as the text `late` in the report, or as a mismatch in one of the `timed`
    cases. The failed cases are retried alone, on new servers.
    """
    for attempt in range(ATTEMPTS):
        names = failed(report)
        if not names:
            break  # all passed, or the replayer itself has failed
        if late not in report and (attempt >= TIMED_ATTEMPTS or not names & timed):
            break
        report = replay([line for line in lines if json.loads(line)["name"] in names])
    return report

"""`python -m jepsen_like mutants`, with the part that needs real members (`--procs`).

A stage is run without the mutant and then with it. The rest of the command is `mutants.command`.
"""

import argparse
import re
import tempfile
from pathlib import Path

from jepsen_like.campaign.report.result import Stage
from jepsen_like.campaign.stages import run_stage
from jepsen_like.campaign.testrun import Job
from jepsen_like.check.result import Verdict
from jepsen_like.faults.registry import BY_NAME
from jepsen_like.mutants import command
from jepsen_like.mutants.mutant import Mutant, ProcessRun

SEEDS = (1, 2, 3)


add_arguments = command.add_arguments


def run(options: argparse.Namespace) -> int:
    return command.run(options, try_stage)


def try_stage(mutant: Mutant, run: ProcessRun) -> tuple[str, bool, str]:
    """Return where the mutant was tried, whether it was caught, and the reason."""
    where = f"real processes, {run.fault}, {run.members} members"
    missing = BY_NAME[run.fault].missing()
    if missing:
        return where, False, f"not run: {missing}"
    clean = _stage(run, SEEDS[0], "")
    if clean.verdict != Verdict.PASSED:
        return where, False, f"without the mutant: {clean.verdict}: {clean.reason}"
    reason = "survived"
    for seed in SEEDS:
        stage = _stage(run, seed, mutant.name)
        if stage.verdict == Verdict.FAILED:
            reason = stage.reason
            found = re.search(run.expects, reason, re.MULTILINE)
            if found and "harness: " not in reason:
                return f"{where}, seed {seed}", True, _line_around(reason, found.start())
    return where, False, reason


def _line_around(text: str, place: int) -> str:
    """A reason may bring along the end of a member's log."""
    start = text.rfind("\n", 0, place) + 1
    return text[start:].partition("\n")[0].strip()


def _stage(run: ProcessRun, seed: int, mutant: str) -> Stage:
    """Run a stage and remove its files; the command in the result repeats it."""
    job = Job(BY_NAME[run.fault], run.members, seed, run.seconds, mutant)
    with tempfile.TemporaryDirectory(prefix="kvraft-mutant-", ignore_cleanup_errors=True) as place:
        return run_stage(job, Path(place) / "stage")

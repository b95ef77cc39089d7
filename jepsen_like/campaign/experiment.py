"""The options, the loop and the result table of the commands with a workload of their own.

`control`, `fanout`, `upgrades`, `migrate`, `idle-cost` and `soak` each give a list of runs. A run
is one workload under one fault on one server, and becomes one row of the table.
"""

import argparse
import json
import shutil
import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

from benchmarks.runner import aligned
from jepsen_like.campaign.report.formatting import OUTCOMES
from jepsen_like.campaign.runner import ProgressBar
from jepsen_like.campaign.stages import run_test
from jepsen_like.campaign.testrun import Job, TestRun
from jepsen_like.check.result import Verdict, worst
from jepsen_like.cluster.members import ETCD
from jepsen_like.options import add_seed, output, output_directory, set_help


@dataclass
class Result:
    server: str
    fault: str
    findings: dict[str, tuple[Verdict, str]] = field(default_factory=dict)
    """The verdict and the text of each checker."""
    figures: dict[str, object] = field(default_factory=dict)
    """The command's own columns of the table."""
    operations: dict[str, int] = field(default_factory=dict)
    longest_gap_s: float = 0.0
    """The longest time without an acknowledged write."""
    kept: str = ""

    @property
    def verdict(self) -> Verdict:
        return worst(verdict for verdict, _ in self.findings.values())

    def add_check(self, checker: str, problems: Sequence[str]) -> None:
        verdict = Verdict.FAILED if problems else Verdict.PASSED
        self.findings[checker] = verdict, "\n".join(problems)

    def cells(self) -> dict[str, object]:
        cells: dict[str, object] = {"fault": self.fault, "server": self.server}
        cells |= {"verdict": self.verdict, **self.figures, **self.operations}
        return cells | ({"longest gap": f"{self.longest_gap_s:.1f} s"} if self.operations else {})

    def document(self) -> dict[str, object]:
        """The record for `--json`, with one key for each figure."""
        record = asdict(self) | {"verdict": self.verdict}
        return record | {key.replace(" ", "_"): one for key, one in record.pop("figures").items()}


type Run = Callable[[Path], Result]
"""Receives a directory that does not exist yet, for its data and logs."""


def add_arguments(parser: argparse.ArgumentParser, text: str, examples: dict[str, str]) -> None:
    set_help(parser, text, examples)
    add_seed(parser)
    parser.add_argument(
        "--keep", action="store_true", help="keep the data, logs and history of passed runs too"
    )
    parser.add_argument(
        "--json", type=output, metavar="FILE", help="also write all results to this file"
    )


def etcd_is_missing() -> bool:
    """True, after printing a hint, if no real etcd is installed."""
    missing = shutil.which(ETCD[0]) is None
    if missing:
        print("etcd is not installed (Debian: etcd-server)", file=sys.stderr)
    return missing


def run_job(
    make: Callable[[Job, Path], TestRun], job: Job, server: str, directory: Path, *, keep: bool
) -> Result:
    """Execute a `TestRun` with all its checkers."""
    runs: list[TestRun] = []

    def start(job: Job, directory: Path) -> TestRun:
        runs.append(make(job, directory))
        return runs[0]

    with ProgressBar(0, 1, job, sys.stderr, lambda: runs[0].status() if runs else ""):
        stage = run_test(start, job, directory, keep=keep)
    result = Result(server, job.fault.name, longest_gap_s=stage.longest_gap_s)
    for one in sorted(stage.verdicts, key=lambda one: one.verdict is Verdict.FAILED):
        result.findings[one.checker] = one.verdict, one.text  # a failure overrides a pass
    result.figures = runs[0].figures() if runs else {}
    result.operations = {name: stage.counts.get(name, 0) for name in OUTCOMES}
    return result


def run_all(runs: Sequence[Run], options: argparse.Namespace) -> list[Result]:
    """Execute the runs and print the results. The files of a run are kept unless it passes."""
    print(f"seed {options.seed}", flush=True)
    results = []
    with output_directory("kvraft-experiment-") as parent:
        for number, run in enumerate(runs, 1):
            directory, keep = parent / str(number), options.keep
            try:
                result = run(directory)
                keep = keep or result.verdict is not Verdict.PASSED
            finally:
                if not keep:
                    shutil.rmtree(directory, ignore_errors=True)
            result.kept = str(directory) if keep else ""
            results.append(result)
            print(*_explanation(result), sep="\n    ", flush=True)
    print("", *table(results), sep="\n")
    if options.json is not None:
        found = {"seed": options.seed, "outcomes": [result.document() for result in results]}
        options.json.write_text(json.dumps(found, indent=1) + "\n")
    return results


def status(results: Sequence[Result]) -> int:
    """The exit status. Without any run there is no verdict."""
    return worst(result.verdict for result in results).exit_status


def table(results: Sequence[Result]) -> list[str]:
    """One row for each result; a single result is printed as a column."""
    cells = [result.cells() for result in results]
    head = list(dict.fromkeys(name for row in cells for name in row))
    rows = [head, *([str(row.get(name, "-")) for name in head] for row in cells)]
    if not results:
        return ["nothing was run"]
    return aligned(list(zip(*rows, strict=True)) if len(results) == 1 else rows)


def _explanation(result: Result) -> list[str]:
    lines = [f"{result.fault}, {result.server}: {result.verdict}"]
    for checker, (verdict, text) in result.findings.items():
        if verdict is not Verdict.PASSED:
            lines.append(f"{checker}: {verdict}: {text}")
    return lines + ([f"kept: {result.kept}"] if result.kept else [])

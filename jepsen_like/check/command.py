"""`python -m jepsen_like check FILE...`: check recorded histories again."""

import sys
from pathlib import Path
lazy import argparse

from jepsen_like.check import records
from jepsen_like.check.checkers import check_history
from jepsen_like.check.linearizability import BUDGET_STEPS
from jepsen_like.check.result import worst
from jepsen_like.options import error_text, natural, set_help


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(
        parser,
        "Check recorded histories again. A stage that did not pass keeps its history.",
        {"check build/jepsen-20261121-200000-7/stages/*/history.jsonl": ""},
    )
    parser.add_argument(
        "files", nargs="+", metavar="FILE", help="a history file, one JSON object per line"
    )
    parser.add_argument(
        "--budget",
        type=natural,
        default=BUDGET_STEPS,
        help="maximum number of search steps per register (default: %(default)s)",
    )


def run(options: argparse.Namespace) -> int:
    """Print each checker's result.

    Returns 0 if all passed, 1 for a violation, 2 for an unreadable history, 3 if something is
    unknown.
    """
    statuses = [0]
    for name in options.files:
        try:
            evidence = records.load(Path(name))
        except (records.RecordError, OSError) as error:
            print(error_text(error), file=sys.stderr)
            statuses.append(2)
            continue
        findings = check_history(evidence, options.budget)
        print(f"{name}: {evidence.server}, {len(evidence.operations)} operations")
        for finding in findings:
            print(f"  {finding.checker:<12} {finding.verdict:<8} {finding.text}")
        statuses.append(worst(finding.verdict for finding in findings).exit_status)
    return next((status for status in (1, 2, 3) if status in statuses), 0)

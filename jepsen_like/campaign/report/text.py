"""A campaign as plain text: a table, then what went wrong and how to repeat it."""

import argparse
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from jepsen_like.campaign.report import formatting, page, result
from jepsen_like.campaign.report.result import Campaign, Stage
from jepsen_like.check.result import Verdict
from jepsen_like.options import USAGE_ERROR, error_text, output, set_help

HEAD: Final = (
    "fault", "members", "verdict", *formatting.OUTCOMES, "available", "longest gap", "recovered",
    "p99 ms",
)  # fmt: skip


def render(campaign: Campaign) -> str:
    parts = [
        *_table(formatting.ran(campaign)),
        *_bad(campaign),
        *_skipped(campaign),
        *_end(campaign),
    ]
    return "\n".join(parts) + "\n"


def _table(stages: Sequence[Stage]) -> list[str]:
    if not stages:
        return ["no stage was run"]
    rows = [HEAD, *(_row(stage) for stage in stages)]
    widths = [max(len(row[place]) for row in rows) for place in range(len(HEAD))]
    return ["  ".join(_cells(row, widths)).rstrip() for row in rows]


def _cells(row: Sequence[str], widths: Sequence[int]) -> Iterator[str]:
    """Words to the left, numbers to the right."""
    for place, (cell, width) in enumerate(zip(row, widths, strict=True)):
        yield cell.ljust(width) if place in (0, 2) else cell.rjust(width)


def _row(stage: Stage) -> tuple[str, ...]:
    latencies = formatting.slowest_ms(stage)
    return (
        stage.fault, str(stage.members), stage.verdict,
        *(formatting.count(stage.counts.get(outcome, 0)) for outcome in formatting.OUTCOMES),
        formatting.percent(stage.availability), formatting.seconds(stage.longest_gap_s),
        formatting.recovered(stage),
        formatting.milliseconds(latencies[2]) if latencies else "-",
    )  # fmt: skip


def _bad(campaign: Campaign) -> Iterator[str]:
    for stage in formatting.ran(campaign):
        if stage.verdict == Verdict.PASSED:
            continue
        reason = formatting.gist(stage.reason or "no reason given")
        yield ""
        yield f"{stage.verdict.upper()}: {stage.fault}, {stage.members} members: {reason}"
        if stage.again:
            yield f"    again: {stage.again}"
        if stage.kept:
            yield f"    kept:  {stage.kept}"


def _skipped(campaign: Campaign) -> Iterator[str]:
    """List skipped stages by reason, since one missing tool skips many."""
    reasons: dict[str, list[str]] = {}
    for stage in campaign.stages:
        if stage.verdict == Verdict.SKIPPED:
            names = reasons.setdefault(stage.reason, [])
            if stage.fault not in names:
                names.append(stage.fault)
    if reasons:
        yield ""
    for reason, names in reasons.items():
        yield f"skipped, {reason}: {', '.join(names)}"


def _end(campaign: Campaign) -> Iterator[str]:
    ended = ", ".join(
        f"{number} {verdict}" for verdict, number in formatting.verdicts(campaign.stages).items()
    )
    operations = ", ".join(
        f"{formatting.count(number)} {outcome}"
        for outcome, number in formatting.operations(campaign).items()
    )
    yield ""
    yield f"{len(campaign.stages)} stages in {formatting.duration(campaign.seconds)}: {ended}"
    yield f"operations: {operations}; seed {campaign.seed}"
    yield f"builds: {formatting.builds(campaign)}"
    yield f"verdict: {campaign.verdict()}"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_help(
        parser,
        "Show the result of a campaign again.",
        {"report build/jepsen-20261121-200000-7/campaign.json -o report.html": ""},
    )
    parser.add_argument("result", type=Path, help="the campaign.json that `run` wrote")
    parser.add_argument("-o", "--output", type=output, metavar="FILE", help="write an HTML page")


def run(options: argparse.Namespace) -> int:
    try:
        campaign = result.load(options.result)
    except (OSError, ValueError) as error:
        print(error_text(error), file=sys.stderr)
        return USAGE_ERROR
    print(render(campaign), end="")
    if options.output is not None:
        options.output.write_text(page.render(campaign), "utf-8")
        print(f"page: {options.output}")
    return campaign.verdict().exit_status

"""Formats numbers and verdicts for the HTML and text reports."""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from jepsen_like.campaign.report.result import Campaign, Stage
from jepsen_like.check.result import Verdict

OUTCOMES: Final = ("ok", "refused", "failed", "unknown")
QUANTILES: Final = ("p50", "p90", "p99", "longest")
MAX_GIST_CHARS: Final = 600  # longer reasons are truncated, and their lines to half of this
LAST_LINES: Final = 3  # of a log; they show why the process exited


def percent(share: float) -> str:
    """Format with one decimal, never rounding up to 100%."""
    if share < 1:
        share = min(share, 0.999)
    return f"{share:.1%}"


def seconds(value: float) -> str:
    """Two decimals below ten seconds, one above."""
    return f"{value:.2f} s" if value < 10 else f"{value:.1f} s"


def duration(value: float) -> str:
    """Minutes from two minutes on."""
    return f"{value / 60:.1f} min" if value >= 120 else seconds(value)


def milliseconds(value: float) -> str:
    """One decimal below 10 ms, none above."""
    return f"{value:.1f}" if value < 10 else f"{value:,.0f}"


def count(value: float) -> str:
    """With thousands separators."""
    return f"{value:,}"


def members(number: int) -> str:
    return "1 member" if number == 1 else f"{number} members"


def gist(text: str) -> str:
    """A reason that fits on a screen: of many lines the first and the last ones."""
    if len(text) <= MAX_GIST_CHARS:
        return text
    first, *rest = text.splitlines()
    if not rest:
        return f"{text[:MAX_GIST_CHARS]} ..."
    if len(rest) > LAST_LINES:
        rest = ["    ...", *rest[-LAST_LINES:]]
    most = MAX_GIST_CHARS // 2
    return "\n".join(one if len(one) <= most else f"{one[:most]} ..." for one in (first, *rest))


def recovered(stage: Stage) -> str:
    """From the end of the last fault to the next write; nothing if a failure came before it."""
    if stage.verdict == Verdict.FAILED and not stage.recovered_s:
        return "-"
    return seconds(stage.recovered_s)


def verdicts(stages: Iterable[Stage]) -> dict[Verdict, int]:
    found = [stage.verdict for stage in stages]
    return {verdict: found.count(verdict) for verdict in Verdict}


def operations(campaign: Campaign) -> dict[str, int]:
    return {
        outcome: sum(stage.counts.get(outcome, 0) for stage in campaign.stages)
        for outcome in OUTCOMES
    }


def worst(stages: Iterable[Stage]) -> str:
    """The worst verdict of some stages; skipped if all were, and nothing for none."""
    found = {stage.verdict for stage in stages}
    return next((verdict for verdict in Verdict if verdict in found), "")


def slowest_ms(stage: Stage) -> list[float]:
    """The four quantiles over all kinds of operations: of each the worst."""
    columns = zip(*stage.latencies_ms.values(), strict=True)
    return [max(column) for column in columns]


def slowest_recovery_s(stage: Stage) -> float:
    """After any of its faults, if that was measured, else after the last one."""
    return max(stage.recovered_s, stage.counts.get("slowest recovery ms", 0) / 1000)


def ran(campaign: Campaign) -> list[Stage]:
    return [stage for stage in campaign.stages if stage.verdict != Verdict.SKIPPED]


def builds(campaign: Campaign) -> str:
    """The number of stages on each build, as the members reported it."""
    counts = Counter(stage.build for stage in campaign.stages if stage.build)
    return ", ".join(f"{counts[name]} {name}" for name in sorted(counts)) or "not checked"

"""A campaign as one self-contained HTML page without scripts, in a light and a dark theme.

Summary, failures, a table of all stages, the fault matrix, then each stage with its plot, its
verdicts and the command that repeats it. All text from a stage is escaped.
"""

import html
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from jepsen_like.campaign.report import formatting
from jepsen_like.campaign.report.plot import stage_plot
from jepsen_like.campaign.report.result import Campaign, Stage
from jepsen_like.check.result import Verdict
from jepsen_like.faults.fault import ROWS

STYLE: Final = Path(__file__).parent / "page.css"
POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'"
MAX_TEXT_CHARS: Final = 4000  # per verdict; the JSON result has the full text
ABOUT: Final = (
    "Each stage injects one fault into a new cluster while clients write, read and watch. It "
    "passes if one order of changes explains every response and event, and all members converge."
)
SIGNS: Final = {"passed": "\u2713", "failed": "\u2717", "unknown": "?", "skipped": "\u2013"}


def render(campaign: Campaign) -> str:
    title = f"Campaign of {campaign.began}: {campaign.verdict()}"
    parts = [
        "<!DOCTYPE html>",
        '<html lang="en"><head><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width, initial-scale=1">',
        f'<meta http-equiv="Content-Security-Policy" content="{POLICY}">',
        f"<title>{_text(title)}</title>",
        f"<style>\n{STYLE.read_text('utf-8')}</style></head><body>",
        *_head(campaign),
        *_wrong(campaign),
        *_summary(campaign),
        *_matrix(campaign),
        *_stages(campaign),
        *_environment(campaign),
        "</body></html>",
    ]
    return "\n".join(parts) + "\n"


def _text(what: object) -> str:
    return html.escape(str(what), quote=True)


def _badge(verdict: str) -> str:
    sign = SIGNS.get(verdict, "")
    return f'<span class="badge {_text(verdict)}">{sign} {_text(verdict)}</span>'


# --- head ------------------------------------------------------------------------------


def _head(campaign: Campaign) -> Iterator[str]:
    ended = formatting.verdicts(campaign.stages)
    ran = formatting.ran(campaign)
    outcomes = formatting.operations(campaign)
    recoveries_s = sorted(
        formatting.slowest_recovery_s(one) for one in ran if one.verdict == Verdict.PASSED
    )
    tiles = [
        (str(len(ran)), "stages run"),
        *((str(number), verdict) for verdict, number in ended.items() if number),
        (formatting.count(sum(outcomes.values())), "operations"),
        (formatting.count(outcomes["unknown"]), "of unknown outcome"),
        *((formatting.seconds(slowest_s), "slowest recovery") for slowest_s in recoveries_s[-1:]),
        (formatting.duration(campaign.seconds), "total time"),
    ]
    yield f"<header><h1>Campaign {_badge(campaign.verdict())}</h1>"
    yield f"<p>{ABOUT}</p>"
    yield f'<p class="soft">{_text(campaign.began)}, seed {_text(campaign.seed)}</p>'
    yield f"<p><code>{_text(campaign.command)}</code></p>"
    yield '<ul class="tiles">'
    for figure, what in tiles:
        yield f"<li><b>{_text(figure)}</b>{_text(what)}</li>"
    yield "</ul></header>"


def _wrong(campaign: Campaign) -> Iterator[str]:
    """A sentence for each stage that did not pass."""
    bad = [stage for stage in formatting.ran(campaign) if stage.verdict != Verdict.PASSED]
    if not bad:
        return
    yield '<section><h2>Failures</h2><ul class="wrong">'
    for stage in bad:
        first, *rest = formatting.gist(stage.reason).splitlines() or ["no reason given"]
        yield f"<li>{_badge(stage.verdict)} {_link(campaign, stage)}, "
        yield f"{formatting.members(stage.members)}: "
        yield f"{_text(' '.join([first, *rest[-1:]]))}</li>"  # the last line of a log says why
    yield "</ul></section>"


# --- the fault matrix ------------------------------------------------------------------


def _matrix(campaign: Campaign) -> Iterator[str]:
    """The rows that were tested; the others are collapsed."""
    affected = {stage.row for stage in campaign.stages}
    others = ROWS.keys() - affected
    yield "<section><h2>Fault matrix</h2>"
    if affected:
        yield from _rows(campaign, affected, "stages, by members")
    if others:
        count = "1 row" if len(others) == 1 else f"{len(others)} rows"
        yield f"<details><summary>{count} without a stage in this campaign</summary>"
        yield from _rows(campaign, others, "")
        yield "</details>"
    yield "</section>"


def _rows(campaign: Campaign, rows: Iterable[int], head: str) -> Iterator[str]:
    yield '<div class="wide"><table class="matrix"><thead><tr><th>row</th><th>fault</th>'
    yield f"<th>{head}</th><th>also tested by</th></tr></thead><tbody>"
    for row in sorted(rows):
        name, elsewhere = ROWS.get(row, ("", ""))
        stages = [stage for stage in campaign.stages if stage.row == row]
        yield (
            f'<tr class="{_text(formatting.worst(stages) or "none")}"><td>{row}</td>'
            f"<td>{_text(name)}</td><td>{''.join(_covered(campaign, stages))}</td>"
            f"<td>{_text(elsewhere)}</td></tr>"
        )
    yield "</tbody></table></div>"


def _covered(campaign: Campaign, stages: Sequence[Stage]) -> Iterator[str]:
    """The stages of a row: one line for each fault, a chip for each size."""
    for fault in dict.fromkeys(stage.fault for stage in stages):
        mine = [stage for stage in stages if stage.fault == fault]
        chips = "".join(
            _chip(campaign, stage) for stage in mine if stage.verdict != Verdict.SKIPPED
        )
        reasons = dict.fromkeys(stage.reason for stage in mine if stage.verdict == Verdict.SKIPPED)
        skipped = "".join(f' <span class="soft">skipped: {_text(one)}</span>' for one in reasons)
        yield f"<div>{_text(fault)} {chips}{skipped}</div>"


def _chip(campaign: Campaign, stage: Stage) -> str:
    sign = SIGNS.get(stage.verdict, "")
    return (
        f'<a class="chip {_text(stage.verdict)}" href="#{_anchor(campaign, stage)}" '
        f'title="{_text(stage.verdict)}">{stage.members} {sign}</a>'
    )


def _link(campaign: Campaign, stage: Stage) -> str:
    return f'<a href="#{_anchor(campaign, stage)}">{_text(stage.fault)}</a>'


def _anchor(campaign: Campaign, stage: Stage) -> str:
    return f"stage-{next(n for n, one in enumerate(campaign.stages, 1) if one is stage)}"


# --- all stages in one table -----------------------------------------------------------


def _summary(campaign: Campaign) -> Iterator[str]:
    stages = formatting.ran(campaign)
    yield "<section><h2>Stages</h2>"
    if not stages:
        yield "<p>No stage was run.</p></section>"
        return
    heads = (
        "fault", "members", "verdict", *formatting.OUTCOMES, "available", "longest gap",
        "recovered", *(f"{name} ms" for name in formatting.QUANTILES),
    )  # fmt: skip
    yield '<div class="wide"><table class="figures"><thead><tr>'
    for head in heads:
        side = ' class="left"' if head == "verdict" else ""
        yield f"<th{side}>{_text(head)}</th>"
    yield "</tr></thead><tbody>"
    for stage in stages:
        yield f"<tr><td>{_link(campaign, stage)}</td>"
        yield f'<td>{stage.members}</td><td class="left">{_badge(stage.verdict)}</td>'
        yield "".join(f"<td>{_text(cell)}</td>" for cell in _figures(stage)) + "</tr>"
    yield "</tbody></table></div>"
    yield (
        '<p class="soft">Operations: ok; refused (evaluated, changed nothing); failed (certainly '
        "not applied); unknown (no response, possibly applied). Available: share of 100 ms "
        "intervals with an acknowledged write, including those during faults. Longest gap: "
        "longest time without an acknowledged write. Recovered: time from the end of the last "
        "fault to the next acknowledged write. Latencies: of ok responses, for the slowest kind "
        "of operation.</p></section>"
    )


def _figures(stage: Stage) -> Iterator[str]:
    for outcome in formatting.OUTCOMES:
        yield formatting.count(stage.counts.get(outcome, 0))
    yield formatting.percent(stage.availability)
    yield formatting.seconds(stage.longest_gap_s)
    yield formatting.recovered(stage)
    latencies = formatting.slowest_ms(stage)
    for place in range(len(formatting.QUANTILES)):
        yield formatting.milliseconds(latencies[place]) if place < len(latencies) else "-"


# --- each stage ------------------------------------------------------------------------


def _stages(campaign: Campaign) -> Iterator[str]:
    for stage in formatting.ran(campaign):
        opened = " open" if stage.verdict != Verdict.PASSED or len(campaign.stages) == 1 else ""
        yield f'<details class="stage"{opened}>'
        yield (
            f"<summary>{_badge(stage.verdict)} <span><b>{_text(stage.fault)}</b>, "
            f"{formatting.members(stage.members)}</span> "
            f"<span>row {stage.row}, {formatting.seconds(stage.seconds)}, "
            f"available {formatting.percent(stage.availability)}, longest gap "
            f"{formatting.seconds(stage.longest_gap_s)}</span></summary>"
        )
        # The anchor is inside, because browsers expand the element around a link's target.
        yield f'<div id="{_anchor(campaign, stage)}">'
        yield from _stage(stage)
        yield "</div></details>"


def _stage(stage: Stage) -> Iterator[str]:
    if stage.reason:
        yield f'<p class="reason">{_text(formatting.gist(stage.reason))}</p>'
    plot = stage_plot(stage)
    if plot:
        yield f'<div class="wide">{plot}</div>'
        yield '<p class="legend">' + "".join(
            f'<span><i class="{outcome}"></i>{outcome}</span>' for outcome in formatting.OUTCOMES
        )
        yield '<span><i class="strike"></i>fault in force</span></p>'
    yield from _checkers(stage)
    yield from _latencies(stage)
    yield "<dl>"
    for name, value in _facts(stage):
        yield f"<dt>{_text(name)}</dt><dd><code>{_text(value)}</code></dd>"
    yield "</dl>"


def _facts(stage: Stage) -> Iterator[tuple[str, str]]:
    yield "seed", str(stage.seed)
    if stage.build:
        yield "build", stage.build
    if stage.again:
        yield "again", stage.again
    if stage.kept:
        yield "kept", stage.kept
    for name, value in stage.counts.items():
        if name not in formatting.OUTCOMES:
            yield name, formatting.count(value)


def _checkers(stage: Stage) -> Iterator[str]:
    if stage.verdicts:
        rows = (
            f"<tr><td>{_text(one.checker)}</td><td>{_badge(one.verdict)}</td>"
            f"<td>{_long(one.text)}</td></tr>"
            for one in stage.verdicts
        )
        yield from _table("checkers", ("checker", "verdict", "details"), rows)


def _latencies(stage: Stage) -> Iterator[str]:
    if stage.latencies_ms:
        rows = (
            f"<tr><td>{_text(kind)}</td>"
            + "".join(f"<td>{formatting.milliseconds(value)}</td>" for value in values)
            + "</tr>"
            for kind, values in stage.latencies_ms.items()
        )
        heads = ("ok responses", *(f"{name} ms" for name in formatting.QUANTILES))
        yield from _table("figures", heads, rows)


def _table(kind: str, heads: Sequence[str], rows: Iterable[str]) -> Iterator[str]:
    yield f'<div class="wide"><table class="{kind}"><thead><tr>'
    yield "".join(f"<th>{_text(head)}</th>" for head in heads)
    yield "</tr></thead><tbody>"
    yield from rows
    yield "</tbody></table></div>"


def _long(text: str) -> str:
    if len(text) > MAX_TEXT_CHARS:
        text = text[:MAX_TEXT_CHARS] + " ..."
    return _text(text)


def _environment(campaign: Campaign) -> Iterator[str]:
    if campaign.environment:
        rows = (
            f"<tr><td>{_text(name)}</td><td>{_text(value)}</td></tr>"
            for name, value in campaign.environment.items()
        )
        yield "<section><h2>Environment</h2>"
        yield from _table("environment", ("what", "which"), rows)
        yield "</section>"

"""The page of a campaign: sound, complete, and nothing in it but what belongs there."""

from __future__ import annotations

import re

import pytest

from jepsen_like.campaign.report.page import render
from jepsen_like.campaign.report.plot import COLUMNS, merged, stage_plot
from jepsen_like.campaign.report.result import Campaign
from jepsen_like.check.perf import Slice
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.faults.fault import Injection
from tests.harness.campaign.report.campaigns import ALL, NASTY, campaign, skipped, stage
from tests.support.pages import check_page


@pytest.mark.parametrize(
    "one", [ALL, campaign(), campaign(skipped()), campaign(stage(verdict=Verdict.FAILED))]
)
def test_the_page_is_sound(one: Campaign) -> None:
    text = render(one)
    assert check_page(text) == {}, "no script is needed"
    for number in range(1, 29):
        assert f"<td>{number}</td>" in text, "a row of the fault matrix"
    assert one.command in text
    assert set(re.findall(r'href="#([^"]+)"', text)) == set(re.findall(r'id="(stage-\d+)"', text))


def test_what_went_wrong_is_told_first_with_the_last_line_of_a_log() -> None:
    one = stage(verdict=Verdict.FAILED)
    one.reason = "\n".join(["m3 ended:", *["m3| starts"] * 100, "m3| empty segment"])
    one.recovered_s = 0.0
    text = render(campaign(stage("pause one"), one))
    assert "m3 ended: m3| empty segment" in text.partition("<h2>Stages</h2>")[0]
    assert "<td>-</td>" in text, "a failed stage has not recovered in no time"
    assert "What went wrong" not in render(campaign(stage()))


def test_all_that_came_from_outside_is_escaped() -> None:
    one = stage(NASTY, Verdict.FAILED)
    one.reason = one.kept = one.again = NASTY
    one.strikes = [Injection(1.0, 2.0, NASTY)]
    one.verdicts = [CheckResult(NASTY, NASTY, NASTY)]
    one.latencies_ms = {NASTY: [1.0, 2.0, 3.0, 4.0]}
    one.counts[NASTY] = 1
    whole = campaign(one, skipped(NASTY))
    whole.command = whole.began = NASTY
    whole.environment = {NASTY: NASTY}
    text = render(whole)
    check_page(text)
    assert "<script" not in text
    assert "<b>" not in text.replace("<li><b>", "").replace("<span><b>&lt;", "")


def test_long_stages_are_merged() -> None:
    slices = [Slice(n / 10, n % 3, 0, 0, 1, 1.0, 2.0, float(n)) for n in range(COLUMNS * 7 + 1)]
    found = merged(slices)
    assert len(found) <= COLUMNS
    assert sum(one.ok for one in found) == sum(one.ok for one in slices)
    assert max(one.longest_ms for one in found) == slices[-1].longest_ms


def test_plots_of_little() -> None:
    one = stage()
    one.slices = []
    assert stage_plot(one) == ""
    one.slices = [Slice(0.0, 0, 0, 0, 0, 0.0, 0.0, 0.0)]
    one.strikes = []
    assert "NaN" not in stage_plot(one)
    assert stage_plot(one).startswith("<svg")

"""The `report` command: its exit status, and that its page escapes the text of a stage."""

from pathlib import Path

import pytest

from jepsen_like.__main__ import main
from jepsen_like.campaign.report.result import Campaign, Stage, load, save
from jepsen_like.check.perf import Slice
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.faults.fault import Injection
from tests.support.pages import check_page

MARKUP = "</title><script>alert(1)</script> \"quoted\" & 'single'"


@pytest.mark.parametrize(
    ("verdict", "status"),
    [(Verdict.PASSED, 0), (Verdict.FAILED, 1), (Verdict.UNKNOWN, 3), (Verdict.SKIPPED, 3)],
)
def test_report_exits_with_the_verdict_and_escapes_markup(
    verdict: Verdict, status: int, tmp_path: Path
) -> None:
    stage = Stage(MARKUP, 1, 3, 99, verdict, MARKUP, 12.5, kept=MARKUP, again=MARKUP)
    stage.strikes = [Injection(2.0, 3.1, MARKUP)]
    stage.slices = [Slice(number / 10, 50, 3, 1, 1, 2.5, 9.0, 40.0) for number in range(1000)]
    stage.latencies_ms = {MARKUP: [1.5, 3.0, 9.9, 1234.5]}
    stage.verdicts = [CheckResult(verdict, MARKUP, MARKUP)]
    skipped = Stage("partition into halves", 14, 3, 1, Verdict.SKIPPED, MARKUP)
    campaign = Campaign(MARKUP, 7, MARKUP, 321.5, {MARKUP: MARKUP}, [stage, skipped])
    file, page = tmp_path / "campaign.json", tmp_path / "report.html"
    save(campaign, file)
    assert load(file) == campaign
    assert main(["report", str(file), "-o", str(page)]) == status
    text = page.read_text("utf-8")
    check_page(text)
    assert "<script" not in text

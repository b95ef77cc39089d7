"""The campaign as text, its file, and the command that reads it."""

from __future__ import annotations

from pathlib import Path

import pytest

from jepsen_like.__main__ import main
from jepsen_like.campaign.report import formatting, text
from jepsen_like.campaign.report.result import load, save
from jepsen_like.check.result import Verdict
from tests.harness.campaign.report.campaigns import ALL, campaign, skipped, stage
from tests.support.pages import check_page


def test_a_table_and_what_went_wrong() -> None:
    found = text.render(ALL).splitlines()
    assert found[0].split()[:3] == ["fault", "members", "verdict"]
    assert found[1].split() == (
        "kill one 3 passed 4,550 300 100 50 91.2% 1.25 s 0.31 s 9.9".split()
    )
    assert "FAILED: pause one, 3 members: somebody is wrong" in found
    assert "    again: python -m jepsen_like run --fault 'pause one'" in found
    assert "skipped, iptables is not there: cut the leader off" in found
    assert "6 stages in 5.4 min: 1 failed, 1 unknown, 3 passed, 1 skipped" in found
    assert found[-1] == "verdict: failed"
    assert [formatting.percent(share) for share in (1.0, 0.99999)] == ["100.0%", "99.9%"]


def test_long_reasons_are_cut() -> None:
    one = stage(verdict=Verdict.FAILED)
    one.reason = "x" * 10_000
    assert len(text.render(campaign(one))) < 2_000


def test_of_a_log_the_end_is_kept() -> None:
    log = "\n".join(["m3 ended:", *(f"line {number}" for number in range(1000)), "why"])
    assert formatting.gist(log).splitlines() == [
        "m3 ended:",
        "    ...",
        "line 998",
        "line 999",
        "why",
    ]
    assert formatting.gist("short\nof two lines") == "short\nof two lines"


def test_the_command(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    target, page = tmp_path / "campaign.json", tmp_path / "report.html"
    save(ALL, target)
    assert load(target) == ALL
    assert main(["report", str(target), "-o", str(page)]) == 1
    assert "verdict: failed" in capsys.readouterr().out
    check_page(page.read_text("utf-8"))
    save(campaign(stage(), skipped()), target)
    assert main(["report", str(target)]) == 0
    save(campaign(stage(verdict=Verdict.UNKNOWN)), target)
    assert main(["report", str(target)]) == 3
    save(campaign(skipped()), target)
    assert main(["report", str(target)]) == 3, "nothing that ran is no pass"


@pytest.mark.parametrize(
    "content",
    [
        "", "[]", "{}", '{"format": 9}', '{"format": 1}', '{"format": 1, "stages": [1]}',
        '{"format": 1, "stages": [], "colour": 1}', '{"format": 1, "stages": [{}]}',
    ],
)  # fmt: skip
def test_what_is_no_result(
    content: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    target = tmp_path / "campaign.json"
    target.write_text(content, "utf-8")
    assert main(["report", str(target)]) == 2
    assert main(["report", str(tmp_path / "none.json")]) == 2
    assert "campaign.json" in capsys.readouterr().err

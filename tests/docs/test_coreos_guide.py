"""The guide's examples of the CoreOS tools, without the lab that makes the whole page slow."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs import runner
from tests.docs.playground import Playground


def test_examples_before_the_lab_do_what_the_page_shows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = (runner.ROOT / "docs" / "guide" / "coreos.md").read_text("utf-8")
    page = tmp_path / "coreos.md"
    page.write_text(text[: text.index("## Trying the tools together")], "utf-8")
    monkeypatch.setattr(runner, "PAGES_ROOT", tmp_path)
    with Playground() as playground:
        report = runner.run_page(page, playground)
    assert report.ran
    assert not report.wrong, "\n\n".join(report.wrong)

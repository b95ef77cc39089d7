"""The table beside PySyncObj, and what is said where that is missing."""

from __future__ import annotations

import pytest

from benchmarks.replicated import Case, main, table
from benchmarks.runner import MISSING


def test_the_table_has_medians_and_their_ratio() -> None:
    found = {Case(32, 100): {"kvraft": [900.0, 1000.0, 5000.0], "PySyncObj": [400.0]}}
    lines = table(found).splitlines()
    cells = [cell.strip() for cell in lines[2].strip("|").split("|")]
    assert cells == ["32", "100", "1000", "400", "2.5"]


def test_a_missing_library_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--pysyncobj", "/nonexistent/python"]) == MISSING
    assert "PySyncObj is missing" in capsys.readouterr().err

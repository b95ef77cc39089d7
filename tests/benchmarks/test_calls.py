"""A short run of each row of `calls`, and the failure of a job that skips its work."""

import json
import re
import shutil
from pathlib import Path

import pytest

from benchmarks import calls
from benchmarks.__main__ import main
from benchmarks.calls_bench import Bench

pytestmark = [
    pytest.mark.etcd35,
    pytest.mark.skipif(not shutil.which("time"), reason="GNU time is not installed"),
]


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("rows", ["^kvraftctl", "^client", "^(?!kvraftctl|client)"])
def test_each_row_reports_its_sizes_and_sides(rows: str, tmp_path: Path) -> None:
    file = tmp_path / "figures.json"
    assert main(["calls", "--rows", rows, "--scale", "0.01", "--json", str(file)]) == 0
    found = json.loads(file.read_text())["rows"]
    for row in calls.ROWS:
        if re.search(rows, row.name):
            sides = {"kvraft", row.peer} - {""}
            measured = {size: set(usages) for size, usages in found[row.name].items()}
            assert measured == dict.fromkeys(("usual", *row.grows), sides)


def test_job_that_skips_its_work_fails_and_has_no_figures(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(Bench, "run", lambda *_: "")
    assert main(["calls", "--rows", "kvraftctl, start"]) == 1
    out, err = capsys.readouterr()
    assert "expected the value" in err
    assert "kvraftctl" not in out

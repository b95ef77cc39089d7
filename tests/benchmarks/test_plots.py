"""Charts from the saved figures of the manual; nothing is measured here."""

from __future__ import annotations

import xml.etree.ElementTree as ElementTree
from importlib.util import find_spec
from pathlib import Path

import pytest

from benchmarks.__main__ import main

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not find_spec("matplotlib"), reason="matplotlib is not installed"),
]

FIGURES = Path(__file__).parents[2] / "docs/plots/figures.json"
MAX_BYTES = 60_000
SVG = "{http://www.w3.org/2000/svg}"


def test_charts_are_small_reproducible_svgs_with_text_labels(tmp_path: Path) -> None:
    for name in ("once", "again"):
        assert main(["plots", "--from", str(FIGURES), "--out", str(tmp_path / name)]) == 0
    for name in ("connections.svg", "members.svg", "keys.svg"):
        file = tmp_path / "once" / name
        assert file.stat().st_size < MAX_BYTES
        assert file.read_bytes() == (tmp_path / "again" / name).read_bytes()
        words = {text.text for text in ElementTree.parse(file).iter(f"{SVG}text")}
        assert {"kvraft", "etcd", "GET: requests a second", "PUT: p99 in ms"} <= words

"""Charts from saved figures; nothing is measured here."""

from __future__ import annotations

import json
import xml.etree.ElementTree as ElementTree
from importlib.util import find_spec
from pathlib import Path

import pytest

from benchmarks.__main__ import main

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not find_spec("matplotlib"), reason="matplotlib is not installed"),
]

SAMPLE = {"requests_per_s": 1000, "p99_ms": 2}
FIGURES = {
    "machine": dict.fromkeys(("kvraft", "python", "etcd", "date", "cores", "fdatasync"), "1"),
    "rounds": 1,
    "seconds": 1,
    "points": [
        {"scale": scale, "kind": kind, "at": at, "kvraft": SAMPLE, "etcd": SAMPLE}
        for scale in ("connections", "members", "keys")
        for kind in ("get", "put")
        for at in (1, 3)
    ],
}
MAX_BYTES = 60_000
SVG = "{http://www.w3.org/2000/svg}"


def test_charts_are_small_reproducible_svgs_with_text_labels(tmp_path: Path) -> None:
    saved = tmp_path / "figures.json"
    saved.write_text(json.dumps(FIGURES))
    for name in ("once", "again"):
        assert main(["plots", "--from", str(saved), "--out", str(tmp_path / name)]) == 0
    for name in ("connections.svg", "members.svg", "keys.svg"):
        file = tmp_path / "once" / name
        assert file.stat().st_size < MAX_BYTES
        assert file.read_bytes() == (tmp_path / "again" / name).read_bytes()
        words = {text.text for text in ElementTree.parse(file).iter(f"{SVG}text")}
        assert {"kvraft", "etcd", "GET: requests a second", "PUT: p99 in ms"} <= words

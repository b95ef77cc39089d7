"""How many watchers a way may carry, and the table; nothing is measured here."""

from __future__ import annotations

import pytest

from benchmarks.watchers import PROXY_WATCHERS, TOPOLOGIES, Delivery, max_watchers, table


@pytest.mark.parametrize(
    ("proxies", "files", "watchers"),
    [
        (0, 1 << 20, 10_000),
        (0, 5_000, 4_000),
        (1, 1 << 20, PROXY_WATCHERS),
        (2, 1 << 20, 10_000),
        (1, 5_000, 2_000),  # a proxy needs two connections for each
        (2, 5_000, 4_000),
    ],
)
def test_watchers_fit_into_the_limits(proxies: int, files: int, watchers: int) -> None:
    assert max_watchers(10_000, proxies, files) == watchers


def test_the_table_has_a_line_for_each_way() -> None:
    spread = Delivery(8_000, 1.25, 20.0, 35.5, 12.0, 50 << 20, 2048.0)
    lines = table({way.name(): spread for way in TOPOLOGIES}).splitlines()
    assert [line.split("|")[1].strip() for line in lines[2:]] == [
        "kvraft",
        "etcd",
        "kvraft, 1 proxy",
        "kvraft, 2 proxies",
    ]
    cells = [cell.strip() for cell in lines[2].strip("|").split("|")]
    assert cells[1:] == ["8000", "1.2", "20.0", "35.5", "12.0", "50", "2.0"]

"""The table of starts; and that first writes are measured on real members."""

from __future__ import annotations

from pathlib import Path

from benchmarks.first_write import first_write_s
from benchmarks.starting import table
from jepsen_like.cluster.members import KVRAFT, Cluster


def test_the_table_has_medians_and_their_ratio() -> None:
    lines = table({"first write": {"kvraft": [9.0, 1.0, 2.0], "etcd": [4.0]}}).splitlines()
    cells = [cell.strip() for cell in lines[2].strip("|").split("|")]
    assert cells == ["first write", "2.00 s", "4.00 s", "0.50"]


def test_a_new_member_takes_its_first_write_after_it_listens(tmp_path: Path) -> None:
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        since_start_s, since_listening_s = first_write_s(cluster.members)
        assert since_start_s > since_listening_s > 0
        assert cluster.members[0].process is None

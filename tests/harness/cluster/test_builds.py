"""The choice of a build, and its verification."""

import os

import pytest

from jepsen_like.cluster import builds
from jepsen_like.cluster.process_cluster import ProcessCluster


def write(path, mtime):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    os.utime(path, (mtime, mtime))


@pytest.mark.parametrize("source", ["setup.py", "kvraft/core/ids.py", "kvraft_cli/main.py"])
def test_compiled_build_is_usable_until_a_source_changes(source, tmp_path):
    write(tmp_path / "setup.py", 100)
    write(tmp_path / "kvraft/main.py", 100)
    assert "no compiled build" in builds.missing_compiled(tmp_path)
    write(tmp_path / "build/compiled/.ready", 100)
    assert builds.missing_compiled(tmp_path) == ""
    write(tmp_path / source, 101)
    assert builds.missing_compiled(tmp_path).endswith(f"older than {source}")


@pytest.mark.ci
def test_member_runs_the_requested_build_and_another_is_rejected(tmp_path):
    with ProcessCluster(1, tmp_path, build=builds.PLAIN) as cluster:
        cluster.start([0])
        cluster.wait_ready()
        assert cluster.verify_build() == builds.PLAIN
        with pytest.raises(RuntimeError, match="reports build 'plain', expected 'compiled'"):
            builds.verify(cluster.member(0), builds.COMPILED)

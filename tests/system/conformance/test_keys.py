"""Replays the recorded cases of the keys API against real members, byte for byte.

The cases and the replayer are kept as they were recorded; ``replay.py --help`` explains both. The
cases are split among several servers, as most of their time is spent waiting on expirations and
idle watches. Each server runs its cases sequentially, because indices are compared.
"""

from pathlib import Path

import pytest

from tests.system.conformance.recordings import cases, replay_on_clusters, run_fresh_replay

pytestmark = pytest.mark.timeout(400)


@pytest.mark.quick
def test_one_member_responds_as_recorded(tmp_path: Path) -> None:
    replay_on_clusters(8, 1, lambda cluster: cluster.members[0], tmp_path)


@pytest.mark.slow
def test_follower_of_three_responds_as_recorded(tmp_path: Path) -> None:
    replay_on_clusters(4, 3, lambda cluster: cluster.followers()[0], tmp_path)


def test_new_member_responds_as_recorded(tmp_path: Path) -> None:
    failures = run_fresh_replay(cases(fresh=True), tmp_path)
    if failures:
        pytest.fail(failures, pytrace=False)

"""The processes of a cluster: incarnations, unexpected exits, small disks."""

import asyncio
import os
import random
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from jepsen_like.base import Violation
from jepsen_like.cluster.config import ClusterConfig, DiskMode
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.faults.processes import restore

EXIT_TIMEOUT_S = 30.0
SLEEPER = (sys.executable, "-c", "import time; time.sleep(600)")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    """Three sleeping processes in place of servers."""
    with ProcessCluster(3, tmp_path, kind=SLEEPER) as made:
        made.start(made.numbers())
        yield made


def test_every_start_has_a_new_incarnation(cluster: ProcessCluster) -> None:
    before = [cluster.incarnation(number) for number in cluster.numbers()]
    asyncio.run(cluster.kill([1]))
    assert cluster.running() == [0, 2]
    cluster.check_alive()  # a kill is not an unexpected exit
    cluster.start([1])
    after = [cluster.incarnation(number) for number in cluster.numbers()]
    assert len({*before, *after}) == 4
    assert before[0] == after[0]


def test_an_exit_is_a_violation_unless_expected(cluster: ProcessCluster) -> None:
    process = cluster.member(0).process
    assert process is not None
    process.send_signal(signal.SIGTERM)
    process.wait()
    with pytest.raises(Violation, match="m1 exited unexpectedly with status -15"):
        cluster.check_alive()
    cluster.expected_exits[0] = "the test ended it"
    cluster.check_alive()
    assert cluster.running() == [1, 2]
    assert asyncio.run(cluster.ended(0, EXIT_TIMEOUT_S)) == -signal.SIGTERM
    cluster.start([0])
    assert not cluster.expected_exits


def test_a_paused_member_can_be_killed(cluster: ProcessCluster) -> None:
    cluster.pause(2)
    assert cluster.paused == {2}
    asyncio.run(cluster.kill([2]))
    assert not cluster.paused


def test_observers_serve_clients_and_belong_to_no_cluster(tmp_path: Path) -> None:
    with ProcessCluster(3, tmp_path, config=ClusterConfig(observers=2), kind=SLEEPER) as cluster:
        assert cluster.size == 3
        assert cluster.numbers() == [0, 1, 2]
        assert cluster.servers() == [0, 1, 2, 3, 4]
        rng = random.Random(1)
        assert {cluster.pick(rng) for _ in range(100)} == {0, 1, 2}
        assert {cluster.pick_server(rng) for _ in range(100)} == {0, 1, 2, 3, 4}
        observer = cluster.member(4)
        assert "--proxy=observe" in observer.arguments()
        assert "m5" not in observer.initial_cluster
        cluster.start(cluster.servers())
        asyncio.run(cluster.kill([1, 4]))
        restore(cluster)
        assert cluster.running() == cluster.servers()


@pytest.mark.skipif(os.geteuid() != 0, reason="mounting needs root")
def test_small_disk_is_size_limited_and_unmounted_on_exit(tmp_path: Path) -> None:
    try:
        cluster = ProcessCluster(
            1, tmp_path, config=ClusterConfig(disk=DiskMode.SMALL), kind=SLEEPER
        )
    except subprocess.CalledProcessError as error:
        pytest.skip(f"cannot mount here: {error.stderr!r}")
    with cluster:
        place = cluster.member(0).data_dir.parent
        assert shutil.disk_usage(place).total < 64 << 20
        assert cluster.member(0).log_file.parent == tmp_path
    assert not os.path.ismount(place)


def test_harnessed_cluster_rejects_servers_other_than_kvraft(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="only kvraft"):
        ProcessCluster(1, tmp_path, config=ClusterConfig(harnessed=True), kind=SLEEPER)

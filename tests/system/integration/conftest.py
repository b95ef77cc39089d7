"""Clusters of real processes. When a test fails, the ends of their logs are part of its report."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster
from tests.system.integration.discovery import Lab

StartCluster = Callable[[int], Cluster]


@pytest.fixture
def start_cluster(tmp_path: Path) -> Iterator[StartCluster]:
    """Starts a cluster of so many members; the test may stop and start them as it likes."""
    started: list[Cluster] = []

    def start(size: int) -> Cluster:
        directory = tmp_path / f"cluster{len(started)}"
        directory.mkdir()
        cluster = Cluster(KVRAFT, size, directory)
        started.append(cluster)
        return cluster.start()

    yield start
    for cluster in started:
        print(cluster.logs())
        cluster.kill()


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as made:
        yield made

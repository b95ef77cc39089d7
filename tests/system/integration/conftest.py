"""Clusters of real processes. When a test fails, its report includes the tails of their logs."""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, Member
from tests.system.integration.discovery import Lab
from tests.system.integration.support import SERVERS

type NewCluster = Callable[..., Cluster]
type StartCluster = NewCluster


@pytest.fixture
def new_cluster(tmp_path: Path) -> Iterator[NewCluster]:
    """Creates an unstarted cluster of this size with these flags, and stops it after the test."""
    with ExitStack() as stack:

        def make(size: int, *flags: str, command: tuple[str, ...] = KVRAFT) -> Cluster:
            directory = Path(tempfile.mkdtemp(prefix="cluster", dir=tmp_path))
            cluster = stack.enter_context(Cluster(command, size, directory))
            stack.callback(lambda: print(cluster.logs()))
            for member in cluster.members:
                member.extra_flags = flags
            return cluster

        yield make


@pytest.fixture
def start_cluster(new_cluster: NewCluster) -> StartCluster:
    """Like `new_cluster`, but starts the members."""
    return lambda *arguments, **options: new_cluster(*arguments, **options).start()


@pytest.fixture
def one(new_cluster: NewCluster) -> Member:
    """The unstarted member of a single-member cluster."""
    return new_cluster(1).members[0]


@pytest.fixture(scope="module", params=SERVERS)
def member(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Member]:
    """One running member, of kvraft and then of etcd, that the tests of a module share."""
    with Cluster(request.param, 1, tmp_path_factory.mktemp("member")) as cluster:
        yield cluster.start().members[0]


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as made:
        yield made

"""Fixtures. Tests that a mutant names cannot use them, because they also run outside pytest."""

import pytest

from kvraft.core.raft.core import RaftCore
from tests.core.raft.cluster import Cluster
from tests.core.raft.drive import leading, member


@pytest.fixture
def core() -> RaftCore:
    """A follower."""
    return member()


@pytest.fixture
def leader() -> RaftCore:
    return leading()


@pytest.fixture
def cluster() -> Cluster:
    """Three members, of which the first one leads."""
    cluster = Cluster((1, 2, 3))
    cluster.elect(1)
    return cluster

"""Fixtures. Tests that a mutant names cannot use them, because they also run outside pytest."""

import pytest

from tests.core.replica.replicas import Cluster, led_by_one


@pytest.fixture
def cluster() -> Cluster:
    """Three members, with member 1 as the leader."""
    return led_by_one()

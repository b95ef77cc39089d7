"""Fixtures. Tests that catch planted bugs do without them, as they also run without pytest."""

from __future__ import annotations

import pytest

from kvraft.core.store.store import Store
from tests.core.store.drive import started


@pytest.fixture
def store() -> Store:
    """An empty one, whose log has a time."""
    return started()

"""Fixtures. Tests that a mutant names cannot use them, because they also run outside pytest."""

from __future__ import annotations

import pytest

from kvraft.core.store.store import Store
from tests.core.store.drive import started


@pytest.fixture
def store() -> Store:
    """An empty store with log time set."""
    return started()

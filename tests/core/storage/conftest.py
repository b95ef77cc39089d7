"""Fixtures. Tests that catch planted bugs do without them, as they also run without pytest."""

from __future__ import annotations

import pytest

from tests.core.storage.fakedisk import FakeDisk


@pytest.fixture
def disk() -> FakeDisk:
    return FakeDisk()

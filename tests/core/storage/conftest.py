"""Fixtures. Tests that a mutant names cannot use them, because they also run outside pytest."""

import pytest

from tests.core.storage.fakedisk import FakeDisk


@pytest.fixture
def disk() -> FakeDisk:
    return FakeDisk()

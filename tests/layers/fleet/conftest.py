"""A store in memory."""

import pytest

from kvraft.testing.fakekeys import FakeKeys


@pytest.fixture
def store():
    return FakeKeys()

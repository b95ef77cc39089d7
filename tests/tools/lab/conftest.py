"""Fixtures of the tests that could damage the machine."""

import pytest

from tests.tools.lab.throwaway import throwaway_root


@pytest.fixture
def root(tmp_path):
    with throwaway_root(tmp_path) as made:
        yield made

"""Fixtures: a client port without a network, and a client connected to it."""

import pytest

from tests.server.api.wire import Wire


@pytest.fixture
def wire():
    return Wire()


@pytest.fixture
def client(wire):
    return wire.client()

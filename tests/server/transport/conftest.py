"""Fixtures for the tests of peer connections."""

import pytest
import pytest_asyncio

from jepsen_like.cluster.members import free_ports
from kvraft.server.transport import limits
from tests.server.transport.authority import Authority
from tests.server.transport.members import FakeMember, listening
from tests.support.compiled import shorten


@pytest.fixture
def fast_reconnect(monkeypatch):
    shorten(monkeypatch, limits, "PEER_RECONNECT_MS", 1)


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


@pytest_asyncio.fixture
async def port():
    async with listening(FakeMember(), *free_ports(1)) as opened:
        yield opened

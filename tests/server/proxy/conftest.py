"""A proxy with a member behind it, and its log."""

import logging

import pytest
import pytest_asyncio

from kvraft.lib.program import logs
from tests.server.proxy.fakes import TIMEOUT_S, FakeMember, proxying


@pytest.fixture(autouse=True)
def _long_probe_timeout(monkeypatch):
    """Keep a busy machine from timing out probes; an unresponsive fake fails them explicitly."""
    monkeypatch.setattr("kvraft.server.proxy.main.PROBE_TIMEOUT_S", TIMEOUT_S)


@pytest.fixture
def lines():
    """The proxy's log lines, appended as they are logged."""
    texts = []

    class Recorder(logging.Handler):
        def emit(self, record):
            texts.append(f"{record.name.rpartition('.')[2]}: {record.getMessage()}")

    root = logging.getLogger(logs.ROOT)
    root.setLevel(logging.INFO)
    handler = Recorder()
    root.addHandler(handler)
    yield texts
    root.removeHandler(handler)


@pytest_asyncio.fixture
async def member():
    async with FakeMember() as running:
        yield running


@pytest_asyncio.fixture
async def connect(tmp_path, member):
    """Opens connections to a proxy in front of the member."""
    async with proxying(tmp_path, member) as (_, connect):
        yield connect


@pytest_asyncio.fixture
async def client(connect):
    return await connect()

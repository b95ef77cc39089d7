"""Fixtures. Tests that kill mutants cannot use them, because they also run without pytest."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from tests.server.inprocess import SHORT_TICK_MS, Cluster, Running, running
from tests.support.loops import TIMEOUT_S


@pytest_asyncio.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with running(3, tmp_path) as cluster:
        yield cluster


@pytest_asyncio.fixture
async def fast_cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    """For tests that wait for an election: its timeout is 300 ms instead of 3 s."""
    async with running(3, tmp_path, tick_ms=SHORT_TICK_MS) as cluster:
        yield cluster


@pytest_asyncio.fixture
async def member(tmp_path: Path) -> AsyncIterator[Running]:
    """The leader of a single-member cluster."""
    async with running(1, tmp_path) as cluster:
        yield await cluster.leader()


@pytest.fixture
def long_proxy_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use long timeouts, so that a busy machine does not count as unresponsive."""
    monkeypatch.setattr("kvraft.server.proxy.main.PROBE_TIMEOUT_S", TIMEOUT_S)
    for module in ("follower", "replica"):
        monkeypatch.setattr(f"kvraft.server.observer.{module}.SOURCE_SILENCE_S", TIMEOUT_S)
    monkeypatch.setattr("kvraft.server.feed.feeds._STALE_NS", int(TIMEOUT_S * 1e9))

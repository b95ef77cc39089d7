"""Fixtures. Tests that kill mutants cannot use them, because they also run without pytest."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest_asyncio

from tests.server.inprocess import Cluster, Running, running


@pytest_asyncio.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with running(3, tmp_path) as cluster:
        yield cluster


@pytest_asyncio.fixture
async def member(tmp_path: Path) -> AsyncIterator[Running]:
    """The leader of a single-member cluster."""
    async with running(1, tmp_path) as cluster:
        yield await cluster.leader()

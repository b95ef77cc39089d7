"""The in-process store that the flannel tests use."""

import pytest_asyncio

from kvraft.embedded.node import Node


@pytest_asyncio.fixture
async def store():
    async with Node() as node:
        yield node

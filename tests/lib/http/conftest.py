"""A server for the tests of HTTP."""

import pytest_asyncio

from tests.server.proxy.fakes import FakeMember


@pytest_asyncio.fixture
async def member():
    async with FakeMember() as running:
        yield running

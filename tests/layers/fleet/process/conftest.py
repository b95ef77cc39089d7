"""Units that run as processes."""

import pytest_asyncio

from tests.layers.fleet.process.units import backend_in


@pytest_asyncio.fixture
async def backend(tmp_path):
    async with backend_in(tmp_path) as backend:
        yield backend

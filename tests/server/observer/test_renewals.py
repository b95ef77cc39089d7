"""How many lease renewals of one stream an observer forwards at a time."""

import asyncio
from types import SimpleNamespace

import pytest

from kvraft.server.observer.v3 import RENEWAL_WINDOW_STEP, _serve_each


@pytest.mark.asyncio
async def test_a_burst_opens_connections_gradually_and_keeps_its_order():
    pending, responses, in_flight, windows = iter(range(6 * RENEWAL_WINDOW_STEP)), [], [], []

    async def forward(request, _):
        in_flight.append(request)
        await asyncio.sleep(0)
        if in_flight:
            windows.append(len(in_flight) / RENEWAL_WINDOW_STEP)
            in_flight.clear()
        return request

    async def send(response):
        responses.append(response)

    stream = SimpleNamespace(poll=lambda: next(pending, None))
    await _serve_each(forward, stream, SimpleNamespace(send=send, input_ended=True))
    assert windows == [1, 2, 3]
    assert responses == list(range(6 * RENEWAL_WINDOW_STEP))

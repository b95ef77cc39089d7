"""The daemon's answer to watchdogs."""

from __future__ import annotations

import asyncio

import pytest

from jepsen_like.cluster.members import LOCALHOST, call, free_ports
from kvraft.errors import CallerError
from kvraft.layers.flannel import health


@pytest.mark.asyncio
async def test_the_daemon_says_that_it_runs():
    (port,) = free_ports(1)
    runner = await health.serve(LOCALHOST, port)
    try:
        url = f"http://{LOCALHOST}:{port}"
        answer = await asyncio.to_thread(call, url, "GET", "/healthz")
        assert (answer.status, answer.body) == (200, b"flanneld is running")
        assert (await asyncio.to_thread(call, url, "GET", "/")).status == 404
        with pytest.raises(CallerError, match="^-healthz-ip, -healthz-port: "):
            await health.serve(LOCALHOST, port)
    finally:
        await runner.cleanup()

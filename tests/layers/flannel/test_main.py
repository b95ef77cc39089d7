"""The flanneld process, with a real store and a fake kernel."""

import asyncio
import contextlib

import pytest

from jepsen_like.cluster.members import LOCALHOST, call, free_ports
from jepsen_like.sim.layers.fakes import FakeKernel
from kvraft.layers.flannel import iptables, main
from kvraft.lib.program.daemon import Shutdown
from kvraft.testing.control import AsyncCluster
from tests.layers.flannel.hosts import make_settings
from tests.support.loops import until

pytestmark = [pytest.mark.ci, pytest.mark.asyncio]

CONFIG = '{"Network": "10.5.0.0/16", "Backend": {"Type": "alloc"}}'


async def test_lost_store_is_reported_without_failing_the_liveness_probe(tmp_path, monkeypatch):
    monkeypatch.setattr("kvraft.client.watcher.OUTAGE_LOG_DELAY_S", 0.01)
    monkeypatch.setattr(iptables, "_PROGRAM", "no-iptables")
    monkeypatch.setattr(main, "Kernel", lambda: contextlib.nullcontext(FakeKernel()))
    (port,) = free_ports(1)

    async def probe():
        response = await asyncio.to_thread(call, f"http://{LOCALHOST}:{port}", "GET", "/healthz")
        return response.status, response.body

    async with contextlib.AsyncExitStack() as stack:
        async with AsyncCluster(1) as cluster:
            flags = ("-etcd-endpoints", ",".join(cluster.urls), "-net-config", CONFIG)
            flags += ("-healthz-ip", LOCALHOST, "-healthz-port", str(port))
            server = main.FlannelServer(make_settings(tmp_path, *flags), Shutdown())
            stack.push_async_callback(server.stop)
            await until(server.ready)
            assert await probe() == (200, b"flanneld is running")
        await until(lambda: server.status().startswith("cannot reach the store"))
        assert await probe() == (200, b"flanneld is running, but cannot reach the store")

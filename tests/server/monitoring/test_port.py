"""`--listen-metrics-urls` of members, proxies and observers."""

import asyncio
from contextlib import AsyncExitStack

import aiohttp
import pytest

from jepsen_like.cluster.members import free_ports, release_ports
from kvraft.server import lifecycle
from kvraft.server.observer.server import ObserverServer
from kvraft.server.proxy.main import ProxyServer
from tests.server.bootstrap.helpers import parsed
from tests.server.proxy.fakes import no_fatal
from tests.server.transport.authority import Authority

pytestmark = pytest.mark.asyncio
ANY_PORT = "http://127.0.0.1:0"


@pytest.fixture
def ports():
    reserved = free_ports(4)
    yield reserved
    release_ports(reserved)


def member_settings(directory, client, peer, *flags):
    return parsed(
        f"--data-dir={directory}/member",
        *(f"--{name}-client-urls={client}" for name in ("listen", "advertise")),
        *(f"--{name}-peer-urls={peer}" for name in ("listen", "initial-advertise")),
        f"--initial-cluster=default={peer}",
        *flags,
    )


async def start(settings):
    return await lifecycle.start_member(settings, no_fatal, on_removed=list, owns_process=False)


async def status(url, context=True):
    async with aiohttp.ClientSession() as session, session.get(url, ssl=context) as response:
        return response.status


@pytest.mark.ci
@pytest.mark.parametrize("kind", [None, ProxyServer, ObserverServer])
async def test_only_metrics_and_probes_are_served(tmp_path, ports, kind):
    client, peer, plain, secure = (f"http://127.0.0.1:{port}" for port in ports)
    secure = secure.replace("http", "https")
    authority = Authority(tmp_path)
    files = authority.issue("server")
    flags = (f"--listen-metrics-urls={plain},{secure}", f"--cert-file={files.cert_file}")
    flags += (f"--key-file={files.key_file}",)
    async with AsyncExitStack() as stack:
        member = await start(member_settings(tmp_path, client, peer, *(() if kind else flags)))
        stack.push_async_callback(member.stop)
        if kind:
            own = (f"--data-dir={tmp_path}/proxy", f"--listen-client-urls={ANY_PORT}", "--proxy=on")
            proxy = kind(parsed(*own, *flags), [peer], no_fatal)
            await proxy.start()
            stack.push_async_callback(proxy.stop)
        while await status(f"{plain}/readyz") != 200:  # noqa: ASYNC110 - polls like a kubelet
            await asyncio.sleep(0.02)
        for path in ("/metrics", "/livez", "/health?serializable=true", "/readyz/writable"):
            assert await status(plain + path) == 200, path
        assert await status(f"{secure}/livez", authority.context()) == 200
        for path in ("/v2/keys/", "/v2/members", "/version", "/readyz/..%2Fv2/keys/", "/"):
            assert await status(plain + path) == 404, path


async def test_a_member_is_alive_but_not_ready_while_it_starts(tmp_path, ports, monkeypatch):
    client, peer, url, _ = (f"http://127.0.0.1:{port}" for port in ports)
    statuses, open_member = [], lifecycle.open_member

    async def probe_and_open(*arguments, **keywords):
        statuses.extend([await status(f"{url}/livez"), await status(f"{url}/readyz")])
        return await open_member(*arguments, **keywords)

    monkeypatch.setattr(lifecycle, "open_member", probe_and_open)
    member = await start(member_settings(tmp_path, client, peer, f"--listen-metrics-urls={url}"))
    await member.stop()
    assert statuses == [200, 503]

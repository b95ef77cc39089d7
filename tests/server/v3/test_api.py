"""When the v3 API is served, and its errors when it is not."""

import contextlib
import logging

import aiohttp
import pytest

from kvraft.core.mvcc.errors import Code
from tests.server import inprocess
from tests.server.v3.services import Client, failure, serving
from tests.support.loops import until

pytestmark = pytest.mark.asyncio

READY_LINE = "ready to serve client requests"
HEALTHY = 200, '{"health":"true","reason":""}'


async def probe(member, path):
    async with aiohttp.request("GET", member.url + path) as response:
        return response.status, await response.text()


def unhealthy(reason):
    return 503, f'{{"health":"false","reason":"{reason}"}}\n'


async def test_methods_that_are_not_served_name_the_alternative(tmp_path):
    async with serving(tmp_path) as [client]:
        assert (await client.call("Health/Check")).status == 1
        await client.call("Auth/AuthStatus")
        for method, text in {
            "Maintenance/Downgrade": "kvraft does not serve Downgrade: use `kvraft restore`",
            "KV/Other": "unknown method /etcdserverpb.KV/Other",
        }.items():
            code, message = await failure(client.call(method))
            assert code == Code.UNIMPLEMENTED
            assert text in message


@pytest.mark.ci
async def test_v3_takes_effect_once_the_last_member_has_the_flag(tmp_path, caplog):
    async with inprocess.running(
        2, tmp_path, tick_ms=inprocess.SHORT_TICK_MS, request_timeout_ms=60_000
    ) as cluster:
        first, last = cluster.members
        await until(lambda: all(one.client_urls for one in first.member.members()))
        cluster.settings = cluster.settings._replace(enable_v3=True)
        with contextlib.ExitStack() as exits:
            await first.stop()
            await first.start()
            client = Client(first, exits)
            code, message = await failure(client.put(b"k"))
            assert code == Code.FAILED_PRECONDITION
            assert message.endswith(", or remove them with `kvraftctl member remove`: m2")
            await until(
                lambda: ", or remove them with `kvraftctl member remove`: m2" in caplog.text
            )
            await until(first.member.accepting)
            assert await probe(first, "/readyz?exclude=linearizable_read") == (200, "ok\n")
            await last.stop()
            await last.start()
            await until(first.running.v3.backend.is_started)
            assert (await client.get(b"k", serializable=True)).header.revision == 1


@pytest.mark.ci
async def test_a_majority_of_a_new_cluster_reports_readiness_once_it_serves_v3(tmp_path, caplog):
    caplog.set_level(logging.INFO, "kvraft")
    cluster = inprocess.Cluster(
        3, tmp_path, tick_ms=inprocess.SHORT_TICK_MS, enable_v3=True, request_timeout_ms=60_000
    )
    first, second, _ = cluster.members
    async with contextlib.AsyncExitStack() as exits:
        await first.start()
        exits.push_async_callback(first.stop)
        assert await probe(first, "/health") == unhealthy("RAFT NO LEADER")
        assert await probe(first, "/health?serializable=true") == HEALTHY
        status, body = await probe(first, "/readyz?exclude=linearizable_read")
        assert (status, "v3 API of this new cluster" in body) == (503, True)
        assert READY_LINE not in caplog.text
        await second.start()
        exits.push_async_callback(second.stop)
        await until(lambda: caplog.text.count(READY_LINE) == 2)
        assert first.replica.store.v3 is not None
        assert await probe(first, "/readyz?exclude=linearizable_read") == (200, "ok\n")


@pytest.mark.ci
async def test_health_has_the_bodies_of_etcd_3(tmp_path):
    async with serving(tmp_path, quota_bytes=1000) as [client]:
        assert await probe(client.member, "/health?serializable=true") == HEALTHY
        assert (await failure(client.put(b"k", bytes(2000))))[0] == Code.RESOURCE_EXHAUSTED
        await until(lambda: client.member.member.write_rejection_reason)
        assert await probe(client.member, "/health") == unhealthy("ALARM NOSPACE")
        assert await probe(client.member, "/health?exclude=NOSPACE&serializable=true") == HEALTHY


@pytest.mark.parametrize(("version", "added"), [("3.5.33", ("", 0)), ("3.6.5", ("3.6.0", 10**6))])
async def test_reported_version_applies_to_the_client_port(tmp_path, version, added):
    async with serving(tmp_path, version=version, quota_bytes=10**6) as [client]:
        status = await client.call("Maintenance/Status")
        assert (status.version, status.storage_version, status.db_size_quota) == (version, *added)
        _, body = await probe(client.member, "/version")
        assert body.startswith(f'{{"etcdserver":"{version}","etcdcluster":"{version[:3]}.0"')
        assert f'server_version="{version}"' in (await probe(client.member, "/metrics"))[1]
        assert b"2.3.8" in client.member.member.document("/version").body

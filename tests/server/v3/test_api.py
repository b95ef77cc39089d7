"""When the v3 API is served, and what it says when it is not."""

import contextlib
from functools import partial

import pytest

from kvraft.client.client import Client as V2Client
from kvraft.core.mvcc import errors
from kvraft.core.mvcc.errors import Code
from kvraft.core.mvcc.messages import LeaseRef
from kvraft.server.v3.messages import CampaignRequest, LeaderRequest
from tests.server import inprocess
from tests.server.v3.services import Client, failure, serving
from tests.support.loops import PATIENCE_S, until

pytestmark = pytest.mark.asyncio


async def test_methods_that_are_not_served_name_the_alternative(tmp_path):
    async with serving(tmp_path) as [client]:
        assert (await client.call("Health/Check")).status == 1
        await client.call("Auth/AuthStatus")
        for method, text in {
            "Cluster/MemberAdd": "kvraft does not serve MemberAdd: use `kvraftctl member add`",
            "Cluster/MemberRemove": "`kvraftctl member remove`",
            "Maintenance/Snapshot": "`kvraft backup`",
            "Auth/AuthEnable": "--client-cert-auth",
            "KV/Other": "unknown method /etcdserverpb.KV/Other",
        }.items():
            code, message = await failure(client.call(method))
            assert code == Code.UNIMPLEMENTED
            assert text in message


async def test_v2_auth_rejects_calls_and_ends_open_streams(tmp_path):
    v2_client = partial(V2Client, timeout_s=PATIENCE_S, connect_timeout_s=PATIENCE_S)
    async with serving(tmp_path) as [client], v2_client(client.member.url) as v2:
        for lease in (1, 2):
            await client.grant(900, lease)
        await client.call("Lock/Lock", CampaignRequest(b"n", 1))
        streams = [
            await client.watch(b"k"),
            await client.open("Lock/Lock", CampaignRequest(b"n", 2)),
            await client.open("Election/Observe", LeaderRequest(b"vacant")),
            await client.open("Lease/LeaseKeepAlive", LeaseRef(1)),
        ]
        await streams[-1].receive()
        await client.wait_for_keys(b"n", 2)
        await v2.auth.add_user("root", "secret")
        await v2.auth.enable()
        calls = [client.put(b"k"), client.get(b"k", serializable=True)]
        for call in (*calls, *(stream.receive() for stream in streams)):
            assert await failure(call) == errors.V2_AUTH_ENABLED
        async with v2_client(client.member.url, username="root", password="secret") as root:
            await root.auth.disable()
        assert (await client.get(b"n/1")).total == 1


async def test_v3_takes_effect_once_the_last_member_has_the_flag(tmp_path, caplog):
    async with inprocess.running(2, tmp_path, request_timeout_ms=60_000) as cluster:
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
            await last.stop()
            await last.start()
            await until(first.running.v3.backend.is_started)
            assert (await client.get(b"k", serializable=True)).header.revision == 1

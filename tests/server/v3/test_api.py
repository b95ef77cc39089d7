"""When the v3 API is served, and what it says when it is not."""

import contextlib

import pytest

from kvraft.core.mvcc.errors import Code
from tests.server import inprocess
from tests.server.v3.services import Client, failure, serving
from tests.support.loops import until

pytestmark = pytest.mark.asyncio


async def test_methods_that_are_not_served_name_the_alternative(tmp_path):
    async with serving(tmp_path) as [client]:
        assert (await client.call("Health/Check")).status == 1
        await client.call("Auth/AuthStatus")
        for method, text in {
            "Cluster/MemberAdd": "kvraft does not serve MemberAdd: use `kvraftctl member add`",
            "Cluster/MemberRemove": "`kvraftctl member remove`",
            "Maintenance/Snapshot": "`kvraft backup`",
            "KV/Other": "unknown method /etcdserverpb.KV/Other",
        }.items():
            code, message = await failure(client.call(method))
            assert code == Code.UNIMPLEMENTED
            assert text in message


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

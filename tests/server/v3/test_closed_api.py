"""v2 auth alone closes the v3 API, except to v2 administrators."""

import asyncio
import json
import logging
from base64 import b64encode
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from kvraft.core.mvcc import errors
from kvraft.core.mvcc import messages as mvcc
from kvraft.core.mvcc.errors import CLOSED_BY_V2
from kvraft.server.v3 import messages as m
from kvraft.server.v3.administrators import v2_token
from kvraft.server.v3.backend import FAILED_LOGIN_LINES
from kvraft.server.v3.call import MAX_FIELD_BYTES
from kvraft.server.v3.routes import ROUTES
from kvraft.server.webui.v3 import METHODS
from tests.server.v3.services import EMPTY, READ, failure, http, login, protect, serving, through
from tests.support.loops import until

pytestmark = [pytest.mark.asyncio, pytest.mark.ci, pytest.mark.usefixtures("quick_hashes")]

PUT = mvcc.PutRequest(b"app/k", b"v")
WATCH = mvcc.WatchRequest(mvcc.WatchCreateRequest(b"app/k"))
OPEN_METHODS = ("Status", "MemberList", "AuthStatus", "Check")


@asynccontextmanager
async def members(size=1):
    """As `serving`, without a fixture, because mutants run these tests too."""
    with TemporaryDirectory() as directory:
        async with serving(Path(directory), size) as clients:
            yield clients


async def change_v2(client, method, path, document=None):
    root = "Basic " + b64encode(b"root:secret").decode()
    status, body = await http(client, method, f"/v2/auth/{path}", document, root)
    assert status in (200, 201), body


async def add_v2_user(client, name, *roles):
    user = {"user": name, "password": "secret", "roles": roles}
    await change_v2(client, "PUT", f"users/{name}", user)


async def close(client):
    await add_v2_user(client, "root")
    await change_v2(client, "PUT", "enable")


async def assert_closed(client):
    """Each method that is not deliberately open is denied, over gRPC and at the gateway."""
    assert await failure(client.call("KV/Range", READ)) == CLOSED_BY_V2
    for route in ROUTES:
        name = route.name.rpartition(".")[2]
        method = name.partition("/")[2]
        if method in OPEN_METHODS:
            await client.call(name, route.request())
        elif method != "Downgrade":
            assert await failure(client.call(name, route.request())) == CLOSED_BY_V2, name
            for path in route.paths.split():
                _, body = await http(client, "POST", f"/v3/{path}")
                assert CLOSED_BY_V2.message.encode() in body, path


async def test_a_member_denies_anonymous_calls_before_the_log():
    async with members() as [client]:
        await close(client)
        running = client.member.running
        store = running.v3.backend.store
        revisions = store.keyspace.revision, store.auth.revision
        await assert_closed(client)
        running.client_port.router.add(b"/page/ui/", (), partial(running.v3.serve_gateway, METHODS))
        for path in METHODS:
            status, body = await http(client, "POST", f"/page/{path.decode()}")
            assert (status, json.loads(body)["message"]) == (403, CLOSED_BY_V2.message)
        assert (store.keyspace.revision, store.auth.revision) == revisions
        await change_v2(client, "DELETE", "enable")
        await client.call("KV/Put", PUT)


@pytest.mark.usefixtures("long_proxy_timeouts")
@pytest.mark.parametrize("mode", ["on", "observe"])
async def test_proxies_and_observers_admit_only_administrators(tmp_path, mode):
    async with through(mode, tmp_path) as (front, _):
        await close(front)
        await assert_closed(front)
        root = await login(front, "root")
        await front.call("KV/Put", PUT, token=root)
        assert (await front.call("KV/Range", READ, token=root)).total == 1


@pytest.mark.parametrize("flag", [True, False])
async def test_an_explicit_flag_keeps_the_api_open(flag):
    async with members() as [client]:
        client.member.running.client_port.access.enable_v2 = flag
        await close(client)
        assert await failure(login(client, "root")) == errors.AUTH_NOT_ENABLED
        await client.call("KV/Put", PUT)
        await protect(client)


async def test_only_the_current_password_of_an_administrator_opens_the_api():
    async with members() as [client]:
        await close(client)
        await add_v2_user(client, "ann", "root")
        await add_v2_user(client, "web")
        for name, guess in ("root", "wrong"), ("web", "secret"), ("nobody", "secret"), ("", ""):
            assert await failure(login(client, name, guess)) == CLOSED_BY_V2
            forged = v2_token(name, guess.encode())
            assert await failure(client.call("KV/Range", READ, token=forged)) == CLOSED_BY_V2
        for token in ("x", "v2.", "v2.zz.00", "v2.ff.00", "v2.00.00.00"):
            assert await failure(client.call("KV/Range", READ, token=token)) == CLOSED_BY_V2
        ann, root = await login(client, "ann"), await login(client, "root")
        watch = await client.open("Watch/Watch", WATCH, token=ann)
        assert (await watch.receive()).created
        await client.call("KV/Put", PUT, token=ann)
        assert (await watch.receive()).events
        await change_v2(client, "PUT", "users/ann", {"user": "ann", "password": "new"})
        await client.call("KV/Put", PUT, token=root)
        assert await failure(watch.receive()) == CLOSED_BY_V2
        assert await failure(client.call("KV/Put", PUT, token=ann)) == CLOSED_BY_V2


async def test_a_login_either_gets_a_token_that_works_or_names_the_cause():
    password = "p" * 72
    fits = "n" * ((MAX_FIELD_BYTES - len(v2_token("", password.encode()))) // 2)
    too_long = fits + "n"
    async with members() as [client]:
        await close(client)
        for name in (fits, too_long):
            user = {"user": name, "password": password, "roles": ["root"]}
            await change_v2(client, "PUT", f"users/{name}", user)
        await client.call("KV/Put", PUT, token=await login(client, fits, password + "ignored"))
        assert "too long" in (await failure(login(client, too_long, password)))[1]


@pytest.mark.ci
async def test_calls_with_a_wrong_token_cannot_flood_the_log(caplog):
    async with members() as [client]:
        await close(client)
        client.member.running.v3.backend.failed_logins._interval_s = 3600
        token = v2_token("root", b"wrong")
        for _ in range(FAILED_LOGIN_LINES + 3):
            assert await failure(client.call("KV/Range", READ, token=token)) == CLOSED_BY_V2
    assert caplog.text.count("authentication failed") == FAILED_LOGIN_LINES


async def test_a_token_reaches_no_log_and_no_file(tmp_path, caplog):
    caplog.set_level(logging.DEBUG, "kvraft")
    async with serving(tmp_path) as [client]:
        await close(client)
        client.member.running.client_port.slow.limit_s = 0.0
        token = await login(client, "root")
        await client.call("KV/Put", PUT, token=token)
        assert await failure(client.call("KV/Put", PUT, token=token + "00")) == CLOSED_BY_V2
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*.wal"))
    assert b"app/k" in stored
    assert "failed for user root" in caplog.text
    for secret in ("secret", b"secret".hex()):
        assert secret not in caplog.text
        assert secret.encode() not in stored


async def test_a_certificate_that_names_root_does_not_open_the_api(tmp_path, monkeypatch):
    monkeypatch.setattr("kvraft.server.v3.grpc.common_name", lambda _: "root")
    async with serving(tmp_path, trusts_common_name=True) as [client]:
        delayed = await client.open("KV/Put")
        await until(lambda: client.member.running.v3.backend.call_count == 1)
        await close(client)
        delayed.send(PUT)
        assert await failure(delayed.receive()) == CLOSED_BY_V2
        await assert_closed(client)


async def test_an_administrators_token_works_on_every_member_until_v3_auth_is_enabled():
    async with members(3) as clients:
        await close(clients[0])
        token = await login(clients[1], "root")
        for client in clients:
            lease = mvcc.LeaseGrantRequest(900, client.id >> 1)
            await client.call("Lease/LeaseGrant", lease, token=token)
            renewed = await client.call(
                "Lease/LeaseKeepAlive", mvcc.LeaseRef(lease.id), token=token
            )
            assert renewed.ttl == 900
        root, app = await protect(clients[2], token)
        assert await failure(clients[2].call("KV/Put", PUT, token=token)) == errors.INVALID_TOKEN
        await clients[1].call("KV/Put", PUT, token=app)
        await clients[1].call("Auth/AuthDisable", token=root)
        assert await failure(clients[1].call("KV/Range", READ, token=app)) == CLOSED_BY_V2


async def test_open_calls_get_nothing_once_the_api_is_closed():
    async with members() as [client]:
        await client.grant(900, 1)
        await client.call("Lock/Lock", m.CampaignRequest(b"lock"))
        await client.call("Election/Campaign", m.CampaignRequest(b"app", 1, b"public"))
        lock = await client.open("Lock/Lock", m.CampaignRequest(b"lock"))
        await client.wait_for_keys(b"lock", 2)
        watch, idle = await client.watch(b"app/", b"app0"), await client.watch(b"idle")
        leaders = await client.open("Election/Observe", m.LeaderRequest(b"app"))
        renewals = await client.open("Lease/LeaseKeepAlive", mvcc.LeaseRef(1))
        for stream in (leaders, renewals):
            await stream.receive()
        backend = client.member.running.v3.backend
        delayed = await client.open("KV/Put")
        await until(lambda: backend.call_count == 6)

        await close(client)
        root = await login(client, "root")
        await client.call("KV/Put", mvcc.PutRequest(b"app/1", b"secret", 1), token=root)
        renewals.send(mvcc.LeaseRef(1))
        delayed.send(PUT)
        for call in (watch, leaders, renewals, delayed, idle, lock):
            assert await failure(call.receive()) == CLOSED_BY_V2
        await client.member.put("after the removal of the waiting lock's key")
        contenders = mvcc.RangeRequest(b"lock/", b"lock0")
        assert (await client.call("KV/Range", contenders, token=root)).total == 1


async def test_a_member_that_has_missed_the_closing_denies_writes_and_quorum_reads():
    async with members(3) as [leader, lagging, _]:
        await leader.grant(900, 1)
        await lagging.call("Election/Campaign", m.CampaignRequest(b"n", 1))
        lagging.member.member.pause()
        await close(leader)
        calls = [
            asyncio.create_task(failure(lagging.call(*call)))
            for call in (
                ("KV/Put", PUT),
                ("Auth/RoleAdd", m.RoleAddRequest("intruder")),
                ("KV/Range", READ._replace(serializable=False)),
                ("Election/Leader", m.LeaderRequest(b"n")),
                ("Lease/LeaseLeases", EMPTY),
            )
        ]
        await until(lambda: lagging.member.running.v3.backend.call_count == len(calls))
        lagging.member.member.resume()
        assert await asyncio.gather(*calls) == [CLOSED_BY_V2] * len(calls)
        assert not leader.member.running.v3.backend.store.auth.roles


async def test_a_write_survives_a_change_of_v2_auth_that_closes_nothing():
    async with members(3) as [leader, lagging, _]:
        await lagging.call("KV/Put", PUT)
        lagging.member.member.pause()
        await add_v2_user(leader, "root")  # The first user also creates the record of the switch.
        write = asyncio.create_task(lagging.call("KV/Put", PUT))
        await until(lambda: len(lagging.member.replica.proposals) == 1)
        lagging.member.member.resume()
        await write
        assert (await leader.get(b"app/k")).kvs[0].version == 2

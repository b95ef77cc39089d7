"""Logins, tokens and permissions on running members. `tests/core/mvcc` has the rules themselves."""

import asyncio
import json
import sys
import tempfile
import threading
from base64 import b64encode
from functools import partial

import pytest

from kvraft.core.mvcc import auth, errors
from kvraft.core.mvcc import messages as mvcc
from kvraft.core.replica.replica import DISK_STALLED
from kvraft.lib.output_file import OutputFile
from kvraft.server.api import password
from kvraft.server.v3 import messages as m
from kvraft.server.v3.administrators import V2_ROOT_REQUIRED
from kvraft.server.v3.backend import FAILED_LOGIN_LINES
from kvraft.tools.admin.download import BackupSource, download
from tests.server.v3.services import EMPTY, READ, failure, http, login, protect, serving, through
from tests.support.loops import until

pytestmark = [pytest.mark.asyncio, pytest.mark.usefixtures("quick_hashes")]

PUT = mvcc.PutRequest(b"app/k", b"v")


@pytest.mark.ci
async def test_v3_methods_require_a_user_except_for_logins_members_and_health(tmp_path):
    leader = m.LeaderKey(b"n", b"n/1", 1)
    requests = {
        mvcc.RangeRequest: READ,
        mvcc.PutRequest: PUT,
        mvcc.DeleteRangeRequest: mvcc.DeleteRangeRequest(b"k"),
        m.UnlockRequest: m.UnlockRequest(b"k"),
        m.ProclaimRequest: m.ProclaimRequest(leader),
        m.GrantRequest: m.GrantRequest("app", mvcc.Permission(key=b"k")),
    }
    async with serving(tmp_path) as [client]:
        await protect(client)
        replica = client.member.running.replica
        last, served = replica.core.log.last, set()
        for path, method in client.member.running.client_port.open_call.args[-1].items():
            name = path.decode().rpartition(".")[2]
            if method.is_public or name == "Watch/Watch":
                served.add(name)
                continue
            request = requests.get(method.request, method.request())
            assert await failure(client.call(name, request)) == errors.USER_EMPTY, name
            assert await failure(client.call(name, request, token="x")) == errors.INVALID_TOKEN
        assert replica.core.log.last == last
        for name in served - {
            "Watch/Watch",
            "Auth/Authenticate",
            "Auth/AuthStatus",
            "Cluster/MemberList",
            "Health/Check",
        }:
            assert (await failure(client.call(name)))[0] == errors.Code.UNIMPLEMENTED


@pytest.mark.ci
async def test_a_user_needs_the_root_role_for_administration(tmp_path):
    async with serving(tmp_path) as [client]:
        _, app = await protect(client)
        call = partial(client.call, token=app)
        for method, request in (
            ("Maintenance/Status", EMPTY),
            ("Maintenance/Alarm", EMPTY),
            ("Cluster/MemberList", EMPTY),
            ("Auth/UserGet", m.UserRequest("app")),
            ("Auth/RoleGet", m.RoleRequest("app")),
            ("Lock/Lock", m.CampaignRequest(b"app/lock")),
        ):
            assert (await call(method, request)).header.member_id == client.id
        for method, request in (
            *((f"Maintenance/{name}", EMPTY) for name in ("Defragment", "HashKV", "MoveLeader")),
            *((f"Auth/{name}", EMPTY) for name in ("UserList", "RoleList", "AuthDisable")),
            ("Auth/UserGet", m.UserRequest("root")),
            ("Auth/RoleGet", m.RoleRequest("root")),
            ("Auth/UserChangePassword", m.PasswordRequest("app", "mine")),
            ("KV/Txn", mvcc.TxnRequest([mvcc.Compare(key=b"other")])),
            ("Lock/Lock", m.CampaignRequest(b"other")),
            ("Election/Observe", m.LeaderRequest(b"other")),
        ):
            assert await failure(call(method, request)) == errors.PERMISSION_DENIED, method


@pytest.mark.ci
async def test_a_token_is_valid_on_every_member_and_after_a_restart(tmp_path):
    async with serving(tmp_path, 3) as clients:
        root, _ = await protect(clients[0])
        for client in clients:
            for other in clients:
                await other.call("KV/Put", PUT, token=await login(client, "app"))
        app, restarted = await login(clients[0], "app"), clients[1]
        await restarted.member.stop()
        await restarted.member.start()
        assert (await restarted.call("KV/Range", READ, authorization=f"Bearer {app}")).total == 1
        change = m.PasswordRequest("app", "new")
        await clients[0].call("Auth/UserChangePassword", change, token=root)
        for client in clients:
            assert await failure(client.call("KV/Put", PUT, token=app)) == errors.INVALID_TOKEN
            assert await failure(login(client, "app")) == errors.AUTH_FAILED
        await clients[0].call("Auth/AuthDisable", token=root)
        await restarted.call("KV/Put", PUT)
        await restarted.call("KV/Put", PUT, token=app)
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*.wal"))
    assert b"app/k" in stored
    assert not any(secret.encode() in stored for secret in ("secret", root, app))


@pytest.mark.ci
async def test_logins_evict_no_token_in_use_however_long_the_ttl(tmp_path, monkeypatch):
    monkeypatch.setattr(auth, "MAX_TOKENS", 8)
    async with serving(tmp_path, token_ttl_s=10**8) as [client]:
        unused, used = await protect(client)
        for _ in range(20):
            await login(client, "app")
            await client.call("KV/Range", READ, token=used)
        assert await failure(client.call("KV/Range", READ, token=unused)) == errors.INVALID_TOKEN


@pytest.mark.ci
async def test_logins_from_one_address_wait_unless_their_clients_leave(tmp_path, monkeypatch):
    async with serving(tmp_path) as [client]:
        root, _ = await protect(client)
        names = [f"u{number}" for number in range(50)]
        for name in names:
            await client.call("Auth/UserAdd", m.UserAddRequest(name, "secret"), token=root)
        passwords, go = client.member.running.client_port.access.passwords, threading.Event()
        monkeypatch.setattr(password, "_matches", lambda *_: go.wait())
        try:
            requests = [m.AuthenticateRequest(name, "secret") for name in names]
            calls = [await client.open("Auth/Authenticate", each) for each in requests[:40]]
            await until(lambda: passwords.jobs == 40)
            leaving = [await client.open("Auth/Authenticate", each) for each in requests[40:]]
            await until(lambda: passwords.jobs == 50)
            for call in leaving:
                call.cancel()
            await until(lambda: passwords.jobs == 40)
        finally:
            go.set()
        assert len({(await call.receive()).token for call in calls}) == 40


@pytest.mark.ci
async def test_failed_logins_are_logged_with_a_rate_limit(tmp_path, caplog):
    async with serving(tmp_path) as [client]:
        client.member.running.v3.backend.failed_logins._interval_s = 3600
        await protect(client)
        for _ in range(FAILED_LOGIN_LINES + 3):
            assert await failure(login(client, "app", "wrong")) == errors.AUTH_FAILED
    assert caplog.text.count("authentication failed") == FAILED_LOGIN_LINES


async def test_a_token_expires_unless_a_call_or_an_open_stream_uses_it(tmp_path):
    async with serving(tmp_path, token_ttl_s=3000) as [client]:
        unused, used = await protect(client)
        streaming = await login(client, "app")
        await client.open("Lease/LeaseKeepAlive", token=streaming)
        tokens = client.member.running.replica.store.v3.auth.tokens
        before = set(tokens.values())
        await client.advance(2900)
        await client.call("KV/Range", READ, token=used)
        await until(lambda: len(set(tokens.values()) - before) == 2)
        await client.advance(500)
        assert await failure(client.call("KV/Range", READ, token=unused)) == errors.INVALID_TOKEN
        for token in (used, streaming):
            await client.call("KV/Put", PUT, token=token)


@pytest.mark.ci
async def test_a_token_is_not_renewed_after_its_user_was_deleted(tmp_path):
    async with serving(tmp_path, token_ttl_s=3000) as [client]:
        root, app = await protect(client)
        await client.call("Auth/UserDelete", m.UserRequest("app"), token=root)
        await client.advance(2900)
        tokens = client.member.running.replica.store.v3.auth.tokens
        before = dict(tokens)
        assert len(before) == 2
        assert await failure(client.call("KV/Range", READ, token=app)) == errors.INVALID_TOKEN
        assert await failure(client.call("Maintenance/Status", token=app)) == errors.INVALID_TOKEN
        await client.member.put("after any renewal")
        assert tokens == before


@pytest.mark.ci
async def test_a_stream_ends_when_a_watcher_loses_its_permission(tmp_path):
    create = mvcc.WatchRequest(mvcc.WatchCreateRequest(b"app/k"))
    denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    async with serving(tmp_path) as [client]:
        anonymous = await client.watch(b"app/k")
        root, app = await protect(client)
        wider = mvcc.WatchRequest(mvcc.WatchCreateRequest(b"app/", b"\0"))
        stream = await client.open("Watch/Watch", wider, create, token=app)
        assert (await stream.receive())[1:6] == (-1, True, True, 0, denied)
        assert (await stream.receive())[1:4] == (0, True, False)
        await client.call("KV/Put", PUT, token=root)
        assert (await stream.receive()).events
        await client.call("Auth/UserRevokeRole", m.RevokeRoleRequest("app", "app"), token=root)
        await client.call("KV/Put", PUT, token=root)
        for each in (anonymous, stream):
            assert await failure(each.receive()) == errors.WATCH_REVOKED
        stale = await client.open("Watch/Watch", create, token="x")
        assert (await stale.receive()).cancel_reason.endswith(errors.INVALID_TOKEN[1])


@pytest.mark.ci
async def test_a_waiting_lock_that_loses_its_permission_removes_its_key(tmp_path):
    contenders = mvcc.RangeRequest(b"app/lock/", b"app/lock0")
    async with serving(tmp_path) as [client]:
        root, app = await protect(client)
        as_root = partial(client.call, token=root)
        held = await as_root("Lock/Lock", m.CampaignRequest(b"app/lock"))
        waiting = await client.open("Lock/Lock", m.CampaignRequest(b"app/lock"), token=app)
        await until(lambda: client.member.running.v3.backend.store.keyspace.revision == 3)
        await as_root("Auth/UserDelete", m.UserRequest("app"))
        await as_root("Lock/Unlock", m.UnlockRequest(held.key))
        assert await failure(waiting.receive()) == errors.INVALID_TOKEN
        await as_root("KV/Put", PUT)  # follows the removal in the log
        assert (await as_root("KV/Range", contenders)).total == 0


@pytest.mark.ci
async def test_wrong_logins_get_one_error_and_no_password_is_logged(tmp_path, caplog):
    async with serving(tmp_path) as [client]:
        assert await failure(login(client, "root")) == errors.AUTH_NOT_ENABLED
        await client.call("Auth/UserAdd", m.UserAddRequest("cert", "", m.UserAddOptions(True)))
        hashed = m.UserAddRequest("hashed", hashed_password="JDJhJA==")
        assert "hashedPassword" in (await failure(client.call("Auth/UserAdd", hashed)))[1]
        root, _ = await protect(client)
        for name, guess in (("app", "guess"), ("nobody", "guess"), ("cert", ""), ("", "")):
            assert await failure(login(client, name, guess)) == errors.AUTH_FAILED
        await client.call("Auth/UserChangePassword", m.PasswordRequest("cert", "now"), token=root)
        assert await login(client, "cert", "now")
    assert "failed for user nobody" in caplog.text
    assert "guess" not in caplog.text


@pytest.mark.ci
async def test_a_password_above_72_bytes_cannot_be_set_but_still_logs_in(tmp_path):
    longest = "\u00e9" * 36
    async with serving(tmp_path) as [client]:
        root, _ = await protect(client)
        call = partial(client.call, token=root)
        for method, request in (
            ("Auth/UserAdd", m.UserAddRequest("new", longest + "x")),
            ("Auth/UserChangePassword", m.PasswordRequest("app", longest + "x")),
        ):
            code, message = await failure(call(method, request))
            assert (code, "more than 72 bytes" in message) == (errors.Code.INVALID_ARGUMENT, True)
        assert await login(client, "app")
        # etcd stores this hash for any longer password with the same beginning.
        await call("Auth/UserChangePassword", m.PasswordRequest("app", longest))
        assert await login(client, "app", longest + " and the rest")


@pytest.mark.ci
async def test_the_gateway_takes_a_token_in_the_authorization_header(tmp_path):
    async with serving(tmp_path) as [client]:
        await protect(client)
        post = partial(http, client, "POST")
        _, body = await post("/v3/auth/authenticate", {"name": "app", "password": "secret"})
        token = json.loads(body)["token"]
        put = partial(post, "/v3/kv/put", {"key": b64encode(b"app/k").decode()})
        assert [(await put(each))[0] for each in (token, None, "x")] == [200, 400, 401]
        _, body = await post("/v3/auth/role/get", {"role": "app"}, token)
        permission = {"permType": "READWRITE", "key": "YXBwLw==", "range_end": "YXBwMA=="}
        assert json.loads(body)["perm"] == [permission]


@pytest.mark.ci
@pytest.mark.usefixtures("long_proxy_timeouts")
@pytest.mark.parametrize("is_trusted", [False, True])
async def test_only_a_trusted_certificate_of_a_direct_client_names_a_user(
    tmp_path, monkeypatch, is_trusted
):
    async with through("on", tmp_path, trusts_common_name=is_trusted) as (proxy, direct):
        await protect(direct)
        assert await failure(direct.call("Maintenance/Status")) == errors.USER_EMPTY
        monkeypatch.setattr("kvraft.server.v3.grpc.common_name", lambda _: "root")
        assert await failure(proxy.call("KV/Range", READ)) == errors.USER_EMPTY
        if is_trusted:
            assert (await direct.call("KV/Range", READ)).total == 0
        else:
            assert await failure(direct.call("KV/Range", READ)) == errors.USER_EMPTY


@pytest.mark.ci
async def test_a_read_of_a_role_is_authorized_after_the_member_has_caught_up(tmp_path, monkeypatch):
    async with serving(tmp_path) as [client]:
        root, app = await protect(client)
        revocation = m.RevokeRoleRequest("app", "app")
        revoke = partial(client.call, "Auth/UserRevokeRole", revocation, token=root)
        monkeypatch.setattr(client.member.running.v3.backend, "read_barrier", revoke)
        read = client.call("Auth/RoleGet", m.RoleRequest("app"), token=app)
        assert await failure(read) == errors.PERMISSION_DENIED


NEW_MEMBER = {"peerURLs": ["http://127.0.0.1:1"]}
V2_ROOT = {"user": "root", "password": "other"}
BACKUP = "/v2/admin/backup"


async def status_as(client, credentials, method, path, document=None):
    header = credentials and "Basic " + b64encode(credentials).decode()
    return (await http(client, method, path, document, header))[0]


async def enable_v2_auth(client, credentials=None):
    assert await status_as(client, credentials, "PUT", "/v2/auth/users/root", V2_ROOT) == 201
    assert await status_as(client, credentials, "PUT", "/v2/auth/enable") == 200


async def assert_not_administrators(client, *candidates):
    member = f"/v2/members/{client.id:x}"
    for credentials in candidates:
        for request in (
            ("POST", "/v2/members", NEW_MEMBER),
            ("PUT", member, NEW_MEMBER),
            ("DELETE", member),
            ("GET", BACKUP),
            ("GET", f"{BACKUP}?quorum=true"),
            ("GET", "/v2/auth/users"),
            ("PUT", "/v2/auth/users/root", V2_ROOT),
            ("PUT", "/v2/auth/roles/guest", {"role": "guest"}),
            ("PUT", "/v2/auth/enable"),
            ("DELETE", "/v2/auth/enable"),
        ):
            assert await status_as(client, credentials, *request) == 401, (credentials, request)


async def assert_administrator(client, credentials):
    """The user gets a backup with the password hashes of both APIs, and can add a member."""
    source = BackupSource([client.member.url], credentials.decode())
    with tempfile.NamedTemporaryFile() as file:
        output = OutputFile(file.name, sys.stdout)
        _, omitted = await asyncio.to_thread(download, source, output, lambda *_: None)
    assert omitted == []
    assert await status_as(client, credentials, "POST", "/v2/members", NEW_MEMBER) == 201


@pytest.mark.ci
async def test_with_only_v3_auth_its_root_is_the_administrator(tmp_path):
    async with serving(tmp_path) as [client]:
        assert await status_as(client, None, "PUT", "/v2/auth/users/root", V2_ROOT) == 201
        await protect(client)
        await assert_not_administrators(client, None, b"app:secret", b"root:x", b"root:other")
        for path, status in (("/v2/members", 200), ("/v2/auth/enable", 200), ("/v2/keys/", 401)):
            assert await status_as(client, None, "GET", path) == status
        await assert_administrator(client, b"root:secret")


@pytest.mark.ci
async def test_with_both_auths_the_v2_root_is_the_administrator(tmp_path):
    async with serving(tmp_path) as [client]:
        await protect(client)
        await enable_v2_auth(client, b"root:secret")
        await assert_not_administrators(client, None, b"root:secret")
        await assert_administrator(client, b"root:other")


@pytest.mark.ci
async def test_enabling_v3_auth_beside_v2_auth_gains_no_rights(tmp_path, caplog):
    async with serving(tmp_path) as [client]:
        await enable_v2_auth(client)
        await until(lambda: "the v3 API is closed" in caplog.text)
        client.member.running.client_port.access.enable_v2 = True
        await until(lambda: "auth is enabled for the v2 API only" in caplog.text)
        await protect(client)
        await assert_not_administrators(client, None, b"root:secret")
        await assert_administrator(client, b"root:other")


@pytest.mark.ci
async def test_a_v2_user_does_not_become_an_administrator_through_the_v3_root_role(tmp_path):
    async with serving(tmp_path) as [client]:
        await enable_v2_auth(client)
        user = {"user": "app", "password": "secret"}
        assert await status_as(client, b"root:other", "PUT", "/v2/auth/users/app", user) == 201
        root, app = await protect(client, await login(client, "root", "other"))
        await client.call("Auth/UserGrantRole", m.GrantRoleRequest("app", "root"), token=root)
        assert await failure(client.call("Maintenance/Snapshot", token=app)) == V2_ROOT_REQUIRED


@pytest.mark.ci
async def test_a_member_change_is_rejected_if_a_revocation_overtakes_it(tmp_path, monkeypatch):
    async with serving(tmp_path) as [client]:
        root, app = await protect(client)
        await client.call("Auth/UserGrantRole", m.GrantRoleRequest("app", "root"), token=root)
        backend = client.member.running.v3.backend
        change_membership = backend.member.change_membership

        def revoke_first(_, *arguments):
            revocation = mvcc.AuthChange(mvcc.USER_REVOKE_ROLE, "app", "root")
            backend.submit(mvcc.Command(caller=mvcc.Caller("root"), auth=revocation))
            change_membership(*arguments)

        monkeypatch.setattr(type(backend.member), "change_membership", revoke_first)
        update = m.MemberUpdateRequest(client.id, NEW_MEMBER["peerURLs"])
        call = client.call("Cluster/MemberUpdate", update, token=app)
        assert await failure(call) == errors.PERMISSION_DENIED


@pytest.mark.parametrize(
    "change", [("POST", "/v2/members", NEW_MEMBER), ("PUT", "/v2/auth/roles/r", {"role": "r"})]
)
@pytest.mark.ci
async def test_change_authorized_just_before_v3_auth_is_enabled_is_rejected(tmp_path, change):
    async with serving(tmp_path) as [client]:
        assert await status_as(client, None, "PUT", "/v2/auth/users/root", V2_ROOT) == 201
        root, _ = await protect(client)
        await client.call("Auth/AuthDisable", token=root)
        running = client.member.running

        def propose_auth_first(exchange):
            running.v3.backend.submit(mvcc.Command(auth=mvcc.AuthChange(mvcc.AUTH_ENABLE)))
            exchange.path = path.encode()
            running.client_port.router.serve(exchange)

        method, path, document = change
        running.client_port.router.add(b"/race", (), propose_auth_first)
        assert await status_as(client, None, method, "/race", document) == 401


@pytest.mark.ci
async def test_logins_and_new_tokens_fail_at_once_where_a_hung_disk_stops_replication(tmp_path):
    async with serving(tmp_path, 3) as [leader, sick, _]:
        _, old_token = await protect(leader)
        await leader.member.cluster.settled()
        readiness = sick.member.replica.readiness
        sick.member.files.syncing.clear()
        for _ in range(20):  # more than the leader sends ahead
            await leader.member.put("large", bytes(1 << 20))
        await until(readiness.is_cut_off)
        token, stalled = await login(leader, "app"), (errors.Code.UNAVAILABLE, DISK_STALLED)
        assert await failure(login(sick, "app")) == stalled
        renewal = sick.call("Lease/LeaseKeepAlive", mvcc.LeaseRef(1), token=token)
        assert await failure(renewal) == stalled
        assert (await sick.call("KV/Range", READ, token=old_token)).total == 0
        sick.member.files.syncing.set()
        await until(lambda: not readiness.is_cut_off())
        assert await login(sick, "app")


@pytest.mark.ci
async def test_v2_auth_alone_protects_the_leadership_and_the_alarms(tmp_path):
    async with serving(tmp_path) as [client]:
        client.member.running.client_port.access.enable_v2 = True
        await enable_v2_auth(client)
        alarm = mvcc.AlarmRequest(mvcc.ALARM_ACTIVATE, client.id, mvcc.NOSPACE)
        move = m.MoveLeaderRequest(client.id)
        for method, request in ("Maintenance/Alarm", alarm), ("Maintenance/MoveLeader", move):
            assert await failure(client.call(method, request)) == V2_ROOT_REQUIRED
        # No client can log in to v3, so a full quota must be curable without that.
        await client.call("Maintenance/Alarm", alarm._replace(action=mvcc.ALARM_DEACTIVATE))


@pytest.mark.ci
async def test_the_members_are_listed_without_a_login(tmp_path):
    async with serving(tmp_path) as [client]:
        await protect(client)
        assert [each.id for each in (await client.call("Cluster/MemberList")).members] == [
            client.id
        ]

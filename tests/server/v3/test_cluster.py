"""The Cluster service: etcd's responses and errors, and the rule for administrators."""

import json
from base64 import b64encode

import pytest

from kvraft.core.mvcc import errors
from kvraft.server.v3 import messages as m
from kvraft.server.v3.administrators import V2_ROOT_REQUIRED
from tests.server.v3.services import failure, http, login, protect, serving, through
from tests.support.loops import until

pytestmark = [
    pytest.mark.ci,
    pytest.mark.asyncio,
    pytest.mark.usefixtures("quick_hashes", "long_proxy_timeouts"),
]

NEW, OTHER = "http://127.0.0.1:1", "http://127.0.0.1:2"  # these members never start


def add(client, url=NEW, is_learner=True, **metadata):
    return client.call("Cluster/MemberAdd", m.MemberAddRequest([url], is_learner), **metadata)


def remove(client, member_id, **metadata):
    return client.call("Cluster/MemberRemove", m.MemberRef(member_id), **metadata)


def update(client, member_id, url, **metadata):
    return client.call("Cluster/MemberUpdate", m.MemberUpdateRequest(member_id, [url]), **metadata)


def promote(client, member_id, **metadata):
    return client.call("Cluster/MemberPromote", m.MemberRef(member_id), **metadata)


async def all_connected(clients):
    members = [client.member.member for client in clients]
    await until(
        lambda: all(len(one.diagnostics.connected()) == len(members) - 1 for one in members)
    )
    await until(lambda: all(info.client_urls for one in members for info in one.members()))


async def test_changes_at_a_follower_return_the_members_or_the_errors_of_etcd(tmp_path):
    async with serving(tmp_path, 3) as clients:
        leader, client, _ = clients
        await all_connected(clients)
        taken = client.member.cluster.urls[leader.member.name][0]
        added = await add(client)
        learner = added.member.id
        assert added.member == m.MemberEntry(learner, "", [NEW], (), True)
        assert added.member in added.members
        assert len(added.members) == 4
        for call, expected in (
            (add(client, "nonsense"), errors.BAD_MEMBER_URLS),
            (add(client, f"http://{'a' * 40_000}:1"), errors.BAD_MEMBER_URLS),
            (add(client, taken, is_learner=False), errors.PEER_URL_EXISTS),
            (add(client, OTHER), errors.TOO_MANY_LEARNERS),
            (update(client, learner, "nonsense"), errors.BAD_MEMBER_URLS),
            (update(client, learner, taken), errors.PEER_URL_EXISTS),
            (update(client, 5, OTHER), errors.MEMBER_NOT_FOUND),
            (promote(client, learner), errors.LEARNER_NOT_READY),
            (promote(client, leader.id), errors.NOT_LEARNER),
            (promote(client, 5), errors.MEMBER_NOT_FOUND),
            (remove(client, 0), errors.MEMBER_NOT_FOUND),
        ):
            assert await failure(call) == expected
        updated = await update(client, learner, OTHER)
        assert added.member._replace(peer_urls=[OTHER]) in updated.members
        assert len((await remove(client, learner)).members) == 3
        for call in (remove(client, learner), promote(client, learner)):
            assert await failure(call) == errors.MEMBER_NOT_FOUND


async def test_unstarted_voter_is_listed_and_counted_as_a_voter_but_blocks_no_write(tmp_path):
    async with serving(tmp_path) as [client]:
        await all_connected([client])
        status, body = await http(client, "POST", "/v3/cluster/member/add", {"peerURLs": [NEW]})
        assert status == 200
        assert json.loads(body)["member"].keys() == {"ID", "peerURLs"}
        assert b"isLearner" not in body
        await client.put(b"k")
        assert await failure(add(client, OTHER, is_learner=False)) == errors.NOT_ENOUGH_STARTED
        assert await failure(add(client, OTHER)) == errors.UNHEALTHY


async def test_cluster_without_a_quorum_is_reported_as_unhealthy(tmp_path):
    async with serving(tmp_path, 2) as clients:
        await all_connected(clients)
        client, stopped = clients
        await stopped.member.stop()
        await until(lambda: not client.member.member.diagnostics.connected())
        assert await failure(add(client)) == errors.UNHEALTHY
        assert await failure(remove(client, client.id)) == errors.UNHEALTHY
        await stopped.member.start()


@pytest.mark.parametrize("position", [0, 1], ids=["leader", "follower"])
async def test_member_removes_itself(position, tmp_path):
    async with serving(tmp_path, 3) as clients:
        await all_connected(clients)
        client = clients.pop(position)
        members = (await remove(client, client.id)).members
        assert {member.id for member in members} == {other.id for other in clients}
        await clients[0].put(b"k")


@pytest.mark.parametrize("mode", ["on", "observe"])
async def test_changes_through_a_proxy_or_observer_need_the_root_role(mode, tmp_path):
    async with through(mode, tmp_path) as (client, direct):
        await all_connected([direct])
        root, app = await protect(direct)
        assert await failure(add(client)) == errors.USER_EMPTY
        learner = (await add(client, token=root)).member.id
        for call in (
            add(client, OTHER, token=app),
            update(client, learner, OTHER, token=app),
            promote(client, learner, token=app),
            remove(client, learner, token=app),
            client.call("Maintenance/Hash", token=app),
        ):
            assert await failure(call) == errors.PERMISSION_DENIED
        assert len((await remove(client, learner, token=root)).members) == 1


async def test_with_v2_auth_only_the_password_of_a_v2_administrator_permits_changes(tmp_path):
    async def set_v2_password(password, old=None):
        basic = old and "Basic " + b64encode(f"root:{old}".encode()).decode()
        user = {"user": "root", "password": password}
        assert (await http(client, "PUT", "/v2/auth/users/root", user, basic))[0] in (200, 201)

    async with serving(tmp_path) as [client]:
        await all_connected([client])
        client.member.running.client_port.access.enable_v2 = True
        await set_v2_password("other")
        assert (await http(client, "PUT", "/v2/auth/enable"))[0] == 200
        assert await failure(add(client)) == V2_ROOT_REQUIRED
        root, _ = await protect(client)  # any client can do this
        assert await failure(add(client, token=root)) == V2_ROOT_REQUIRED
        await set_v2_password("secret", "other")
        administrator = await login(client, "root")
        forged = root + administrator[len(root) :]
        assert await failure(add(client, token=forged)) == errors.INVALID_TOKEN
        learner = (await add(client, token=administrator)).member.id
        await client.call("Maintenance/Snapshot", token=administrator)
        assert await failure(client.call("Maintenance/Snapshot", token=root)) == V2_ROOT_REQUIRED
        await set_v2_password("newer", "secret")
        assert await failure(remove(client, learner, token=administrator)) == V2_ROOT_REQUIRED

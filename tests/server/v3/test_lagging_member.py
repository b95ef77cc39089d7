"""A member that has missed a change responds to each linearizable read as the leader does."""

import asyncio

import pytest

from kvraft.core.mvcc import messages as mvcc
from kvraft.server.v3 import messages as m
from tests.server.v3.services import EMPTY, protect, serving
from tests.support.loops import until

pytestmark = [pytest.mark.asyncio, pytest.mark.ci, pytest.mark.usefixtures("quick_hashes")]

RANGE = mvcc.RangeRequest(b"n/1")
LOCAL_RANGE = RANGE._replace(serializable=True)
READS = [
    ("Election/Leader", m.LeaderRequest(b"n")),
    ("Election/Observe", m.LeaderRequest(b"n")),
    ("KV/Range", RANGE),
    ("KV/Txn", mvcc.TxnRequest(success=[mvcc.RequestOp(LOCAL_RANGE), mvcc.RequestOp(RANGE)])),
    ("KV/Txn", mvcc.TxnRequest(compare=[mvcc.Compare(mvcc.EQUAL, mvcc.CREATE, b"n/1")])),
    ("Lease/LeaseLeases", EMPTY),
    ("Lease/LeaseTimeToLive", mvcc.LeaseTimeToLiveRequest(1)),
    ("Maintenance/Alarm", mvcc.AlarmRequest()),
    ("Cluster/MemberList", m.MemberListRequest(linearizable=True)),
    ("Auth/AuthStatus", EMPTY),
    ("Auth/UserGet", m.UserRequest("new")),
    ("Auth/UserList", EMPTY),
    ("Auth/RoleGet", m.RoleRequest("new")),
    ("Auth/RoleList", EMPTY),
]


async def start_call(paused, method, request, **metadata):
    """Return the task of a call, once the call waits for the paused member to catch up."""

    def count_barriers():
        # The member's own periodic check of its quorum also uses a read barrier.
        waiting = paused.member.running.replica._reads.waiting
        return sum("confirm_quorum" not in repr(done) for _, done in waiting)

    before = count_barriers()
    call = asyncio.create_task(paused.call(method, request, **metadata))
    await until(lambda: call.done() or count_barriers() > before)
    assert not call.done(), f"{method} has responded from stale data"
    return call


def content(response):
    return response.header.revision, response[1:]


async def test_reads_show_the_changes_that_the_member_has_missed(tmp_path):
    async with serving(tmp_path, 3) as [leader, lagging, _]:
        for lease in (1, 2):
            await leader.grant(900, lease)
        await lagging.call("Election/Campaign", m.CampaignRequest(b"n", 1, b"former"))
        lagging.member.member.pause()
        await leader.call("Lease/LeaseRevoke", mvcc.LeaseRef(1))
        await leader.call("Election/Campaign", m.CampaignRequest(b"n", 2, b"current"))
        await leader.call("Auth/UserAdd", m.UserAddRequest("new", "secret"))
        await leader.call("Auth/RoleAdd", m.RoleAddRequest("new"))
        assert (await lagging.call("KV/Range", LOCAL_RANGE)).kvs[0].value == b"former"
        calls = [await start_call(lagging, *read) for read in READS]
        lagging.member.member.resume()
        assert (await calls[0]).kv.value == b"current"
        for read, call in zip(READS, calls, strict=True):
            assert content(await call) == content(await leader.call(*read)), read


async def test_a_login_uses_the_password_that_the_member_has_missed(tmp_path):
    async with serving(tmp_path, 3) as [leader, lagging, _]:
        root, _ = await protect(leader)
        await lagging.call("KV/Range", RANGE, token=root)
        lagging.member.member.pause()
        await leader.call("Auth/UserChangePassword", m.PasswordRequest("app", "new"), token=root)
        login = await start_call(lagging, "Auth/Authenticate", m.AuthenticateRequest("app", "new"))
        lagging.member.member.resume()
        assert (await login).token

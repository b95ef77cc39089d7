"""Locks and elections with contenders that wait; the recorded cases have the calls that do not."""

import asyncio
import contextlib
import shutil
import signal

import pytest

from kvraft.core.mvcc import errors
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.server.v3.concurrency import ElectionReads
from kvraft.server.v3.messages import CampaignRequest, LeaderRequest, ProclaimRequest, UnlockRequest
from tests.server.v3.services import failure, serving
from tests.support.loops import until

pytestmark = pytest.mark.asyncio


async def contend(clients, method, ttls_by_lease):
    """Queue one contender per lease for the name `n`, at one member after the other."""
    calls = []
    for lease, ttl_s in ttls_by_lease.items():
        client = clients[len(calls) % len(clients)]
        await client.grant(ttl_s, lease)
        calls.append(await client.open(method, CampaignRequest(b"n", lease, b"%d" % lease)))
        await client.wait_for_keys(b"n", len(calls))
    return calls


@pytest.mark.ci
async def test_a_lock_is_granted_in_the_order_of_requests_on_all_members(tmp_path):
    async with serving(tmp_path, 3) as clients:
        calls = await contend(clients, "Lock/Lock", dict.fromkeys([30, 10, 20], 900))
        released = 0
        for call, key in zip(calls, [b"n/1e", b"n/a", b"n/14"], strict=True):
            lock = await call.receive()
            assert lock.key == key
            assert lock.header.revision >= released
            released = (await clients[0].call("Lock/Unlock", UnlockRequest(key))).header.revision


@pytest.mark.parametrize("method", ["Lock/Lock", "Election/Campaign"])
@pytest.mark.ci
async def test_a_canceled_call_deletes_its_key_and_its_successor_still_waits(tmp_path, method):
    async with serving(tmp_path) as [client]:
        _, second, third = await contend([client], method, dict.fromkeys([1, 2, 3], 900))
        second.cancel()
        await client.wait_for_keys(b"n", 2)
        await client.compact((await client.put(b"other")).header.revision)
        released = (await client.delete(b"n/1")).header.revision
        assert (await third.receive()).header.revision == released


@pytest.mark.ci
@pytest.mark.parametrize("method", ["Lock/Lock", "Election/Campaign"])
async def test_a_late_cancellation_does_not_take_the_lock_from_the_retry(tmp_path, method):
    async with serving(tmp_path, 3) as [leader, stalled, other]:
        _, abandoned = await contend([leader, stalled], method, {1: 900, 2: 900})
        stalled.member.running.member.pause()  # it sees the cancellation, and proposes nothing
        abandoned.cancel()
        replica = stalled.member.running.replica
        await until(lambda: len(replica.proposals))
        await leader.delete(b"n/1")
        await other.call(method, CampaignRequest(b"n", 2, b"2"))
        stalled.member.running.member.resume()
        await until(lambda: not len(replica.proposals))
        assert (await leader.get(b"n/2")).total == 1


@pytest.mark.ci
@pytest.mark.parametrize("method", ["Lock/Lock", "Election/Campaign"])
@pytest.mark.parametrize("is_repeated", [False, True])
@pytest.mark.parametrize("fault", ["canceled write", "canceled read", "failed read"])
async def test_a_failed_call_releases_the_lock_unless_an_earlier_call_holds_it(
    tmp_path, monkeypatch, method, is_repeated, fault
):
    is_reading = asyncio.Event()

    async def read(*_):
        if fault == "failed read":
            raise RpcError(*errors.STOPPED)
        is_reading.set()
        await asyncio.Future()

    async with serving(tmp_path) as [client]:
        running, request = client.member.running, CampaignRequest(b"n", 1)
        await client.grant(900, 1)
        if is_repeated:
            await client.call(method, request)
        monkeypatch.setattr(ElectionReads, "read", read)
        running.member.pause()
        call = await client.open(method, request)
        await until(lambda: len(running.replica.proposals))
        if fault != "canceled write":
            running.member.resume()
        if fault == "canceled read":
            await is_reading.wait()
        elif fault == "failed read":
            assert await failure(call.receive()) == errors.STOPPED
        call.cancel()
        await until(lambda: not running.v3.backend.call_count)
        running.member.resume()
        # The first write follows the call's own write, and the second follows any deletion.
        await client.put(b"other")
        await client.put(b"other")
        assert (await client.get(b"n/1")).total == int(is_repeated)


@pytest.mark.ci
async def test_lock_winner_rewrites_a_key_written_by_an_abandoned_call(tmp_path):
    async with serving(tmp_path) as [client]:
        _, retry = await contend([client], "Lock/Lock", {1: 900, 2: 900})
        late_join = (await client.put(b"n/2", lease=2)).header.revision
        await client.delete(b"n/1")
        await retry.receive()
        assert (await client.get(b"n/2")).kvs[0].mod_revision > late_join


async def test_expired_leases_release_the_lock_and_fail_their_waiting_calls(tmp_path):
    async with serving(tmp_path) as [client]:
        first, second, third = await contend([client], "Lock/Lock", {1: 2000, 2: 1000, 3: 9000})
        await first.receive()
        await client.advance(1000)
        await client.wait_for_keys(b"n", 2)
        await client.advance(1000)
        assert await failure(second.receive()) == (Code.UNKNOWN, "mutex: session is expired")
        assert (await third.receive()).key == b"n/3"


@pytest.mark.ci
async def test_observe_sends_every_value_of_every_leader(tmp_path):
    async with serving(tmp_path, max_txn_ops=1) as [client]:
        observer = await client.open("Election/Observe", LeaderRequest(b"n"))
        calls = await contend([client], "Election/Campaign", {1: 900, 2: 900})
        values = [(await observer.receive()).kv.value]
        for call in calls:
            leader = (await call.receive()).leader
            await client.call("Election/Proclaim", ProclaimRequest(leader, b"new"))
            await client.call("Election/Resign", ProclaimRequest(leader))
        await contend([client], "Election/Campaign", {3: 900})
        values += [(await observer.receive()).kv.value for _ in range(4)]
        assert values == [b"1", b"new", b"2", b"new", b"3"]


@pytest.mark.ci
async def test_a_draining_member_ends_waiting_calls_and_deletes_their_keys(tmp_path):
    async with serving(tmp_path, 3) as clients:
        _, waiting = await contend(clients, "Lock/Lock", {1: 900, 2: 900})
        await clients[1].member.running.client_port.drain(30)
        assert await failure(waiting.receive()) == errors.STOPPED
        await clients[0].wait_for_keys(b"n", 1)


@pytest.mark.etcdctl
async def test_the_lock_service_and_etcdctl_lock_exclude_each_other(tmp_path):
    async with serving(tmp_path) as [client]:
        (first,) = await contend([client], "Lock/Lock", {1: 900})
        await first.receive()
        flags = f"--endpoints={client.member.url} --dial-timeout=60s lock --ttl=900 n".split()
        etcdctl = await asyncio.create_subprocess_exec(
            shutil.which("etcdctl"), *flags, stdout=asyncio.subprocess.PIPE, env={}
        )
        try:
            await client.wait_for_keys(b"n", 2)
            await client.grant(900, 3)
            third = await client.open("Lock/Lock", CampaignRequest(b"n", 3))
            await client.wait_for_keys(b"n", 3)
            await client.delete(b"n/1")
            key = (await etcdctl.stdout.readline()).strip()
            held = await client.get(key)
            etcdctl.send_signal(signal.SIGINT)
            assert held.total == 1
            assert (await third.receive()).header.revision == held.header.revision + 1
        finally:
            with contextlib.suppress(ProcessLookupError):
                etcdctl.kill()
            await etcdctl.communicate()

"""Watch streams of running members."""

import contextlib

import pytest

from kvraft.core.mvcc import errors
from kvraft.core.mvcc.errors import RpcError
from kvraft.core.mvcc.messages import DELETE, PUT, WatchCreateRequest, WatchRequest
from tests.server.v3.services import EMPTY, failure, serving
from tests.support.loops import until

pytestmark = pytest.mark.asyncio

PROGRESS = WatchRequest(progress_request=EMPTY)


async def test_a_progress_response_follows_all_events_up_to_its_revision(tmp_path):
    async with serving(tmp_path) as [client]:
        for key in (b"a", b"a", b"b"):
            await client.put(key)
        create = WatchRequest(WatchCreateRequest(b"a", start_revision=1))
        stream = await client.open("Watch/Watch", create, PROGRESS)
        _, history, progress = [await stream.receive() for _ in range(3)]
        assert [event.kv.mod_revision for event in history.events] == [2, 3]
        assert (progress.watch_id, progress.header.revision, progress.events) == (-1, 4, ())


@pytest.mark.ci
async def test_watchers_of_the_same_key_get_events_according_to_their_options(tmp_path):
    async with serving(tmp_path) as [client]:
        await client.put(b"k")
        options = [{}, {}, {"watch_id": 7}, {"prev_kv": True}, {"filters": [PUT]}, {}]
        streams = [await client.watch(b"k", **each) for each in options]
        for revision, kind in ((3, PUT), (4, PUT), (5, DELETE)):
            large = bytes(20_000 * (revision == 4))
            await (client.put(b"k", large) if kind == PUT else client.delete(b"k"))
            for each, stream in zip(options, streams, strict=True):
                if kind not in each.get("filters", ()):
                    response = await stream.receive()
                    [event] = response.events
                    assert response.watch_id == each.get("watch_id", 0)
                    assert response.header.revision == event.kv.mod_revision == revision
                    assert (event.type, bool(event.prev_kv)) == (kind, "prev_kv" in each)


async def test_progress_notifications_are_sent_only_on_request(tmp_path):
    async with serving(tmp_path, progress_notify_s=0.01) as [client]:
        stream = await client.watch(b"silent")
        stream.send(WatchRequest(WatchCreateRequest(b"idle", progress_notify=True)))
        assert (await stream.receive()).created
        await client.put(b"other")
        notified = 0
        while notified < 2:
            response = await stream.receive()
            assert (response.watch_id, response.events) == (1, ())
            notified += response.header.revision == 2


@pytest.mark.ci
async def test_a_large_revision_is_split_only_for_watchers_that_allow_fragments(tmp_path):
    async with serving(tmp_path, max_request_bytes=61_000) as [client]:
        for number in range(12):
            await client.put(b"k%d" % number, bytes(60_000))
        whole = await client.watch(b"k", b"l", prev_kv=True)
        split = await client.watch(b"k", b"l", prev_kv=True, fragment=True)
        await client.delete(b"k", b"l")
        responses = [await stream.receive() for stream in (whole, split, split)]
        shapes = [(len(response.events), response.fragment) for response in responses]
        assert shapes == [(12, False), (9, True), (3, False)]


@pytest.mark.ci
async def test_without_a_leader_only_calls_that_require_one_fail(tmp_path):
    async with serving(tmp_path, 2, tick_ms=20) as [client, other]:
        tolerant, created = await client.watch(b"k"), None
        while created is None:
            required = await client.open("Watch/Watch", PROGRESS, hasleader="true")
            with contextlib.suppress(RpcError):  # a busy machine may cause an election
                created = await required.receive()
        await other.member.stop()
        await until(lambda: not client.member.running.status().leader)
        assert await failure(required.receive()) == errors.NO_LEADER
        assert await failure(client.call("Health/Check", hasleader="true")) == errors.NO_LEADER
        assert (await client.call("Maintenance/Status")).errors == [errors.NO_LEADER[1]]
        assert (await client.get(b"k", serializable=True)).header.revision == 1
        tolerant.send(PROGRESS)
        assert (await tolerant.receive()).watch_id == -1
        await other.member.start()

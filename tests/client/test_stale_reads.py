"""The recipes act on the current state, even if local reads lag."""

import asyncio

import pytest

from kvraft.client.claim import Claim
from kvraft.client.election import Election
from kvraft.client.lease import Lease
from kvraft.client.lock import Lock
from kvraft.client.mapping import SharedMapping
from kvraft.client.operations import rewrite
from kvraft.client.sync import SyncClient
from kvraft.testing.fakekeys import Fault
from kvraft.testing.virtual import now
from tests.client.lagging import LaggingKeys, lagging_member

VIRTUAL = pytest.mark.asyncio(loop_factories=["virtual"])


def overwritten(key: str, *, stale: str, current: str) -> LaggingKeys:
    keys = LaggingKeys()
    keys.put("set", key, stale, None)
    keys.catch_up()
    keys.put("set", key, current, None)
    return keys


@VIRTUAL
async def test_claim_resumes_a_key_that_recently_had_another_holder() -> None:
    keys = overwritten("/a", stale="other", current="me")
    assert await Claim(keys, "/a", "me", clock=now).try_acquire()


@VIRTUAL
async def test_claim_deletes_its_key_on_release() -> None:
    keys = LaggingKeys()
    async with Claim(keys, "/a", "me", clock=now):
        assert keys.keys() == ["/a"]
    assert keys.keys() == []


@VIRTUAL
async def test_election_reports_the_current_leader() -> None:
    keys = LaggingKeys()
    async with asyncio.timeout(5), Election(keys, "x", "old", clock=now):
        keys.catch_up()
    async with Election(keys, "x", "new", clock=now) as election:
        leader = await election.leader()
        assert leader is not None
        assert leader.value == "new"


@VIRTUAL
async def test_lease_keeps_its_key_after_an_unanswered_refresh() -> None:
    keys = LaggingKeys()
    async with Lease(keys, 9, clock=now) as lease:
        await lease.create("/a", "1")
        keys.faults[len(keys.calls)] = Fault.UNANSWERED
        await asyncio.sleep(2 * lease.ttl)
        assert not lease.lost_keys
        assert keys.keys() == ["/a"]


@VIRTUAL
async def test_free_lock_is_acquired_with_one_key() -> None:
    keys = LaggingKeys()
    async with asyncio.timeout(5), Lock(keys, "x", clock=now) as lock:
        assert [event.key for event in keys.events] == [lock.key]


@VIRTUAL
async def test_setdefault_returns_the_current_value() -> None:
    async with SharedMapping(overwritten("/s/a", stale="1", current="2"), "/s") as mapping:
        assert await mapping.setdefault("a", 3) == 2


@VIRTUAL
async def test_rewrite_does_not_skip_a_write_because_of_a_stale_value() -> None:
    keys = overwritten("/a", stale="on", current="off")
    await rewrite(keys, "/a", lambda value: None if value == "on" else "on")
    assert keys.nodes["/a"].value == "on"


def test_scan_returns_the_current_value() -> None:
    body = bytearray()
    with (
        lagging_member("/d", "/d/a", stale="old", current="new") as member,
        SyncClient(member.url) as client,
    ):
        client.scan("/d", lambda: body.extend)
    assert b'"new"' in body


def test_watch_starts_with_the_current_value() -> None:
    with (
        lagging_member("/d", "/d/a", stale="old", current="new") as member,
        SyncClient(member.url) as client,
        client.watch("/d", recursive=True, initial=True) as changes,
    ):
        directory = next(changes).node
    assert directory is not None
    assert [file.value for file in directory.nodes] == ["new"]

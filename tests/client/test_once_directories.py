"""What `once_per` leaves in a real store, and how it shares a name with locks and other callers."""

import pytest

from kvraft import SyncClient


@pytest.fixture
def client(kvraft_server):
    with SyncClient(kvraft_server.url) as client:
        yield client


def keys_of(client):
    locks = client.get("/_locks", recursive=True, quorum=True).node
    return [node.key for node in locks.walk()][1:]


def test_ended_periods_leave_nothing(client, kvraft_server):
    assert all(client.once_per(f"reminder-{user}", 60) for user in range(5))
    with client.lock("report"):
        assert client.once_per("report", 60)
    assert not client.once_per("report", 60)
    kvraft_server.advance(61)
    assert keys_of(client) == []


def test_a_lock_of_the_same_name_outlasts_the_period(client, kvraft_server):
    assert client.once_per("report", 60)
    holder = client.create_in_order("/_locks/report", "holder", ttl=600).key
    kvraft_server.advance(61)
    assert keys_of(client) == ["/_locks/report", holder]


def test_a_name_stays_with_callers_that_know_only_the_inner_key(client, kvraft_server):
    client.create("/_locks/report/once", "mark", ttl=60)
    assert not client.once_per("report", 60)
    kvraft_server.advance(61)
    assert client.once_per("report", 60)
    assert keys_of(client) == ["/_locks/report", "/_locks/report/once"]


def test_a_directory_that_a_crashed_holder_leaves_does_not_end_the_period(client):
    assert client.once_per("report", 60)
    client.make_dir("/_locks/report")
    assert not client.once_per("report", 60)
    assert sorted(keys_of(client)) == ["/_locks/report", "/_locks/report@once"]

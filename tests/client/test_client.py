"""End-to-end tests of the client, against kvraft and against a real etcd."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import aclosing

import pytest
import pytest_asyncio

from jepsen_like.cluster.members import Cluster
from kvraft import Client, Resync, WatchEvent
from kvraft.client import requests
from kvraft.client.auth import RoleRecord, UserRecord
from kvraft.client.errors import (
    AuthError,
    CompareFailed,
    DirectoryNotEmpty,
    EtcdError,
    KeyExists,
    KeyNotFound,
    MembershipError,
    NotADirectory,
    NotAFile,
    RootReadOnly,
    Unauthorized,
    ValueRequired,
)
from kvraft.core.store.limits import HISTORY_EVENTS
from kvraft.embedded.node import Node

pytestmark = pytest.mark.asyncio


@pytest_asyncio.fixture
async def client(url: str) -> AsyncIterator[Client]:
    async with Client(url) as client:
        yield client


@pytest.mark.ci
async def test_key_can_be_set_updated_swapped_refreshed_and_deleted(
    client: Client, root: str
) -> None:
    key = f"{root}/a"
    made = await client.set(key, "1")
    assert (made.action, made.created, made.key, made.value) == ("set", True, key, "1")
    assert made.etcd_index == made.node.created_index == made.node.modified_index > 0
    assert made.raft_term > 0
    again = await client.set(key, "2")
    assert (again.created, again.prev_node) == (False, made.node)
    updated = await client.update(key, "3", ttl=100)
    assert (updated.action, updated.node.ttl) == ("update", 100)
    assert updated.node.expiration is not None
    swapped = await client.compare_and_swap(key, "4", prev_value="3")
    assert (swapped.action, swapped.node.ttl) == ("compareAndSwap", None)
    index = swapped.node.modified_index
    await client.compare_and_swap(key, "5", prev_index=index, ttl=50)
    refreshed = await client.refresh(key, 77)
    assert (refreshed.value, refreshed.node.ttl) == ("5", 77)
    for quorum in (False, True):
        assert (await client.get(key, quorum=quorum)).value == "5"
    gone = await client.compare_and_delete(key, prev_value="5")
    assert (gone.action, gone.value) == ("compareAndDelete", None)
    assert gone.prev_node is not None
    assert gone.prev_node.value == "5"
    with pytest.raises(KeyNotFound) as caught:
        await client.get(key)
    assert (caught.value.code, caught.value.cause) == (100, key)
    assert caught.value.index == gone.etcd_index


@pytest.mark.ci
@pytest.mark.parametrize(
    ("method", "name", "arguments"),
    [
        ("create", "new", {"value": "2"}),
        ("set", "file", {"value": "2"}),
        ("update", "file", {"value": "2"}),
        ("compare_and_swap", "file", {"value": "2", "prev_value": "1"}),
        ("rewrite", "new", {"derive": lambda _: "2"}),
        ("rewrite", "file", {"derive": lambda _: "2"}),
        ("refresh", "file", {}),
        ("create_in_order", "directory", {"value": "2"}),
        ("make_dir", "new", {}),
        ("set_dir", "file", {}),
        ("update_dir", "directory", {}),
    ],
)
async def test_every_write_applies_its_ttl(client: Client, root, method, name, arguments) -> None:
    await client.set(f"{root}/file", "1", ttl=1000)
    await client.make_dir(f"{root}/directory", ttl=1000)
    written = await getattr(client, method)(f"{root}/{name}", **arguments, ttl=5000)
    assert 4000 < (await client.get(written.key)).node.ttl <= 5001


@pytest.mark.ci
async def test_every_recipe_applies_its_ttl(client: Client, root: str) -> None:
    async with (
        client.lock("lock", directory=root, ttl=5000),
        client.election("election", directory=root, ttl=5000),
        client.claim(f"{root}/claim", "1", ttl=5000),
        client.lease(5000) as lease,
    ):
        await lease.create(f"{root}/created", "1")
        await lease.set(f"{root}/set", "1")
        await lease.adopt((await client.set(f"{root}/adopted", "1")).node)
        tree = (await client.get(root, recursive=True)).node
    assert [4000 < node.ttl <= 5001 for node in tree.walk() if not node.dir] == [True] * 6


@pytest.mark.ci
@pytest.mark.parametrize("other", ["db/shard1", "db2"])
async def test_recipes_ignore_a_name_that_extends_theirs(client: Client, root, other) -> None:
    async with client.election(other, "other", directory=root):
        election = client.election("db", directory=root)
        assert await election.leader() is None
        async with aclosing(election.observe()) as leaders:
            assert await anext(leaders) is None
        async with client.mapping(f"{root}/db") as mapping:
            assert dict(mapping) == {}
        lock = client.lock("db", directory=root)
        assert await lock.try_acquire()
        await lock.release()
        assert (await client.election(other, directory=root).leader()).value == "other"


async def test_large_value_round_trips(client: Client, root: str) -> None:
    value = "x" * (3 << 19)  # aiohttp warns of such a body if it is given as bytes
    await client.set(f"{root}/long", value)
    assert (await client.get(f"{root}/long")).value == value


async def test_directories_can_be_created_listed_and_deleted(client: Client, root: str) -> None:
    assert (await client.make_dir(root)).node.dir
    first = await client.create_in_order(root, "x")
    second = await client.create_in_order(root, "y", ttl=60)
    assert first.key < second.key
    await client.make_dir(f"{root}/sub", ttl=100)
    await client.set(f"{root}/sub/c", "z")
    await client.set(f"{root}/_hidden", "h")
    listing = await client.get(root, recursive=True, sorted=True)
    assert [node.key for node in listing.node.walk()] == [
        root,
        first.key,
        second.key,
        f"{root}/sub",
        f"{root}/sub/c",
    ]
    await client.set(f"{root}/file", "f")
    assert (await client.set_dir(f"{root}/file")).node.dir
    assert (await client.update_dir(f"{root}/sub")).node.ttl is None
    await client.delete_dir(f"{root}/file")
    await client.delete(root, recursive=True)
    with pytest.raises(KeyNotFound):
        await client.get(root)


async def test_rejected_operations_raise_specific_errors(client: Client, root: str) -> None:
    file, directory = f"{root}/file", f"{root}/dir"
    await client.set(file, "1")
    await client.set(f"{directory}/x", "1")
    rejected: list[tuple[type[EtcdError], Awaitable[object]]] = [
        (KeyExists, client.create(file, "2")),
        (KeyExists, client.make_dir(directory)),
        (KeyNotFound, client.update(f"{root}/nope", "2")),
        (KeyNotFound, client.refresh(f"{root}/nope", 5)),
        (KeyNotFound, client.delete(f"{root}/nope")),
        (CompareFailed, client.compare_and_swap(file, "2", prev_value="0")),
        (CompareFailed, client.compare_and_swap(file, "2", prev_index=1)),
        (CompareFailed, client.compare_and_delete(file, prev_value="0")),
        (CompareFailed, client.refresh(file, 5, prev_index=1)),
        (ValueRequired, client.compare_and_swap(file, "2", prev_value="")),
        (NotAFile, client.set(directory, "2")),
        (NotAFile, client.delete(directory)),
        (DirectoryNotEmpty, client.delete_dir(directory)),
        (NotADirectory, client.get(f"{file}/x")),
        (RootReadOnly, client.set("/", "x")),
    ]
    for kind, call in rejected:
        with pytest.raises(kind):
            await call
    assert (await client.get(file)).value == "1"


@pytest.mark.parametrize(
    "name", ["a b", "ü/ß", "100%", "q?x=1", "x#y", "a+b&c=d", "+", '"<>', "😀", "a;b", "~._-"]
)
async def test_special_characters_in_keys_and_values_round_trip(
    client: Client, root: str, name: str
) -> None:
    key = f"{root}/{name}"
    for value in ("", name, " \n\t\r\x00", "x" * 100_000, "\u2028😀"):
        assert (await client.set(key, value)).key == key
        assert (await client.get(key)).value == value
        if value:
            await client.compare_and_swap(key, "y", prev_value=value)
    assert [node.key for node in (await client.get(root, recursive=True)).node.walk()][-1] == key
    # etcd 3.4 drops a request line above 4 KiB; a form may be long
    await client.compare_and_delete(key, prev_value="y")


async def test_non_utf8_value_of_another_client_can_be_compared(client: Client, root: str) -> None:
    form = b"value=%FF%FE+ok&anyBytes=true"
    await client._perform(requests.put(f"{root}/b", value="")._replace(body=form))
    assert (await client.get(f"{root}/b")).value == "\ufffd\ufffd ok"
    await client.compare_and_delete(f"{root}/b", prev_value=b"\xff\xfe ok")


async def test_watch_yields_every_change_in_order(client: Client, root: str) -> None:
    async with client.watch(root, recursive=True) as events:
        expected = []
        for number in range(30):
            result = await client.set(f"{root}/{number % 7}", str(number))
            expected.append((result.etcd_index, str(number)))
        await client.refresh(f"{root}/0", 50)  # a refresh triggers no event
        await client.delete(root, recursive=True)
        got = [await anext(events) for _ in range(30)]
        assert [(event.index, getattr(event, "value", "")) for event in got] == expected
        last = await anext(events)
        assert isinstance(last, WatchEvent)
        assert (last.action, last.key) == ("delete", root)


async def test_watch_on_a_key_reports_removal_of_its_directory(client: Client, root: str) -> None:
    await client.set(f"{root}/dir/key", "1")
    async with client.watch(f"{root}/dir/key") as events:
        await client.delete(f"{root}/dir", recursive=True)
        removed = await anext(events)
        assert isinstance(removed, WatchEvent)
        assert (removed.action, removed.key) == ("delete", f"{root}/dir")


@pytest.mark.ci
async def test_watch_yields_resync_if_the_history_is_cleared(client: Client, root: str) -> None:
    start = (await client.set(f"{root}/a", "old")).etcd_index
    for batch in range(0, HISTORY_EVENTS + 50, 50):
        await asyncio.gather(*(client.set(f"{root}/b", str(batch + n)) for n in range(50)))
    value = (await client.get(f"{root}/b")).value
    async with client.watch(root, recursive=True, after_index=start) as events:
        state = await anext(events)
        assert isinstance(state, Resync)
        assert "cleared" in state.reason
        assert state.node is not None
        assert {node.key: node.value for node in state.node.nodes} == {
            f"{root}/a": "old",
            f"{root}/b": value,
        }
        made = await client.set(f"{root}/c", "new")
        event = await anext(events)
        assert (event.index, state.index) == (made.etcd_index, made.etcd_index - 1)


async def test_initial_state_of_a_missing_key_is_none(client: Client, root: str) -> None:
    async with client.watch(root, initial=True) as events:
        assert (await anext(events)).node is None
        await client.set(root, "1")
        assert (await anext(events)).value == "1"


async def test_wait_returns_the_next_change_or_times_out(client: Client, root: str) -> None:
    index = (await client.set(root, "1")).etcd_index
    await client.set(root, "2")
    assert (await client.wait(root, after_index=index)).value == "2"
    with pytest.raises(TimeoutError):
        await client.wait(root, timeout_s=0.1)


async def test_member_health_and_stats_calls_describe_the_cluster(
    client: Client, url: str, root: str, server: Cluster, refusing_url: str
) -> None:
    (member,) = await client.members()
    assert (member.name, member.client_urls) == ("m1", (url,))
    assert await client.leader() == member
    assert "etcdserver" in await client.version()
    assert await client.health()
    assert await client.health(url + "/")
    assert not await client.health(refusing_url)
    assert (await client.self_stats())["name"] == "m1"
    assert (await client.store_stats(url))["setsSuccess"] > 0
    assert (await client.leader_stats())["leader"] == member.id
    assert await client.sync() == [url]
    assert client.endpoints == [url]
    for rejected in (
        client.remove_member("abc"),
        client.add_member(server.members[0].peer_url),
        client.update_member("abc", refusing_url),
    ):
        with pytest.raises(MembershipError):
            await rejected
        # A real etcd drops the next membership change until it has applied another entry.
        await client.set(root, "between")


@pytest.mark.ci
async def test_users_and_roles_can_be_managed_and_are_enforced(
    client: Client, url: str, root: str
) -> None:
    """Disables authentication again at the end, because other tests share this server."""

    async def use(credentials: tuple[str, str] | None) -> None:
        username, password = credentials or (None, None)
        async with Client(url, username=username, password=password) as client:
            if credentials != ("bob", "pw2"):
                with pytest.raises(Unauthorized):
                    await client.get(f"{root}/a")
                with pytest.raises(Unauthorized):
                    await anext(client.watch(f"{root}/a"))
                return
            assert (await client.get(f"{root}/a")).value == "1"
            with pytest.raises(Unauthorized):
                await client.set(f"{root}/a", "2")
            with pytest.raises(Unauthorized):
                await client.auth.users()

    auth = client.auth
    await auth.add_user("root", "secret")
    with pytest.raises(AuthError, match="already exists"):
        await auth.add_user("root", "other")
    await auth.add_user("eve", "pw")
    await auth.grant_roles("eve", ["removed"])
    with pytest.raises(AuthError, match="already exists"):
        await auth.add_user("eve", "other")
    await auth.set_password("eve", "pw")
    await auth.remove_user("eve")
    assert await auth.add_role("reader", read=["/pub/*"]) == RoleRecord("reader", ("/pub/*",))
    granted = await auth.grant("reader", read=[f"{root}/*"], write=["/x"])
    assert granted.write == ("/x",)
    assert (await auth.revoke("reader", write=["/x"])).write == ()
    await auth.add_user("bob", "pw")
    assert await auth.grant_roles("bob", ["reader"]) == UserRecord("bob", ("reader",))
    assert await auth.user("bob") == UserRecord("bob", ("reader",))
    assert "bob" in [user.name for user in await auth.users()]
    assert "reader" in [role.name for role in await auth.roles()]
    with pytest.raises(AuthError, match="does not exist"):
        await auth.set_password("nobody", "x")
    await auth.set_password("bob", "pw2")
    await client.set(f"{root}/a", "1")
    await auth.enable()
    async with Client(url, username="root", password="secret") as admin:
        try:
            await admin.auth.revoke("guest", read=["/*"], write=["/*"])
            for credentials in (None, ("bob", "pw"), ("bob", "pw2")):
                await use(credentials)
        finally:
            await admin.auth.disable()
        await admin.auth.revoke_roles("bob", ["reader"])
        for name in ("bob", "root"):
            await admin.auth.remove_user(name)
        await admin.auth.remove_role("reader")
        assert not await admin.auth.is_enabled()


@pytest.mark.ci
async def test_only_one_concurrent_add_user_succeeds() -> None:
    async with Node() as node, node.client() as client:
        adding = (client.auth.add_user("ann", f"password {n}") for n in range(4))
        outcomes = await asyncio.gather(*adding, return_exceptions=True)
        assert outcomes.count(None) == 1
        rejected = [str(outcome) for outcome in outcomes if isinstance(outcome, AuthError)]
        assert rejected == ["auth: User ann already exists."] * 3


async def test_enabling_auth_gives_guests_no_access():
    async with Node() as node, node.client() as guest:
        with pytest.raises(AuthError, match="No root user"):
            await guest.auth.enable()
        assert [role.name for role in await guest.auth.roles()] == ["root"]
        await guest.auth.add_user("root", "pw")
        await guest.auth.enable()
        with pytest.raises(Unauthorized):
            await guest.set("/a", "1")
        async with node.client(username="root", password="pw") as root:
            assert await root.auth.revoke("guest", read=["/*"], write=["/*"]) == ("guest", (), ())

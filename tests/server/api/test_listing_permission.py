"""No listing or watch shows a value that a direct read denies to the same client."""

import asyncio
import itertools
import re

import aiohttp
import pytest

from kvraft.core.store.limits import GET_INLINE_NODES
from kvraft.core.store.request import Op, Request
from kvraft.testing.control import AsyncCluster
from tests.server.api.protected import UNAUTHORIZED, basic, protect, put_role, put_user
from tests.server.api.wire import Wire
from tests.support.raw_http import get, parse_responses, request

USER = basic("u:p")
FILES = ("/top", "/app/color", "/app/password", "/app/_hidden", "/app/db/host", "/apple/pie")
DIRECTORIES = ("", "/", "/app", "/app/", "/app/db", "/app/db/", "/apple")
LISTINGS = ("", "?sorted=true", "?quorum=true", "?quorum=true&wait=true", "?recursive=true")
WATCHES = ("?wait=true&stream=true&waitIndex=1", "?wait=true&stream=true&waitIndex=1&recursive=1")
PATTERNS = (
    ("/", "/app", "/app/db"),
    ("/app", "/app/", "/app/color"),
    ("/app", "/app/color", "/app/pass*"),
    ("/app", "/app/color", "/app/password", "/", "/top"),
    ("/app", "/app/c*", "/apple/password", "/app/db/*"),
    ("/app/*",),
    ("/app*",),
    ("/app", "/app/*", "/apple"),
)


def value_of(key):
    return f"secret({key})"


def keys_in(body):
    """Return the keys whose values are in a response."""
    return set(re.findall(r"secret\((.*?)\)", body.decode()))


def protected(patterns, keys=()):
    """Return a member at which a guest and a user may read these patterns."""
    wire = Wire()
    protect(wire.service)
    put_role(wire.service, "guest", patterns)
    put_role(wire.service, "first", patterns[::2])
    put_role(wire.service, "second", patterns[1::2])
    put_user(wire.service, "u", "first", "missing", "second")
    for key in keys:
        store(wire, key)
    return wire


def store(wire, key):
    wire.service.commit(Request(Op.SET, key.encode(), value_of(key).encode()), lambda _: None)


def read(wire, target, *headers, client=None):
    """Return all that a GET has received once the member is idle."""
    client = client or wire.client()
    client.send(request(b"GET", b"/v2/keys" + target.encode(), None, *headers))
    wire.loop.run()
    return client.take()


@pytest.mark.parametrize("patterns", PATTERNS)
def test_listings_and_watches_agree_with_direct_reads(patterns):
    """`/app` is a file before it becomes a directory, so the history has a value at that path."""
    wire = protected(patterns, ["/app"])
    clients = ((), (USER,))
    readable = [keys_in(read(wire, "/app", *headers)) for headers in clients]
    wire.service.store.apply(Request(Op.SET, b"/app", directory=True))
    for key in FILES:
        store(wire, key)
    for headers, keys in zip(clients, readable, strict=True):
        keys.update(*(keys_in(read(wire, key, *headers)) for key in FILES))
        # The second of two equal requests can take the fast path.
        for path, query, _ in itertools.product(DIRECTORIES, LISTINGS + WATCHES, range(2)):
            shown = keys_in(read(wire, path + query, *headers))
            assert shown <= keys, f"{path}{query} shows {shown - keys}"
        for path in DIRECTORIES:
            target = b"/v2/keys" + path.encode()
            files = keys_in(read(wire, path, basic("root:p")))
            may_list = wire.request(b"HEAD", target, None, *headers).status == 200
            listing = wire.request(b"GET", target, None, *headers)
            assert (listing.status == 200) == (may_list and files <= keys), path


@pytest.mark.ci
@pytest.mark.asyncio
async def test_listings_and_watches_agree_with_direct_reads_at_members_and_observers():
    async def shown_by(url):
        async with session.get(url) as response:
            if "stream" not in url or response.status != 200:
                return keys_in(await response.read())
            events = b""
            while b'"action":"delete"' not in events:
                line = await response.content.readline()
                assert line
                events += line
            return keys_in(events)

    async with (
        AsyncCluster(1, auth=True) as cluster,
        cluster.client() as root,
        aiohttp.ClientSession(headers=[USER.decode().split(": ")]) as session,
    ):
        urls = [cluster.url(name) + "/v2/keys" for name in ("m1", await cluster.add_observer())]
        await root.auth.add_user("u", "p")
        for patterns in PATTERNS:
            await root.auth.add_role("r", read=patterns)
            await root.auth.grant_roles("u", ["r"])
            first = (await root.set("/app", value_of("/app"))).node.modified_index
            await cluster.wait_observers()
            readable = await shown_by(urls[1] + "/app")
            await root.set_dir("/app")
            for key in FILES:
                await root.set(key, value_of(key))
            await cluster.wait_observers()
            readable.update(*[await shown_by(urls[1] + key) for key in FILES])
            for url, path, query in itertools.product(urls, DIRECTORIES, LISTINGS):
                assert await shown_by(url + path + query) <= readable, (url, path, query)

            # The deletion of `/app` ends each watch below, whether it is replayed or new.
            await root.delete("/app", recursive=True)
            await root.set_dir("/app")
            await cluster.wait_observers()
            query = f"?wait=true&stream=true&waitIndex={first}&recursive="
            watches = itertools.product(urls, ("/app", "/app/", "/app/db"), "01")
            shown = await asyncio.gather(*[shown_by(u + p + query + r) for u, p, r in watches])
            assert set().union(*shown) <= readable, patterns
            await root.delete("/app", recursive=True)
            await root.auth.remove_role("r")


def test_a_listing_without_values_needs_only_its_directory():
    wire = protected(("/", "/app"), ["/app/password", "/_hidden"])
    assert b'"/app"' in wire.request(b"GET", b"/v2/keys/").body
    assert wire.request(b"GET", b"/v2/keys/app").body == UNAUTHORIZED
    assert wire.request(b"GET", b"/v2/keys/app?indexOnly=true").status == 200
    assert read(wire, "/app?wait=true").startswith(b"HTTP/1.1 200")


def test_a_permitted_listing_permits_no_other_client_or_directory():
    wire = protected(("/app", "/apple"), ["/app/password", "/apple/dir/key"])
    for path, headers, status in (
        (b"/app", [basic("root:p")], 200),
        (b"/app", [], 401),
        (b"/apple", [], 200),
        (b"/app", [], 401),
    ):
        assert wire.request(b"GET", b"/v2/keys" + path, None, *headers).status == status


@pytest.mark.parametrize("target", [b"/app", b"/app/", b"/app?recursive=false"])
def test_a_head_does_not_reveal_the_length_of_a_listing(target):
    wire = protected(("/app", "/app/", "/file"), ["/app/password", "/file"])
    head = wire.request(b"HEAD", b"/v2/keys" + target)
    assert (head.status, head.header("Content-Length")) == (200, None)
    length = wire.request(b"HEAD", b"/v2/keys/file").header("Content-Length")
    assert int(length) == len(wire.request(b"GET", b"/v2/keys/file").body)


def test_a_head_does_not_exempt_the_next_read_of_its_connection():
    wire = protected(("/app",), ["/app/db/host"])
    client = wire.client()
    assert wire.request(b"GET", b"/v2/keys/app?quorum=true").status == 200
    assert wire.request(b"HEAD", b"/v2/keys/app", client=client).status == 200
    wire.service.held_barriers = []
    assert read(wire, "/app?quorum=true", client=client) == b""
    store(wire, "/app/password")
    wire.service.held_barriers.pop()(None)
    assert client.response().status == 401


@pytest.mark.parametrize("query", [b"", b"?wait=true&stream=true&waitIndex=1"])
def test_a_directory_that_becomes_a_file_during_a_password_check_shows_no_value(query):
    wire = protected(("/app/*",), ["/app/a"])
    client = wire.client()
    client.send(get(b"/v2/keys/app/" + query, USER))
    wire.service.store.apply(Request(Op.DELETE, b"/app", recursive=True))
    store(wire, "/app")
    wire.loop.run()
    received = client.take()
    assert (received[9:12], keys_in(received)) == (b"200" if query else b"401", set())


def test_a_watch_of_a_directory_gets_no_value_of_a_file_that_replaces_it():
    wire = protected(("/app", "/app/*"), ["/app/a"])
    client = wire.client()
    read(wire, "/app/?wait=true&recursive=true&stream=true", client=client)
    put_role(wire.service, "guest", ("/app/*",))
    wire.service.store.apply(Request(Op.SET, b"/app/a", value_of("/app/a").encode()))
    wire.service.store.apply(Request(Op.DELETE, b"/app", recursive=True))
    store(wire, "/app")
    received = client.take()
    assert keys_in(received) == {"/app/a"}
    assert b'"key":"/app","value":""' in received


# --- long listings -----------------------------------------------------------------------------


def with_files(count):
    return protected(("/app", "/app/k*"), [f"/app/k{number}" for number in range(count)])


@pytest.mark.parametrize("count", [GET_INLINE_NODES - 1, GET_INLINE_NODES, 2 * GET_INLINE_NODES])
def test_the_last_file_of_a_long_listing_is_checked(count):
    wire = with_files(count)
    assert len(keys_in(read(wire, "/app", USER))) == count
    store(wire, "/app/password")
    for headers in ((), (USER,)):
        assert wire.request(b"GET", b"/v2/keys/app", None, *headers).body == UNAUTHORIZED
        assert wire.request(b"HEAD", b"/v2/keys/app", None, *headers).status == 200
    assert not wire.service.store.views.any_open()


def test_a_long_listing_is_checked_in_slices_as_of_its_index():
    wire = with_files(GET_INLINE_NODES + 1)
    earlier, later = wire.client(), wire.client()
    assert earlier.round_trip(get(b"/v2/keys/app") + get(b"/v2/keys/app/k0")) == b""
    store(wire, "/app/password")
    wire.loop.run()
    listing, key = parse_responses(earlier.take())
    assert (len(keys_in(listing.body)), key.status) == (GET_INLINE_NODES + 1, 200)
    assert later.round_trip(get(b"/v2/keys/app")) == b""
    wire.service.store.apply(Request(Op.DELETE, b"/app/password"))
    wire.loop.run()
    assert later.response().status == 401


def test_an_interrupted_check_releases_its_view():
    wire = with_files(GET_INLINE_NODES + 1)
    gone, evicted = wire.client(), wire.client()
    gone.send(get(b"/v2/keys/app"))
    gone.hang_up()
    assert not wire.service.store.views.any_open()
    wire.loop.run()
    evicted.send(get(b"/v2/keys/app"))
    (view,) = wire.service.store.views.all_open()
    view.evict()
    wire.loop.run()
    assert (gone.take(), evicted.take(), evicted.closed) == (b"", b"", True)
    assert not wire.service.store.views.any_open()

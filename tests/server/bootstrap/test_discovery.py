"""The discovery client: its requests, its errors, retries, and concurrent changes to a token."""

import asyncio
import contextlib
import itertools

import pytest
import pytest_asyncio
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.core import ids
from kvraft.core.store import limits as store_limits
from kvraft.server.bootstrap import limits as start_limits
from kvraft.server.bootstrap.discovery import (
    DISCOVERY_EMPTY_WAIT_PAUSE_S,
    Timing,
    get_cluster,
    join_cluster,
    proxy_url,
)
from kvraft.server.bootstrap.discovery_client import DiscoveryClient, RequestFailed
from kvraft.server.bootstrap.discovery_errors import (
    ClusterFull,
    DiscoveryError,
    DiscoveryFailed,
    DuplicateId,
)
from kvraft.server.discovery import limits as discovery_limits
from kvraft.testing import AsyncCluster
from tests.server.bootstrap.helpers import shown
from tests.server.discovery.world import World
from tests.server.transport.authority import Authority
from tests.support.scripted import Scripted, http_response, sends
from tests.support.sockets import closed_port

pytestmark = pytest.mark.asyncio
FORWARD = object()
TOKEN_PATH = "/fd7b48053b2e6c963956eb38abaa4b58"


class Sleeps:
    """A fake sleep that records its duration, awaits `during`, and returns at once."""

    def __init__(self, during=None):
        self.slept_s = []
        self.during = during

    async def __call__(self, seconds):
        self.slept_s.append(seconds)
        if self.during is not None:
            await self.during()

    @property
    def timing(self):
        return Timing(self, 5)


@contextlib.asynccontextmanager
async def scripted(script):
    """A service that responds with what `script` returns; None closes the connection."""

    async def act(seen, writer):
        await sends(await script(seen))(seen, writer)

    async with Scripted(act) as server:
        yield server.url


def etcd_response(status, body=b"", index=7):
    return http_response(status, body, X_Etcd_Index=index)


async def forwarded(world, request):
    """The response of the service to a request."""
    reply = await world.request(request.method, request.target, request.body.decode() or None)
    return etcd_response(reply.status, reply.body, int(reply.header("X-Etcd-Index")))


def intercepting(world, fault):
    """A proxy for the service that responds with `fault(request)`, unless that is FORWARD."""

    async def script(request):
        response = fault(request)
        return await forwarded(world, request) if response is FORWARD else response

    return scripted(script)


@pytest_asyncio.fixture
async def world():
    async with World() as running:
        yield running


def peer(number):
    return f"http://127.0.0.1:{36202 + 10 * number}"


def join(url, number, name="", *, timing=None, peers=()):
    urls = peers or (peer(number),)
    own = ids.member_id(urls, url)
    return asyncio.create_task(
        join_cluster(
            url, "", name or f"m{number}", own, urls, data_dir="d", timing=timing or Timing()
        )
    )


async def error_of(joining):
    with pytest.raises(DiscoveryError) as raised:
        await asyncio.wait_for(joining, 10)
    return raised.value


def failed(url, text):
    return [
        f"E | etcdmain: failed to join discovery cluster ({text})",
        f"I | etcdmain: discovery token {url} was used, but failed to bootstrap the cluster.",
        "I | etcdmain: please generate a new discovery token and try to bootstrap again.",
    ]


async def registered(world, path, count):
    """Wait until `count` members have registered."""
    async with asyncio.timeout(10):
        while True:
            nodes = (await world.request("GET", path)).document["node"].get("nodes", [])
            if len(nodes) >= count:
                return
            await asyncio.sleep(0.01)


# --- successful discovery --------------------------------------------------------------


async def test_three_members_find_each_other(world, logged):
    path = await world.new(3)
    url = world.url + path
    own = [ids.format_id(ids.member_id([peer(number)], url)) for number in range(3)]
    first = join(url, 0)
    await registered(world, path, 1)
    second = join(url, 1)
    await registered(world, path, 2)
    third = join(url, 2)
    expected = ",".join(f"m{number}={peer(number)}" for number in range(3))
    assert set(await asyncio.gather(first, second, third)) == {expected}
    assert await get_cluster(url, "") == expected
    lines = logged()
    assert lines[:2] == [
        f"N | discovery: found self {own[0]} in the cluster",
        "N | discovery: found 1 peer(s), waiting for 2 more",
    ]
    assert f"N | discovery: found peer {own[1]} in the cluster" in lines
    assert lines.count("N | discovery: found 2 peer(s), waiting for 1 more") == 2
    assert lines.count("N | discovery: found 3 needed peer(s)") == 4


async def test_earliest_registration_gets_the_slot_whatever_its_id(world):
    path = await world.new(1)
    for number, id_hex in enumerate(("b", "a", "c")):
        await world.request("PUT", f"{path}/{id_hex}", f"value=m{number}={peer(number)}")
    assert await get_cluster(world.url + path, "") == f"m0={peer(0)}"


async def test_requests_match_those_of_etcd(world):
    """Three members join in turn, and send the same requests as members of etcd 2.3."""
    path = await world.new(3)
    traces = {0: [], 1: [], 2: []}
    request_headers = []
    bodies = []

    async with asyncio.TaskGroup() as group:
        for number in range(3):

            async def script(request, number=number):
                traces[number].append(str(request))
                request_headers.append(request.headers)
                if request.body:
                    bodies.append(request.body.decode())
                return await forwarded(world, request)

            async def run(number=number):
                async with scripted(script) as url:
                    # each member has its own URL here, which is fine: the IDs only have to differ
                    await join(url + path, number)

            group.create_task(run())
            await registered(world, path, number + 1)

    read = "quorum=false&recursive=false&sorted=false"
    check = [f"GET {path}/_config/size?{read}", f"GET {path}?{read}"]
    for number, trace in traces.items():
        put, confirm = trace[2:4]
        own = put.split("?")[0].rpartition("/")[2]
        index = 5 + number  # the store's own three records and the token come first
        assert trace[:2] == trace[4:6] == check
        assert put == f"PUT {path}/{own}?prevExist=false"
        assert confirm == f"GET {path}/{own}?recursive=false&wait=true&waitIndex={index}"
        assert trace[6:] == [
            f"GET {path}?recursive=true&wait=true&waitIndex={later}"
            for later in range(index + 1, 8)
        ]
    assert sorted(bodies) == [
        f"value=m{n}%3Dhttp%3A%2F%2F127.0.0.1%3A{36202 + 10 * n}" for n in range(3)
    ]
    for headers in request_headers:
        fields = dict(headers)
        assert fields.pop("Host").startswith("127.0.0.1:")
        assert fields.pop("User-Agent") == "Go-http-client/1.1"
        assert fields.pop("Accept-Encoding") == "gzip"
        kind = fields.pop("Content-Type", None)
        assert kind in (None, "application/x-www-form-urlencoded")
        assert fields in ({}, {"Content-Length": "41"})


async def test_proxy_reads_discovery_without_registering(world):
    path = await world.new(2)
    url = world.url + path
    reading = asyncio.create_task(get_cluster(url, ""))
    members = [join(url, 0), join(url, 1)]
    await asyncio.gather(*members)
    assert await reading == f"m0={peer(0)},m1={peer(1)}"
    nodes = (await world.request("GET", path)).document["node"]["nodes"]
    assert len(nodes) == 2


async def test_member_registers_all_its_peer_urls(world):
    path = await world.new(1)
    urls = ("http://127.0.0.1:36703", "http://127.0.0.1:36702")
    found = await join(world.url + path, 0, "multi", peers=urls)
    assert found == "multi=http://127.0.0.1:36702,multi=http://127.0.0.1:36703"
    (node,) = (await world.request("GET", path)).document["node"]["nodes"]
    assert node["value"] == found


async def test_discovery_url_may_end_with_a_slash(world):
    path = await world.new(1)
    assert await join(f"{world.url}{path}/", 0) == f"m0={peer(0)}"


async def test_different_spellings_of_the_discovery_url_are_logged(world, logged):
    path = await world.new(2)
    both = [join(world.url + path, 0), join(f"{world.url}{path}/", 1)]
    await asyncio.gather(*both)
    assert sum("a different spelling of the discovery URL" in line for line in logged()) == 2


async def test_member_and_cluster_ids_match_known_values():
    url = f"http://127.0.0.1:36104{TOKEN_PATH}"
    members = [ids.member_id([peer(number)], url) for number in range(3)]
    assert [ids.format_id(member) for member in members] == [
        "1e20ba546961851d",
        "5a5e0af57f7119dd",
        "3ba82d5e35cc9d18",
    ]
    assert ids.format_id(ids.cluster_id(members)) == "6296fdf6b1c29fbf"


# --- errors ----------------------------------------------------------------------------


async def test_member_does_not_register_in_a_full_cluster(world):
    path = await world.new(1)
    url = world.url + path
    await join(url, 0)
    before = world.store.store.index
    error = await error_of(join(url, 1))
    assert isinstance(error, ClusterFull)
    assert shown(error) == failed(url, "discovery: cluster is full")
    assert world.store.store.index == before, "the late member must not register"


async def test_only_two_of_four_concurrent_members_join_a_cluster_of_two(world):
    path = await world.new(2)
    outcomes = await asyncio.gather(
        *(join(world.url + path, number) for number in range(4)), return_exceptions=True
    )
    found = {outcome for outcome in outcomes if isinstance(outcome, str)}
    assert len(found) == 1
    assert sum(isinstance(outcome, ClusterFull) for outcome in outcomes) == 2


async def test_second_registration_raises_duplicate_id(world):
    path = await world.new(2)
    url = world.url + path
    first = join(url, 2, "x2")
    await registered(world, path, 1)
    error = await error_of(join(url, 2, "x2"))
    assert isinstance(error, DuplicateId)
    assert shown(error) == [
        (
            'E | etcdmain: member "x2" has previously registered with discovery service '
            f"token ({url})."
        ),
        (
            "E | etcdmain: But etcd could not find valid cluster configuration in the given "
            "data dir (d)."
        ),
        "I | etcdmain: Please check the given data dir path if the previous bootstrap succeeded",
        "I | etcdmain: or use a new discovery token if the previous bootstrap failed.",
    ]
    await join(url, 1)
    await first


async def test_second_registration_in_a_complete_cluster_raises_duplicate_id(world):
    """The ID is that of an initial member, but this process does not have its data."""
    path = await world.new(1)
    await join(world.url + path, 0)
    assert isinstance(await error_of(join(world.url + path, 0)), DuplicateId)


async def test_duplicate_member_name_is_rejected(world):
    path = await world.new(2)
    url = world.url + path
    errors = await asyncio.gather(error_of(join(url, 0, "x")), error_of(join(url, 1, "x")))
    for error in errors:
        assert shown(error) == [
            (
                "E | etcdmain: member with duplicated name has registered with discovery service "
                f"token({url})."
            ),
            "E | etcdmain: please check (cURL) the discovery token for more information.",
            (
                "E | etcdmain: please do not reuse the discovery token and generate a new one to "
                "bootstrap the cluster."
            ),
        ]
    assert shown(await error_of(get_cluster(url, ""))) == [
        "C | etcdmain: discovery: found duplicate name"
    ]


async def test_duplicate_peer_url_is_rejected(world):
    path = await world.new(2)
    world.put(f"{path}/other", "other=http://h:1")
    error = await error_of(join(world.url + path, 0, "x12", peers=("http://h:1",)))
    assert shown(error) == [
        "C | etcdmain: discovery cluster other=http://h:1,x12=http://h:1 has duplicate url"
    ]


async def test_registration_with_an_invalid_url_fails_discovery(world):
    path = await world.new(2)
    world.put(f"{path}/other", "nonsense")
    url = world.url + path
    assert shown(await error_of(join(url, 0))) == failed(url, "discovery: invalid URL")
    assert shown(await error_of(get_cluster(url, ""))) == ["C | etcdmain: discovery: invalid URL"]


@pytest.mark.parametrize("size", ["x", "", "0", "-1", "3.5"])
async def test_invalid_cluster_size_fails_before_registering(world, size):
    world.put(f"{TOKEN_PATH}/_config/size", size)
    url = world.url + TOKEN_PATH
    assert shown(await error_of(join(url, 0))) == failed(url, "discovery: size key is bad")
    assert (await world.request("GET", TOKEN_PATH)).document["node"].get("nodes") is None


async def test_unknown_token_fails_with_key_not_found(world):
    url = world.url + TOKEN_PATH
    text = "100: Key not found (/_etcd) [3]"
    assert shown(await error_of(join(url, 0))) == failed(url, text)
    assert shown(await error_of(get_cluster(url, ""))) == [f"C | etcdmain: {text}"]


@pytest.mark.parametrize("path", ["", "/", "/nothing", "/robots.txt", "/v2/keys"])
async def test_url_without_a_token_is_a_bad_endpoint(world, path):
    url = world.url + path
    text = "discovery: bad discovery endpoint"
    assert shown(await error_of(join(url, 0))) == failed(url, text)


@pytest.mark.parametrize(
    "body",
    [
        b"[]",
        b'"x"',
        b"{}",
        b'{"node":5}',
        b'{"node":{"value":5}}',
        b"[" * 100_000,
        b'{"node":{"value":"1","key":"/t","nodes":[{"key":"/t/a","createdIndex":"1"}]}}',
        b'{"node":{"value":"1","key":"/t","nodes":[5]}}',
        b'{"node":{"value":"1","key":"/t","nodes":5}}',
        b'{"node":{"value":"1","nodes":[]}}',
    ],
)
async def test_malformed_response_fails_discovery(body):
    async with Scripted(sends(etcd_response(200, body))) as server:
        url = server.url
        lines = shown(await error_of(join(url, 0)))
    bad_size = "discovery: size key is bad"
    assert lines in (failed(url, "discovery: bad discovery endpoint"), failed(url, bad_size))


async def test_oversized_response_fails_discovery():
    async with Scripted(
        sends(etcd_response(200, b"x" * (start_limits.DISCOVERY_MAX_RESPONSE_BYTES + 1)))
    ) as server:
        url = server.url
        error = await error_of(join(url, 0))
    assert error.text == "discovery: bad discovery endpoint"


async def test_request_to_an_unresponsive_service_times_out():
    async def script(request):
        await asyncio.sleep(60)
        return None

    async with scripted(script) as url:
        error = await error_of(join(url, 0, timing=Timing(request_timeout_s=0.05)))
    assert shown(error) == failed(url, "context deadline exceeded")


@pytest.mark.parametrize(
    "response",
    [
        etcd_response(500, {"errorCode": 300, "message": "Raft Internal Error"}),
        etcd_response(503),
        None,
    ],
)
async def test_failed_registration_is_not_retried(world, response):
    path = await world.new(1)
    puts = []

    def fail_put(request):
        return (puts.append(request) or response) if request.method == "PUT" else FORWARD

    async with intercepting(world, fail_put) as base:
        url = base + path
        error = await error_of(join(url, 0))
    text = "client: etcd cluster is unavailable or misconfigured"
    assert shown(error) == failed(url, text)
    assert len(puts) == 1


@pytest.mark.parametrize("status", [301, 302, 307, 308])
async def test_requests_follow_a_redirect_with_their_body_and_query(world, status):
    path = await world.new(1)

    def redirect(request):
        return http_response(status, Location=world.url + request.target)

    async with intercepting(world, redirect) as base:
        assert await join(base + path, 0) == await get_cluster(base + path, "") == f"m0={peer(0)}"
        assert isinstance(await error_of(join(base + path, 0)), DuplicateId)


async def test_watch_that_is_redirected_to_a_maintenance_page_is_retried(world):
    path = await world.new(2)

    def maintenance(request):
        if "recursive=true&wait=true" in request.target:
            world.put(f"{path}/b", f"m1={peer(1)}")
            return http_response(302, Location="/maintenance")
        return http_response(503) if request.target == "/maintenance" else FORWARD

    sleeps = Sleeps()
    async with intercepting(world, maintenance) as base:
        assert await join(base + path, 0, timing=sleeps.timing) == f"m0={peer(0)},m1={peer(1)}"
    assert sleeps.slept_s == [2]


async def test_redirect_that_drops_a_required_password_is_named(world):
    async with (
        intercepting(world, lambda _: http_response(401)) as target,
        intercepting(world, lambda sent: http_response(308, Location=target + sent.target)) as base,
    ):
        (line,) = shown(await error_of(join(base.replace("//", "//u:secret@") + "/token", 0)))
    assert "it drops the password" in line
    assert "secret" not in line


async def test_redirect_that_drops_the_query_fails_a_registration_and_a_watch(world):
    path = await world.new(1)

    def redirect(request):
        return http_response(301, Location=world.url + request.target.partition("?")[0])

    async with intercepting(world, redirect) as base:
        for attempt in (join(base + path, 0), get_cluster(base + path, "")):
            (line,) = shown(await error_of(attempt))
            assert "it drops the query string" in line
        await join(world.url + path, 1)
        assert await get_cluster(base + path, "") == f"m1={peer(1)}"


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("foo", 'unsupported protocol scheme ""'),
        ("ftp://x/t", 'unsupported protocol scheme "ftp"'),
        ("http:///t", 'unsupported protocol scheme "http"'),
    ],
)
async def test_invalid_discovery_url_is_rejected(url, text):
    error = await error_of(join(url, 0))
    assert isinstance(error, DiscoveryFailed)
    assert shown(error) == failed(url, text)


# --- retries and concurrent changes ----------------------------------------------------


async def test_a_service_that_is_down_is_retried(world, logged):
    path = await world.new(1)
    failures = iter([None, etcd_response(502), etcd_response(500), etcd_response(503)] * 2)
    sleeps = Sleeps()
    async with intercepting(world, lambda _: next(failures, FORWARD)) as base:
        assert await join(base + path, 0, timing=sleeps.timing) == f"m0={peer(0)}"
    lines = logged()
    doubled = [2, 4, 8, 16, 32, 64, 64, 64]
    assert sleeps.slept_s == doubled[: len(sleeps.slept_s)]
    assert len(sleeps.slept_s) > 5
    member = f"E | discovery: error #0: client: etcd member {base}"
    assert f"{member} has no leader" in lines
    assert f"{member} returns server error [Bad Gateway]" in lines
    retrying = f"I | discovery: cluster status check: error connecting to {base}, retrying in"
    assert f"{retrying} 2s" in lines
    assert f"{retrying} 1m4s" in lines


async def test_refused_connection_is_retried_with_backoff(logged):
    class StopRetrying(Exception):
        pass

    async def stop():
        if len(sleeps.slept_s) == 3:
            raise StopRetrying

    port = closed_port()
    base = f"http://127.0.0.1:{port}"
    sleeps = Sleeps(stop)
    with pytest.raises(StopRetrying):
        await join(base + TOKEN_PATH, 0, timing=sleeps.timing)
    assert sleeps.slept_s == [2, 4, 8]
    refused = f"dial tcp 127.0.0.1:{port}: connect: connection refused"
    assert logged()[:2] == [
        f"E | discovery: error #0: {refused}",
        f"I | discovery: cluster status check: error connecting to {base}, retrying in 2s",
    ]


async def test_watch_is_retried_after_a_dropped_connection(world, logged):
    path = await world.new(2)
    cuts = iter([None, None])  # the pool itself repeats a read once on a reused connection

    def cut_once(request):
        return next(cuts, FORWARD) if "recursive=true&wait=true" in request.target else FORWARD

    async def register_second_member():
        world.put(f"{path}/other", "other=http://h:1")

    sleeps = Sleeps(register_second_member)
    async with intercepting(world, cut_once) as base:
        found = await join(base + path, 0, timing=sleeps.timing)
    assert found == f"m0={peer(0)},other=http://h:1"
    assert sleeps.slept_s == [2]
    retry = f"waiting for other nodes: error connecting to {base}, retrying in 2s"
    assert f"I | discovery: {retry}" in logged()


async def test_repeated_nested_and_hidden_keys_do_not_count_as_members(world):
    path = await world.new(3)
    url = world.url + path
    joining = join(url, 0)
    await registered(world, path, 1)
    own = ids.format_id(ids.member_id([peer(0)], url))
    world.put(f"{path}/{own}", f"m0={peer(0)}")  # repeated
    world.put(f"{path}/a", "a=http://a:1")
    world.put(f"{path}/a", "a=http://a:2")  # changed
    world.put(f"{path}/d/sub", "no member")
    world.put(f"{path}/_hidden", "no member either")
    await asyncio.sleep(0.1)
    assert not joining.done()
    world.put(f"{path}/c", "c=http://c:1")
    assert await joining == f"a=http://a:2,c=http://c:1,m0={peer(0)}"


async def test_deleted_registration_no_longer_counts(world):
    path = await world.new(3)
    joining = join(world.url + path, 0)
    await registered(world, path, 1)
    world.put(f"{path}/b", "b=http://b:1")
    await asyncio.sleep(0.05)
    world.delete(f"{path}/b")
    await asyncio.sleep(0.05)
    world.put(f"{path}/c", "c=http://c:1")
    await asyncio.sleep(0.05)
    assert not joining.done()
    world.put(f"{path}/d", "d=http://d:1")
    assert await joining == f"c=http://c:1,d=http://d:1,m0={peer(0)}"


async def test_member_whose_registration_is_deleted_finds_the_cluster_full(world):
    path = await world.new(2)
    url = world.url + path
    joining = join(url, 0)
    await registered(world, path, 1)
    await asyncio.sleep(0.05)
    world.delete(f"{path}/{ids.format_id(ids.member_id([peer(0)], url))}")
    world.put(f"{path}/a", "a=http://a:1")
    world.put(f"{path}/b", "b=http://b:1")
    assert isinstance(await error_of(joining), ClusterFull)


async def test_deleting_the_token_fails_a_waiting_member(world):
    path = await world.new(2)
    joining = join(world.url + path, 0)
    await registered(world, path, 1)
    await asyncio.sleep(0.05)
    world.delete(path)
    error = await error_of(joining)
    assert error.text.startswith("100: Key not found (/_etcd/registry/")


async def test_cleared_watch_index_causes_a_new_listing(world):
    """The history overflows between two watches."""
    path = await world.new(2)
    late = {"done": False}

    async def script(request):
        if "recursive=true&wait=true" in request.target and not late["done"]:
            late["done"] = True
            world.put(f"{path}/other", "other=http://h:1")
            for _ in range(store_limits.HISTORY_EVENTS + 1):
                world.put("/elsewhere", "x")
        return await forwarded(world, request)

    sleeps = Sleeps()
    async with scripted(script) as base:
        found = await join(base + path, 0, timing=sleeps.timing)
    assert found == f"m0={peer(0)},other=http://h:1"
    assert sleeps.slept_s == []


async def test_watch_that_ends_without_an_event_is_repeated_after_a_pause(world, monkeypatch):
    monkeypatch.setattr(discovery_limits, "WATCH_TIMEOUT_S", 0.01)
    path = await world.new(2)

    async def register_second_member():
        if len(sleeps.slept_s) == 3:
            world.put(f"{path}/other", "other=http://h:1")

    sleeps = Sleeps(register_second_member)
    found = await join(world.url + path, 0, timing=sleeps.timing)
    assert found == f"m0={peer(0)},other=http://h:1"
    assert set(sleeps.slept_s) == {DISCOVERY_EMPTY_WAIT_PAUSE_S}


async def test_join_succeeds_if_the_confirming_watch_fails(world):
    path, wait = await world.new(1), "recursive=false&wait=true"
    async with intercepting(world, lambda seen: None if wait in seen.target else FORWARD) as base:
        assert await join(base + path, 0) == f"m0={peer(0)}"


# --- a forward proxy -------------------------------------------------------------------


async def test_discovery_uses_the_forward_proxy(world, logged):
    path = await world.new(1)
    seen = []

    async def script(request):
        seen.append(request.target)
        target = request.target.removeprefix("http://service.example.com:8087")
        return await forwarded(world, request._replace(target=target))

    url = f"http://service.example.com:8087{path}"
    async with scripted(script) as base:
        found = await join_cluster(url, base.removeprefix("http://"), "m0", 1, [peer(0)])
    assert found == f"m0={peer(0)}"
    assert all(target.startswith(url) for target in seen)
    assert logged()[0] == f'I | discovery: using proxy "{base}"'


async def test_https_discovery_tunnels_through_the_forward_proxy(world, tmp_path, monkeypatch):
    path = await world.new(1)
    ca = Authority(tmp_path)
    monkeypatch.setattr("kvraft.server.bootstrap.discovery_client.default_context", ca.context)

    async def script(request, writer):
        writer.write(await forwarded(world, request) or b"")

    async with Scripted(script, tls=ca.server_context()) as service:
        request = []

        async def relay(reader, writer):
            request.append(await reader.readuntil(b"\r\n\r\n"))
            there, back = await asyncio.open_connection("127.0.0.1", service.port)
            writer.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
            await asyncio.gather(copy(reader, back), copy(there, writer))

        async def copy(reader, writer):
            with contextlib.closing(writer), contextlib.suppress(OSError):
                while data := await reader.read(1 << 16):
                    writer.write(data)

        async with await asyncio.start_server(relay, "127.0.0.1", 0) as proxy:
            address = f"u:p@127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
            url = f"https://localhost:{service.port}{path}"
            assert await join_cluster(url, address, "m0", 1, [peer(0)]) == f"m0={peer(0)}"
    host = f"localhost:{service.port}"
    login = "Proxy-Authorization: Basic dTpw"
    assert {*request} == {f"CONNECT {host} HTTP/1.1\r\nHost: {host}\r\n{login}\r\n\r\n".encode()}


@pytest.mark.parametrize("proxy", ["http://", "host:port", "http://[::1"])
async def test_invalid_proxy_address_is_rejected(proxy):
    with pytest.raises(RequestFailed, match="invalid proxy address"):
        proxy_url(proxy)


# --- random responses ------------------------------------------------------------------

_JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-5, 1 << 70) | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(
                "node nodes key value dir createdIndex modifiedIndex action errorCode".split()
            ),
            inner,
            max_size=5,
        )
    ),
    max_leaves=12,
)


@pytest.mark.ci
@settings(max_examples=60)
@given(st.lists(_JSON, min_size=1, max_size=4), st.sampled_from([200, 201, 404]))
async def test_random_responses_cause_only_expected_errors(bodies, status):
    turns = itertools.cycle(bodies)

    async def script(request):
        return etcd_response(status, next(turns))

    async with scripted(script) as url, DiscoveryClient(url) as client:
        for operation in (
            client.size,
            client.listing,
            lambda: client.register("a", "b"),
            lambda: client.wait(1),
            lambda: client.wait_for_own("a", 1),
        ):
            with contextlib.suppress(RequestFailed):
                await operation()


@pytest.mark.ci
async def test_root_directory_of_a_store_serves_as_a_token():
    async with AsyncCluster(1) as cluster:
        await cluster.client().set("/_config/size", "2")
        url = f"{cluster.urls[0]}/v2/keys"
        found = await asyncio.gather(join(url, 0), join(url, 1))
    assert found == [f"m0={peer(0)},m1={peer(1)}"] * 2

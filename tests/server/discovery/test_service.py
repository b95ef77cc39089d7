"""The endpoints of the discovery service, its limits, and failures of its backend."""

import asyncio
import re
from contextlib import asynccontextmanager

import pytest
import pytest_asyncio

from kvraft.core.store import limits as store_limits
from kvraft.core.store.store import Store
from kvraft.server.discovery import limits as discovery_limits
from kvraft.server.discovery.backend import BackendDown, BackendRequest, HttpBackend
from kvraft.server.discovery.embedded import MemberBackend
from kvraft.server.discovery.service import DOCUMENTATION_URL, RateLimit
from tests.server.discovery.world import TOKEN, World
from tests.support.loops import until
from tests.support.raw_http import request
from tests.support.scripted import Scripted, breaks, head, http_response, sends

pytestmark = pytest.mark.asyncio


@pytest_asyncio.fixture
async def world():
    async with World() as running:
        yield running


@pytest_asyncio.fixture
async def token(world):
    return await world.new()


# --- /new ------------------------------------------------------------------------------


@pytest.mark.parametrize(("query", "stored"), [("", "3"), ("?size=5", "5"), ("?size=%2B5", "5")])
async def test_new_creates_a_token_with_the_requested_size(world, query, stored):
    response = await world.request("GET", f"/new{query}")
    assert response.status == 200
    assert response.header("Content-Type") == "text/plain; charset=utf-8"
    found = re.fullmatch(re.escape(world.url) + r"/([0-9a-f]{32})", response.text)
    assert found, response.text
    assert world.value(f"/{found[1]}/_config/size") == stored


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("size=+5", 'strconv.Atoi: parsing " 5": invalid syntax\n'),
        ("size=0", "size must be at least 1, got 0\n"),
    ],
)
async def test_new_rejects_an_invalid_size(world, query, problem):
    before = world.store.store.index
    response = await world.request("GET", f"/new?{query}")
    assert (response.status, response.text) == (400, problem)
    assert response.header("X-Content-Type-Options") == "nosniff"
    assert world.store.store.index == before


@pytest.mark.parametrize(
    ("method", "stored"),
    [("PUT", "9"), ("POST", "9"), ("PATCH", "9"), ("GET", "4"), ("DELETE", "4"), ("QUERY", "4")],
)
async def test_new_accepts_any_method_and_reads_forms_of_put_post_and_patch(world, method, stored):
    response = await world.request(method, "/new?size=4", "size=9")
    assert world.value(f"/{response.text[-32:]}/_config/size") == stored


async def test_new_reads_multipart_forms_and_ignores_other_bodies(world):
    multipart = {"Content-Type": "multipart/form-data; boundary=x"}
    form = '--x\r\nContent-Disposition: form-data; name="size"\r\n\r\n9\r\n--x--\r\n'
    for query, stored in (("", "9"), ("?size=4", "4")):
        response = await world.request("POST", f"/new{query}", form, **multipart)
        assert world.value(f"/{response.text[-32:]}/_config/size") == stored
    json_type = {"Content-Type": "application/json"}
    response = await world.request("POST", "/new", '{"size": 9}', **json_type)
    assert world.value(f"/{response.text[-32:]}/_config/size") == "3"
    response = await world.request("POST", "/new", "no boundary", **multipart)
    assert world.value(f"/{response.text[-32:]}/_config/size") == "3"
    head = await world.request("HEAD", "/new")
    assert (head.status, head.body) == (200, b"")
    assert head.header("Content-Length") == str(len(world.url) + 33)


async def test_token_gets_the_configured_ttl():
    async with World(token_ttl_s=60) as world:
        token = await world.new()
        document = (await world.request("GET", token)).document
        assert document["node"]["ttl"] == 60
        assert (await world.request("PUT", f"{token}/m?prevExist=false", "value=a")).status == 201
        assert (await world.request("GET", token)).document["node"]["ttl"] == 60


async def test_an_address_is_rate_limited():
    now_s = 0.0
    async with World(new_rate=RateLimit(2, lambda: now_s)) as world:
        statuses = [(await world.request("GET", "/new")).status for _ in range(3)]
        assert statuses == [200, 200, 429]
        now_s = 30.0
        assert (await world.request("GET", "/new")).status == 200


# --- the other pages -------------------------------------------------------------------


@pytest.mark.parametrize("method", ["GET", "POST", "PUT", "DELETE", "OPTIONS", "HEAD"])
async def test_fixed_endpoints_accept_any_method(world, method):
    head = method == "HEAD"
    robots = await world.request(method, "/robots.txt")
    assert robots.header("Content-Type") == "text/plain; charset=utf-8"
    assert robots.header("Content-Length") == "25"
    assert robots.text == ("" if head else "User-agent: *\nDisallow: /")
    health = await world.request(method, "/health")
    assert (health.status, health.text) == (200, "" if head else "OK")
    root = await world.request(method, "/")
    assert (root.status, root.header("Location")) == (301, DOCUMENTATION_URL)
    page = f'<a href="{DOCUMENTATION_URL}">Moved Permanently</a>.\n\n'
    assert root.text == (page if method == "GET" else "")
    assert (await world.request(method, "/metrics")).status == 200


async def test_unknown_path_returns_404(world):
    response = await world.request("GET", "/v2/keys")
    assert (response.status, response.text) == (404, "404 page not found\n")
    assert response.header("X-Content-Type-Options") == "nosniff"
    assert response.header("Content-Type") == "text/plain; charset=utf-8"


async def test_paths_are_cleaned(world):
    response = await world.request("GET", f"//{TOKEN}/../new?size=4")
    assert (response.status, response.header("Location")) == (301, "/new?size=4")
    assert response.text == '<a href="/new?size=4">Moved Permanently</a>.\n\n'
    assert (await world.request("GET", "/%zz")).status == 400


@pytest.mark.parametrize(
    ("path", "methods"),
    [
        ("", "HEAD POST DELETE PATCH OPTIONS"),
        ("/", "HEAD POST DELETE"),
        ("/m", "HEAD POST PATCH"),
        ("/_config/size", "PUT DELETE HEAD POST"),
        ("/_config", "HEAD POST PATCH"),
    ],
)
async def test_unsupported_method_returns_405(world, token, path, methods):
    before = world.store.store.index
    for method in methods.split():
        for query in ("", "?recursive=true"):
            response = await world.request(method, f"{token}{path}{query}")
            assert (response.status, response.body) == (405, b"")
    assert world.store.store.index == before
    assert world.value(f"{token}/_config/size") == "3"


async def test_metrics_count_requests_by_route_status_and_method(world, token):
    await world.request("GET", "/new?size=x")
    await world.request("PUT", f"{token}/m", "value=a")
    await world.request("GET", f"{token}/_config/size")
    await world.request("GET", "/health")
    await world.request("QUERY", "/new")
    for path in ("/x", "/robots.txt"):
        await world.request("GET", path)
    await world.request("DELETE", token)
    response = await world.request("GET", "/metrics")
    assert response.header("Content-Type") == "text/plain; version=0.0.4; charset=utf-8"
    text = "How many /{0} requests processed, partitioned by status code and HTTP method."
    counts = {
        "health": ['code="200",method="GET"'],
        "new": [
            'code="200",method="GET"',
            'code="200",method="other"',
            'code="400",method="GET"',
        ],
        "token": ['code="200",method="GET"', 'code="201",method="PUT"'],
    }
    lines = []
    for name, labels in counts.items():
        family = f"endpoint_{name}_requests_total"
        lines += [f"# HELP {family} {text.format(name)}", f"# TYPE {family} counter"]
        lines += [f"{family}{{{label}}} 1.0" for label in labels]
    assert response.text.splitlines() == lines


async def test_the_access_log_is_in_the_common_format(world, token):
    await world.request("GET", token)
    await world.request("GET", '/"x')
    lines = world.access_log.getvalue().splitlines()
    when = r"\[\d\d/[A-Z][a-z]{2}/\d{4}:\d\d:\d\d:\d\d [+-]\d{4}\]"
    for line, rest in zip(
        lines,
        [
            f'"GET /new?size=3 HTTP/1.1" 200 {len(world.url) + 33}',
            f'"GET {token} HTTP/1.1" 200 129',
            '"GET /\\"x HTTP/1.1" 404 19',
        ],
        strict=True,
    ):
        assert re.fullmatch(rf"127\.0\.0\.1 - - {when} {re.escape(rest)}", line), line


# --- tokens ----------------------------------------------------------------------------


async def test_token_paths_behave_like_the_keys_api(world, token):
    listing = await world.request("GET", f"{token}/?quorum=false&recursive=false&sorted=false")
    assert listing.document == {
        "action": "get",
        "node": {
            "key": f"/_etcd/registry{token}",
            "dir": True,
            "modifiedIndex": 4,
            "createdIndex": 4,
        },
    }
    for name in ("X-Etcd-Cluster-Id", "X-Etcd-Index", "X-Raft-Index", "X-Raft-Term"):
        assert listing.header(name)
    assert listing.header("Content-Type") == "application/json"
    assert (await world.request("PUT", f"{token}/m?prevExist=false", "value=a%3Db")).status == 201
    again = await world.request("PUT", f"{token}/m?prevExist=false", "value=a%3Db")
    assert (again.status, again.document["errorCode"]) == (412, 105)
    assert (await world.request("GET", f"{token}/m")).document["node"]["value"] == "a=b"
    assert (await world.request("GET", f"{token}/_config")).document["node"]["dir"]
    assert (await world.request("DELETE", f"{token}/m")).document["action"] == "delete"
    bad = await world.request("GET", f"{token}?wait=perhaps")
    assert (bad.status, bad.document["errorCode"]) == (400, 209)
    bad = await world.request("PUT", f"{token}/m", "value=%zz")
    assert (bad.status, bad.document["errorCode"]) == (400, 210)


async def watch(world, target):
    """A connection whose watch has begun, and the headers of its response."""
    client = await world.connect()
    client.send("GET", target)
    response = await client.head()
    assert response.status == 200
    return client, response


async def test_watch_headers_are_sent_before_the_first_event(world, token):
    index = world.store.store.index
    client, response = await watch(world, f"{token}?recursive=true&wait=true&waitIndex={index + 1}")
    assert response.header("X-Etcd-Index") == str(index)
    assert response.header("Transfer-Encoding") == "chunked"
    world.put(f"{token}/_hidden", "hidden from watches on the parent")
    world.put(f"{token}/m", "a=b")
    assert b'"value":"a=b"' in await client.chunk()
    assert await client.chunk() == b""


async def test_stream_is_forwarded_event_by_event(world, token):
    client, _ = await watch(world, f"{token}?recursive=true&wait=true&stream=true")
    for number in range(3):
        world.put(f"{token}/m", str(number))
        assert b'"value":"%d"' % number in await client.chunk()
    for _ in range(store_limits.WATCH_QUEUE + 1):  # overflow the watcher's queue
        world.put(f"{token}/m", "x")
    events = 0
    while chunk := await client.chunk():
        events += chunk.count(b"\n")
    assert events == store_limits.WATCH_QUEUE


async def test_disconnect_removes_the_watcher(world, token):
    client, _ = await watch(world, f"{token}?wait=true")
    assert len(list(world.store.store.hub.watchers())) == 1
    await client.close()
    await until(lambda: not list(world.store.store.hub.watchers()))


async def test_watch_times_out_with_an_empty_body(world, token, monkeypatch):
    monkeypatch.setattr(discovery_limits, "WATCH_TIMEOUT_S", 0.05)
    response = await world.request("GET", f"{token}?wait=true")
    assert (response.status, response.body) == (200, b"")


async def test_shutdown_ends_watches_cleanly(world, token):
    client, _ = await watch(world, f"{token}?wait=true")
    await world.server.stop()
    assert await client.chunk() == b""


async def test_long_listing_is_complete(world, token):
    count = store_limits.GET_INLINE_NODES + 10
    for number in range(count):
        world.put(f"{token}/{number}", "x")
    assert len((await world.request("GET", token)).document["node"]["nodes"]) == count


async def test_put_does_not_create_a_token(world):
    before = world.store.store.index
    cause = f'"cause":"/_etcd/registry/{TOKEN}"'
    for path in (f"/{TOKEN}", f"/{TOKEN}/m"):
        response = await world.request("PUT", path, "value=x")
        assert (response.status, response.document["errorCode"]) == (404, 100)
        assert cause in response.text or '"cause":"/_etcd"' in response.text
    assert world.store.store.index == before


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("PUT", ""),
        ("PUT", "?dir=true"),
        ("PUT", "?dir=true&prevExist=true&ttl=1"),
        ("PUT", "/_config"),
        ("DELETE", "/_config"),
        ("DELETE", "/_config?recursive=true"),
        ("DELETE", "/%5Fconfig?recursive=true"),
    ],
)
async def test_token_directory_and_config_are_read_only(world, token, method, path):
    before = world.store.store.index
    response = await world.request(method, f"{token}{path}", "value=x" if method == "PUT" else None)
    assert response.status == 403
    key = f"/_etcd/registry{token}" + ("/_config" if "onfig" in path else "")
    assert response.text == (
        f'{{"errorCode":102,"message":"Not a file","cause":"{key}","index":{before}}}\n'
    )
    assert response.header("X-Etcd-Index") == str(before)
    assert response.header("X-Raft-Index") is None
    assert world.store.store.index == before


async def test_a_health_check_leaves_no_token(world):
    before = world.store.store.index
    assert (await world.request("GET", "/health")).text == "OK"
    assert world.store.store.index == before + 2


# --- limits and failures ---------------------------------------------------------------


@asynccontextmanager
async def backend_at(server):
    backend = HttpBackend(server.url)
    await backend.start()
    yield backend
    await backend.stop()


async def test_oversized_body_returns_413(world, token):
    response = await world.request(
        "PUT", f"{token}/m", "value=" + "x" * discovery_limits.MAX_BODY_BYTES
    )
    assert response.status == 413
    response = await world.request("POST", "/new", "size=" + "0" * discovery_limits.MAX_BODY_BYTES)
    assert response.status == 413


async def test_incomplete_body_returns_408(world, token, monkeypatch):
    monkeypatch.setattr(discovery_limits, "BODY_TIMEOUT_S", 0.05)
    client = await world.connect()
    client.send("PUT", f"{token}/m", "Content-Length: 9")
    client.writer.write(b"value")
    assert (await client.head()).status == 408


async def test_expect_100_continue_is_honored_only_for_http_1_1(world, token):
    """curl sends this header with long bodies. HTTP/1.0 has no interim responses."""
    data = request(b"PUT", f"{token}/m".encode(), b"value=1", b"Expect: 100-continue")
    for version, status in ((b"HTTP/1.1", 201), (b"HTTP/1.0", 200)):
        client = await world.connect()
        client.writer.write(data[:-7].replace(b"HTTP/1.1", version))
        if version == b"HTTP/1.1":
            assert await client.head() == (100, [], b"")
        client.writer.write(data[-7:])
        assert (await client.head()).status == status


async def test_request_with_bare_line_feeds_is_accepted(world):
    client = await world.connect()
    client.writer.write(b"GET /health HTTP/1.1\nHost: x\n\n")
    assert (await client.head()).status == 200


async def test_browser_request_with_a_foreign_host_or_origin_returns_403(world, token):
    browser = {"User-Agent": "Mozilla/5.0"}
    response = await world.request("GET", "/new", **browser, Host="evil.example")
    assert (response.status, "--host http://NAME:PORT" in response.text) == (403, True)
    response = await world.request(
        "PUT", f"{token}/m", "value=x", **browser, Origin="http://evil.example"
    )
    assert (response.status, "use curl" in response.text) == (403, True)
    assert " 403 " in world.access_log.getvalue()
    assert (await world.request("GET", "/health", **browser, Host="HOST:80")).status == 200


async def test_connection_over_the_limit_gets_503():
    async with World(max_connections=1) as world:
        await world.new()  # its connection stays open
        other = await (await world.connect()).response()
        assert (other.status, other.text) == (503, "too many connections\n")


class UnreachableBackend:
    """A backend that does not respond."""

    def __init__(self, _service): ...

    def request(self, _request):
        raise BackendDown("connection refused")


async def test_unreachable_backend_causes_error_responses():
    async with World(UnreachableBackend) as world:
        response = await world.request("GET", "/new")
        assert (response.status, response.text) == (400, "Unable to generate token\n")
        response = await world.request("GET", "/health")
        assert (response.status, response.text) == (400, "health failed to setupToken\n")
        for method in ("GET", "PUT", "DELETE"):
            response = await world.request(method, f"/{TOKEN}/m")
            assert (response.status, response.body) == (500, b"")


async def test_health_check_fails_if_the_backend_cannot_delete():
    script = sends(lambda seen: http_response(201 if seen.method == "PUT" else 500, {}))
    async with (
        Scripted(script) as server,
        backend_at(server) as backend,
        World(lambda _: backend) as world,
    ):
        response = await world.request("GET", "/health")
        assert (response.status, response.text) == (400, "health failed to deleteToken\n")


async def test_unexpected_exception_returns_500(world, monkeypatch):
    def broken(*_):
        raise RuntimeError("for the test")

    monkeypatch.setattr(Store, "get_body", broken)
    assert (await world.request("GET", f"/{TOKEN}")).status == 500


async def test_backend_redirect_is_followed_with_the_body():
    """Members cannot follow the redirect themselves: their registration would lose its body."""

    def script(seen):
        if "moved" not in seen.target:
            return http_response(307, Location="/moved")
        return http_response(201, {"action": "create"})

    async with Scripted(sends(script)) as server, backend_at(server) as backend:
        sent = BackendRequest("PUT", "/a b", "x=1", b"value=y", (("Content-Type", "a/b"),))
        async with backend.request(sent) as found:
            assert found.status == 201
            assert await found.read() == b'{"action": "create"}'
    assert [*map(str, server.seen)] == ["PUT /v2/keys/a%20b?x=1", "PUT /moved"]
    assert [seen.body for seen in server.seen] == [b"value=y"] * 2


async def test_only_end_to_end_headers_are_forwarded():
    async with Scripted(sends(http_response(200, "x", Connection="keep-alive", X_A=1))) as server:
        backend = HttpBackend(server.url + "/")
        await backend.start()
        headers = (
            ("Host", "service"),
            ("Connection", "X-Hop"),
            ("X-Hop", "1"),
            ("User-Agent", "Go-http-client/1.1"),
            ("Transfer-Encoding", "chunked"),
            ("Authorization", "Basic x"),
        )
        async with backend.request(BackendRequest("GET", "/a", headers=headers)) as found:
            assert ("X-A", "1") in found.headers
            assert not any(name == "Connection" for name, _ in found.headers)
            assert found.length == 1
        await backend.stop()
    assert server.seen[0].headers.keys() == {"Host", "User-Agent", "Authorization"}


async def test_truncated_backend_response_closes_the_client_connection():
    async with (
        Scripted(breaks(head(200, length=1 << 20) + b"x")) as server,
        backend_at(server) as backend,
        World(lambda _: backend) as world,
    ):
        with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
            await world.request("GET", f"/{TOKEN}")


async def test_write_checks_the_token_with_a_quorum_read():
    sent = []

    class Recording(MemberBackend):
        def request(self, request):
            sent.append(f"{request.method} {request.key}?{request.query}")
            return super().request(request)

    async with World(Recording) as world:
        token = await world.new()
        await world.request("PUT", f"{token}/m?prevExist=false", "value=a")
        await world.request("GET", f"{token}/m")
    assert sent == [
        f"PUT /_etcd/registry{token}/_config/size?prevExist=false",
        f"GET /_etcd/registry{token}/_config/size?quorum=true",
        f"PUT /_etcd/registry{token}/m?prevExist=false",
        f"GET /_etcd/registry{token}/m?",
    ]

"""Which requests are retried when a server fails, at every point of an exchange."""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any

import pytest

from kvraft import Client, Result
from kvraft.client.dispatch import Dispatcher, Timeouts
from kvraft.client.endpoints import Endpoints
from kvraft.client.errors import (
    CompareFailed,
    DidNotHappen,
    KeyNotFound,
    OutcomeUnknown,
    ReadFailed,
    Unauthorized,
)
from kvraft.client.requests import Request, read
from kvraft.client.responses import ApiResponse
from kvraft.lib.http.lanes import Lanes
from kvraft.lib.net.dns_cache import DNS_CACHE
from tests.client.conftest import InOrder
from tests.conftest import Run
from tests.support.scripted import (
    SUCCESS,
    Act,
    Scripted,
    Seen,
    breaks,
    head,
    resets,
    responds,
    sends,
)

BODY = b'{"action":"set","node":{"key":"/a","value":"1"}}'

# The server received the request, and may have applied it. `test_responses` tests which responses
# mean that, and which mean that nothing was applied.
AMBIGUOUS: dict[str, Act] = {
    "closes": breaks(),
    "resets": resets,
    "half a status line": breaks(b"HTTP/1.1 2"),
    "half the headers": breaks(head(200, length=48)[:-5]),
    "no body": breaks(head(200, length=len(BODY))),
    "half a body": breaks(head(200, length=len(BODY)) + BODY[:20]),
    "half a chunk": breaks(head(200) + b"30\r\n" + BODY[:20]),
    "no last chunk": breaks(head(200) + b"%x\r\n%b\r\n" % (len(BODY), BODY)),
    "no HTTP": breaks(b"SSH-2.0-OpenSSH_9.2\r\n\r\n"),
    "no JSON": responds(200, b"<html>Welcome to the hotel</html>"),
    "an empty success": responds(200),
    "another document": responds(200, {"health": "true"}),
    "unavailable": responds(503, b"upstream connect error or disconnect/reset before headers"),
}
OVERLOADED = responds(
    500, {"errorCode": 300, "message": "m", "cause": "etcdserver: too many requests"}
)
UNRESPONSIVE: dict[str, Act] = {
    "no response": sends(b""),
    "no body comes": sends(head(200, length=len(BODY))),
    "the body stops": sends(head(200, length=len(BODY)) + BODY[:20]),
}

type Operation = Callable[[Client], Awaitable[Result]]
READS: dict[str, Operation] = {
    "get": lambda client: client.get("/a"),
    "quorum": lambda client: client.get("/a", quorum=True),
}
CHANGES: dict[str, Operation] = {
    "set": lambda client: client.set("/a", "1"),
    "swap": lambda client: client.compare_and_swap("/a", "1", prev_value="0"),
    "post": lambda client: client.create_in_order("/a", "1"),
    "delete": lambda client: client.delete("/a"),
}
OPERATIONS = {**READS, **CHANGES}


@asynccontextmanager
async def bad_and_good_servers(
    act: Act, **options: Any
) -> AsyncIterator[tuple[Scripted, Scripted, Client]]:
    """A server that runs `act`, a working server, and a client that tries them in this order."""
    options.setdefault("connect_timeout_s", 60)  # a busy machine must not skip the first server
    async with (
        Scripted(act) as bad,
        Scripted() as good,
        Client([bad.url, good.url], rng=InOrder(), **options) as client,
    ):
        yield bad, good, client


@pytest.mark.parametrize("name", AMBIGUOUS)
@pytest.mark.asyncio
async def test_ambiguous_failure_retries_reads_but_not_writes(name: str) -> None:
    """A write raises OutcomeUnknown, and is not sent to either server again."""
    for operation in CHANGES.values():
        async with bad_and_good_servers(AMBIGUOUS[name]) as (bad, good, client):
            with pytest.raises(OutcomeUnknown):
                await operation(client)
            assert (len(bad.seen), len(good.seen)) == (1, 0)
    for operation in READS.values():
        async with bad_and_good_servers(AMBIGUOUS[name]) as (bad, good, client):
            if name in ("no JSON", "an empty success", "another document"):
                with pytest.raises(ReadFailed):  # a success, as far as HTTP goes
                    await operation(client)
                continue
            assert (await operation(client)).value == "1"
            assert (len(bad.seen), len(good.seen)) == (1, 1)
            assert client.endpoints[0] == good.url


@pytest.mark.asyncio
async def test_request_that_was_not_applied_fails_over() -> None:
    for operation in OPERATIONS.values():
        async with bad_and_good_servers(OVERLOADED) as (bad, good, client):
            assert (await operation(client)).value == "1"
            assert (len(bad.seen), len(good.seen)) == (1, 1)


@pytest.mark.ci
@pytest.mark.parametrize("name", UNRESPONSIVE)
@pytest.mark.asyncio
async def test_timeout_retries_reads_but_not_writes(name: str) -> None:
    async with bad_and_good_servers(UNRESPONSIVE[name], timeout_s=1.2) as (bad, good, client):
        assert (await client.get("/a")).value == "1"  # time remains for the second server
        assert (len(bad.seen), len(good.seen)) == (1, 1)
    async with bad_and_good_servers(UNRESPONSIVE[name], timeout_s=0.2) as (bad, good, client):
        with pytest.raises(OutcomeUnknown, match="no response in time"):
            await client.set("/a", "1")
        assert (len(bad.seen), len(good.seen)) == (1, 0)


@pytest.mark.ci
def test_refused_connection_fails_over_or_raises_a_definite_error(
    run: Run, refusing_url: str
) -> None:
    async def main() -> None:
        async with Scripted() as good:
            for operation in OPERATIONS.values():
                async with Client([refusing_url, good.url], rng=InOrder()) as client:
                    assert (await operation(client)).value == "1"
        for name, operation in OPERATIONS.items():
            async with Client([refusing_url], rng=InOrder()) as client:
                kind = DidNotHappen if name in CHANGES else ReadFailed
                with pytest.raises(kind, match="connection refused"):
                    await operation(client)

    run(main())


@pytest.fixture
def failing_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every DNS lookup fail, without contacting a name server."""

    def resolve(host: str) -> list[Any]:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(DNS_CACHE, "_resolve", resolve)


@pytest.mark.usefixtures("failing_dns")
@pytest.mark.asyncio
async def test_dns_failure_raises_did_not_happen() -> None:
    async with Client(["http://nowhere.invalid:1"], rng=InOrder()) as client:
        with pytest.raises(DidNotHappen):
            await client.set("/a", "1")


@pytest.mark.asyncio
async def test_write_fails_over_after_a_connect_timeout() -> None:
    """The handshake never completes, so nothing was sent and the write is safe to retry."""
    async with Scripted() as good:
        with socket.create_server(("127.0.0.1", 0)) as deaf:
            urls = [f"https://127.0.0.1:{deaf.getsockname()[1]}", good.url]
            async with Client(urls, rng=InOrder(), connect_timeout_s=0.2) as client:
                assert (await client.set("/a", "1")).value == "1"
            assert len(good.seen) == 1


@pytest.mark.asyncio
async def test_connection_closed_before_the_write_is_read_is_an_unknown_outcome() -> None:
    """The client cannot distinguish this from a server that read the request and then crashed."""

    class ClosingServer(Scripted):
        async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.close()

    async with (
        ClosingServer() as bad,
        Scripted() as good,
        Client([bad.url, good.url], rng=InOrder()) as client,
    ):
        with pytest.raises(OutcomeUnknown):
            await client.set("/a", "1")
        assert (await client.get("/a")).value == "1"


@pytest.mark.asyncio
async def test_closed_keep_alive_connection_retries_only_reads() -> None:
    """A read is retried immediately on the same server; a write is not."""
    async with Scripted() as server, Client([server.url], rng=InOrder()) as client:
        await client.get("/a")
        times = 0

        async def once(seen: Any, writer: asyncio.StreamWriter) -> None:
            nonlocal times
            times += 1
            await (breaks() if times == 1 else SUCCESS)(seen, writer)

        server.act = once
        assert (await client.get("/a")).value == "1"
        assert (times, server.connections) == (2, 2)
        times = 0
        with pytest.raises(OutcomeUnknown):
            await client.set("/a", "1")
        assert times == 1


@pytest.mark.asyncio
async def test_api_error_is_raised_without_failover() -> None:
    rejections = {
        KeyNotFound: responds(404, {"errorCode": 100, "message": "Key not found", "index": 3}),
        CompareFailed: responds(412, {"errorCode": 101, "message": "Compare failed", "index": 3}),
        Unauthorized: responds(401, {"errorCode": 110, "message": "no", "index": 0}),
    }

    for kind, act in rejections.items():
        for operation in OPERATIONS.values():
            async with bad_and_good_servers(act) as (_, good, client):
                with pytest.raises(kind):
                    await operation(client)
                assert not good.seen


@pytest.mark.asyncio
async def test_each_endpoint_is_tried_three_times() -> None:
    async with bad_and_good_servers(OVERLOADED) as (bad, other, client):
        other.act = OVERLOADED
        with pytest.raises(DidNotHappen) as caught:
            await client.set("/a", "1")
        assert (len(bad.seen), len(other.seen)) == (3, 3)
        assert bad.url in str(caught.value)
        assert "too many requests" in str(caught.value)


@pytest.mark.usefixtures("failing_dns")
@pytest.mark.asyncio
async def test_sync_adds_only_usable_advertised_urls() -> None:
    def members(*urls: str) -> Act:
        return responds(200, {"members": [{"id": "1", "name": "m", "clientURLs": list(urls)}]})

    async with Scripted() as server, Client(server.url, sync_endpoints=True) as client:
        server.act = responds(500)  # such a server may still serve keys
        with pytest.raises(ReadFailed):
            await client.sync()
        server.act = members("http://a:1/", "https://b:1", "ftp://c:1")
        assert await client.sync() == ["http://a:1", "https://b:1"]
        assert client.endpoints[0] == server.url
        assert set(client.endpoints) == {server.url, "http://a:1", "https://b:1"}
        server.act = members()
        assert await client.sync() == []
        assert len(client.endpoints) == 3
    # If an https endpoint was given, advertised http URLs are ignored.
    async with Scripted(members("http://a:1", "https://b:1")) as server:
        urls = [server.url, "https://c:1"]
        async with Client(urls, rng=InOrder()) as client:
            assert await client.sync() == ["https://b:1"]


@pytest.mark.asyncio
async def test_error_message_does_not_contain_values() -> None:
    async with Scripted(AMBIGUOUS["closes"]) as server, Client([server.url]) as client:
        with pytest.raises(OutcomeUnknown) as caught:
            await client.compare_and_delete("/a", prev_value="secret")
        assert "secret" not in str(caught.value)
        assert "DELETE /v2/keys/a" in str(caught.value)


def test_cancelled_call_discards_its_connection_and_leaks_no_tasks(run: Run) -> None:
    async def main() -> None:
        received = asyncio.Event()

        async def act(seen: Seen, writer: asyncio.StreamWriter) -> None:
            received.set()
            await sends(head(200, length=9))(seen, writer)

        async with Scripted(act) as server, Client([server.url]) as client:
            tasks = asyncio.all_tasks()
            call = asyncio.ensure_future(client.get("/a"))
            await received.wait()
            call.cancel()
            with pytest.raises(asyncio.CancelledError):
                await call
            server.act = SUCCESS
            assert (await client.get("/a")).value == "1"
            assert server.connections == 2
            assert asyncio.all_tasks() - tasks <= server.serving.keys()

    run(main())


@pytest.mark.asyncio
async def test_connection_is_reused() -> None:
    async with Scripted() as server, Client([server.url]) as client:
        for _ in range(5):
            await client.get("/a")
            await client.set("/a", "1")
        assert (server.connections, len(server.seen)) == (1, 10)


@pytest.mark.asyncio
async def test_request_has_the_expected_target_body_and_headers() -> None:
    async with Scripted() as server:
        async with Client([server.url], username="bob", password="a:b ü") as client:
            await client.set("/a b", "1&2", ttl=5)
            await client.get("/a b")
        put, get = server.seen
        assert (put.method, put.target, put.body) == (
            "PUT",
            "/v2/keys/a%20b",
            b"value=1%262&ttl=5",
        )
        assert put.headers["content-type"] == "application/x-www-form-urlencoded"
        assert put.headers["authorization"] == "Basic Ym9iOmE6YiDDvA=="
        assert "content-type" not in get.headers
        assert "cookie" not in get.headers


def test_first_dns_lookup_does_not_count_against_the_timeout() -> None:
    """A dead name server costs 5 s, which is all the time that a call has."""
    granted: list[float] = []

    class Slow:
        now_s = 100.0

        async def resolve(self, urls: Sequence[str]) -> None:
            assert urls == ["http://m0:1"]
            self.now_s += 5

        def lanes(self, url: str) -> Lanes:
            return Lanes(lambda: 1)

        async def send(self, url: str, _: Request, limit_s: float) -> ApiResponse:
            granted.append(limit_s)
            return ApiResponse(200, {}, BODY, url)

    async def main() -> None:
        http: Any = Slow()
        endpoints = Endpoints(["http://m0:1"], InOrder())
        dispatcher = Dispatcher(http, endpoints, Timeouts(5, 1, None), InOrder())
        dispatcher._now_s = lambda: http.now_s
        assert (await dispatcher.call(read("/v2/keys/a"))).status == 200
        assert http.now_s == 105

    asyncio.run(main())
    assert granted == [5]

"""Bulk writes: a success is counted, and any other response is left to the regular client."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from kvraft.client.errors import OutcomeUnknown
from kvraft_cli.extra_command import open_pool
from kvraft_cli.load_generator import make_server
from kvraft_cli.mirror.bulk_writer import BulkWriter, delete, put, refresh
from kvraft_cli.mirror.tree import Entry
from tests.support.scripted import Scripted, breaks, responds
from tests.support.sockets import closed_url

pytestmark = pytest.mark.asyncio

DONE = {"action": "set", "node": {"key": "/a", "value": "1"}}
PUT = put("/a", Entry("1"), None, new=True)


@asynccontextmanager
async def writer_to(url):
    async with open_pool(("", "", ""), [url]) as pool:
        yield BulkWriter(lambda: make_server(url, ("root", "secret"), pool))


async def outcome(act):
    async with Scripted(act) as server, writer_to(server.url) as writer:
        (found,) = await writer.write([PUT])
        return found


async def test_keys_values_and_ttls_are_written_unchanged(start_member):
    member = start_member()
    wanted = {"/d": None, "/d/ü &=%+ /x": "a b&c=<é>\n", "/d/empty": "", "/e": None}
    async with writer_to(member.url) as writer:
        for key, value in wanted.items():
            ttl_s = 100 if key == "/e" else None
            assert await writer.write([put(key, Entry(value), ttl_s, new=True)]) == [True]
        assert await writer.write([put("/d/empty", Entry("x"), None, new=True)]) == [False]
        assert await writer.write([put("/d/empty", Entry("x"), 100, new=False)]) == [True]
        assert await writer.write([put("/d", Entry("x"), None, new=False)]) == [False]
        assert await writer.write([refresh("/d/empty", 200), refresh("/none", 200)]) == [
            True,
            False,
        ]
        numbers = range(100)
        puts = [put(f"/n/{number}", Entry(str(number)), None, new=True) for number in numbers]
        assert await writer.write(puts) == [True] * 100
    found = await asyncio.to_thread(member.keys)
    assert {key: found[key] for key in wanted} == wanted | {"/d/empty": "x"}
    assert [found[f"/n/{number}"] for number in numbers] == list(map(str, numbers))
    for key, ttl in (("/e", 100), ("/d/empty", 200)):
        node = (await asyncio.to_thread(member.client.get, key)).node
        assert node.ttl in range(ttl - 10, ttl + 1)


async def test_deletion_is_not_recursive_and_leaves_refusals_to_the_client(start_member):
    member = start_member()
    async with writer_to(member.url) as writer:
        assert await writer.write([put("/d/ü ?", Entry("1"), None, new=True)]) == [True]
        assert await writer.write([delete("/d", is_dir=True)]) == [False]
        assert await writer.write([delete("/d/ü ?", is_dir=False)]) == [True]
        assert await writer.write([delete("/d", is_dir=False)]) == [False]
        assert await writer.write([delete("/d", is_dir=True)]) == [True]
    assert await asyncio.to_thread(member.keys) == {}


async def test_writes_sent_before_cancellation_are_applied_and_counted(start_member):
    member = start_member()
    async with writer_to(member.url) as writer:
        assert await writer.write(
            [put(f"/a/{number}", Entry("1"), None, new=True) for number in range(4)]
        )
        puts = [put(f"/n/{number}", Entry("1"), None, new=True) for number in range(4)]
        task = asyncio.create_task(writer.write(puts))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        assert writer.unclaimed == 4
        found = await asyncio.to_thread(member.keys)
    assert len([key for key in found if key.startswith("/n/")]) == 4


async def test_connections_are_reused_and_send_credentials():
    async with Scripted(responds(201, DONE)) as server, writer_to(server.url) as writer:
        assert await writer.write([PUT]) == [True]
        puts = [put("/b", Entry("2"), 5, new=False)] * 9
        assert await writer.write(puts) == await writer.write(puts) == [True] * 9
        assert server.connections == 9
    assert str(server.seen[0]) == "PUT /v2/keys/a?prevExist=false"
    assert server.seen[0].headers["authorization"] == "Basic cm9vdDpzZWNyZXQ="
    assert [seen.body for seen in server.seen] == [b"value=1", *[b"ttl=5&value=2"] * 18]


@pytest.mark.parametrize(
    "act",
    [
        responds(412, {"errorCode": 105, "message": "Key already exists", "index": 1}),
        responds(401, {"message": "Insufficient credentials"}),
        responds(307, Location="http://127.0.0.1:1/"),
        responds(429),
    ],
)
async def test_rejected_write_returns_false(act):
    assert await outcome(act) is False


@pytest.mark.parametrize(
    "act",
    [
        responds(500, "no"),
        responds(503, {"errorCode": 300, "cause": "etcdserver: request timed out"}),
        responds(200, "<html>"),
        responds(204),
        breaks(b"HTTP/1.1 201 Created\r\n"),
        breaks(b"nonsense\r\n\r\n"),
        breaks(),
    ],
)
async def test_ambiguous_response_is_an_unknown_outcome(act):
    found = await outcome(act)
    assert isinstance(found, OutcomeUnknown)
    assert str(found).startswith("PUT /a may have been executed: ")


async def test_refused_connection_returns_false_and_timeout_is_an_unknown_outcome(monkeypatch):
    async with writer_to(closed_url()) as writer:
        assert await writer.write([PUT]) == [False]
    monkeypatch.setattr("kvraft_cli.mirror.bulk_writer.BULK_TIMEOUT_S", 0.05)
    silent = asyncio.Event()

    async def waits(*_):
        await silent.wait()

    assert str(await outcome(waits)).endswith("no response in time")


async def test_closed_connection_is_replaced():
    async with (
        Scripted(responds(201, DONE, Connection="close")) as server,
        writer_to(server.url) as writer,
    ):
        assert [await writer.write([PUT]) for _ in range(6)] == [[True]] * 6
        assert server.connections == 6

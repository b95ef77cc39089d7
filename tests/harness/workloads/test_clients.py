"""Outcomes of requests: `failed` only if nothing was sent, `unknown` whenever in doubt."""

import random
from typing import Any

import pytest

from jepsen_like.base import Violation
from jepsen_like.check.history import Operation, Outcome
from jepsen_like.cluster.members import free_ports, release_ports
from jepsen_like.workloads import clients
from jepsen_like.workloads.clients import Client, Recorder
from kvraft.core.store.request import Op, Request
from tests.harness.workloads.scripted import OneMember, Responder, response, server

KEY = b"/c/k"
NODE = {"key": "/c/k", "value": "v", "modifiedIndex": 12, "createdIndex": 12}
SET = Request(Op.SET, KEY, b"v")

pytestmark = pytest.mark.asyncio


def client_of(member: OneMember, timeout_s: float = 5.0) -> Client:
    return Client(member.as_cluster(), Recorder(), random.Random(1), timeout_s)


async def write_outcome(
    responder: Responder, request: Request = SET, timeout_s: float = 5.0
) -> Operation:
    async with server(responder) as member:
        client = client_of(member, timeout_s)
        try:
            return await client.write(request)
        finally:
            client.change_member()


def error(code: int, index: int = 30) -> dict[str, Any]:
    return {"errorCode": code, "message": "x", "cause": "/c/k", "index": index}


async def test_successful_response_is_an_ok_outcome() -> None:
    previous = {"key": "/c/k", "value": "u", "modifiedIndex": 7}
    document = {"action": "set", "node": NODE, "prevNode": previous}
    operation = await write_outcome(lambda _: response(200, document))
    assert operation.outcome is Outcome.OK
    assert (operation.index, operation.node_value, operation.action) == (12, b"v", "set")
    assert operation.previous == (b"u", 7)
    assert 0 < operation.invoked_ns < operation.ended_ns


@pytest.mark.parametrize("code", [100, 101, 102, 104, 105, 108])
async def test_key_error_is_a_refused_outcome(code: int) -> None:
    operation = await write_outcome(lambda _: response(404, error(code)))
    assert operation.outcome is Outcome.REFUSED
    assert operation.error == clients.KEY_ERRORS[code]
    assert operation.index == 30


@pytest.mark.parametrize(
    "text",
    [
        response(500, error(300)),
        response(503, error(301)),
        response(401, error(110)),
        response(502, b"<html>no JSON</html>"),
        response(200, {"action": "set", "node": NODE})[:-5],
        b"",
        None,
    ],
    ids=["raft error", "election", "unauthorized", "not JSON", "truncated", "timeout", "reset"],
)
async def test_any_other_response_is_an_unknown_outcome(text: bytes | None) -> None:
    operation = await write_outcome(lambda _: text, timeout_s=0.3)
    assert operation.outcome is Outcome.UNKNOWN


async def test_connection_refused_is_a_failed_outcome() -> None:
    (port,) = free_ports(1)
    try:
        operation = await client_of(OneMember(port)).write(SET)
    finally:
        release_ports([port])
    assert operation.outcome is Outcome.FAILED


async def test_no_request_goes_to_a_member_that_restarted_while_connecting() -> None:
    requests: list[str] = []

    def responder(line: str) -> bytes | None:
        requests.append(line)
        return None

    class Restarted(OneMember):
        def address(self, number: int) -> tuple[str, int]:
            self.starts += 1
            return super().address(number)

    async with server(responder) as member:
        operation = await client_of(Restarted(member.port)).write(SET)
    assert operation.outcome is Outcome.FAILED
    assert requests == []


@pytest.mark.parametrize(
    ("request_", "line"),
    [
        (SET, "PUT /v2/keys/c/k"),
        (Request(Op.CREATE_IN_ORDER, KEY, b"v"), "POST /v2/keys/c/k"),
        (Request(Op.DELETE, KEY), "DELETE /v2/keys/c/k"),
        (
            Request(Op.DELETE, KEY, directory=True, recursive=True),
            "DELETE /v2/keys/c/k?dir=true&recursive=true",
        ),
        (
            Request(Op.COMPARE_AND_DELETE, KEY, prev_value=b"a b", prev_index=3),
            "DELETE /v2/keys/c/k?prevValue=a%20b&prevIndex=3",
        ),
    ],
)
async def test_writes_are_encoded_as_v2_requests(request_: Request, line: str) -> None:
    lines: list[str] = []

    def responder(first: str) -> bytes:
        lines.append(first)
        return response(404, error(100))

    await write_outcome(responder, request_)
    assert lines == [line]


async def test_recursive_read_records_all_descendants() -> None:
    nodes = [
        {"key": "/c/d/a", "value": "1", "modifiedIndex": 5},
        {"key": "/c/d/b", "dir": True, "modifiedIndex": 6, "nodes": [
            {"key": "/c/d/b/c", "value": "2", "modifiedIndex": 7},
        ]},
    ]  # fmt: skip
    root = {"key": "/c/d", "dir": True, "modifiedIndex": 4, "nodes": nodes}
    async with server(lambda _: response(200, {"action": "get", "node": root}, 40)) as member:
        client = client_of(member)
        deep = await client.read_directory(b"/c/d", recursive=True)
        flat = await client.read_directory(b"/c/d")
        client.change_member()
    assert deep.tree == {b"/c/d/a": (b"1", 5), b"/c/d/b": (None, 6), b"/c/d/b/c": (b"2", 7)}
    assert flat.listing == [b"/c/d/a", b"/c/d/b"]
    assert deep.index == flat.index == 40
    assert deep.quorum


async def test_final_write_is_retried_with_a_new_value_each_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    texts = iter([None, response(500, error(300)), response(200, {"action": "set", "node": NODE})])
    async with server(lambda _: next(texts)) as member:
        client = client_of(member)
        made: list[bytes] = []

        def make() -> Request:
            made.append(client.value())
            return Request(Op.SET, KEY, made[-1])

        assert (await client.last_write(make)).outcome is Outcome.OK
    assert len(set(made)) == 3

    monkeypatch.setattr(clients, "LAST_LIMIT_S", 0.0)
    async with server(lambda _: None) as member:
        with pytest.raises(Violation, match="no response after all faults ended"):
            await client_of(member).last_read(KEY)


async def test_timeout_doubles_after_each_lost_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    waits_s: list[float] = []

    async def lost_response(_connection: object, *request: Any) -> None:
        waits_s.append(request[-1])
        raise clients.ConnectionLostError("no answer")

    monkeypatch.setattr(clients.Connection, "request", lost_response)
    async with server(lambda _: None) as member:
        client = client_of(member, 0.5)
        for _ in range(3):
            assert (await client.write(SET)).outcome is Outcome.UNKNOWN
        client.change_member()
    assert waits_s == [0.5, 1, 2]

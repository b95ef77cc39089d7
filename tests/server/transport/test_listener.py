"""The peer port: handshakes, malformed frames, plain HTTP documents and connection limits."""

import json

import pytest

from kvraft.lib import limits as shared_limits
from kvraft.server.transport import limits as transport_limits
from kvraft.server.transport.handshake import SNAPSHOT_PATH, STREAM_PATH, Hello, upgrade_request
from tests.server.transport.members import (
    BEAT,
    CLUSTER,
    HELLO,
    PEER,
    Port,
    as_record,
    calling,
    encode,
)
from tests.support.loops import until

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(20)]


async def rejection(port: Port, path: str, hello: Hello) -> tuple[int, str]:
    """Send a handshake, and return the status and body once the connection is closed."""
    async with calling(port) as caller:
        caller.send(upgrade_request(path, "127.0.0.1", hello))
        head = await caller.head()
        body = await caller.rest()
    return int(head.split()[1]), body.decode()


@pytest.mark.parametrize("path", [STREAM_PATH, SNAPSHOT_PATH])
async def test_handshake_with_wrong_or_removed_ids_is_rejected_with_a_reason(
    port: Port, path: str
) -> None:
    mismatch = "request cluster ID mismatch (got bad want c1)"
    assert await rejection(port, path, HELLO._replace(cluster_id=0xBAD)) == (412, mismatch)
    mismatch = "to field mismatch (got 3 want 1)"
    assert await rejection(port, path, HELLO._replace(to=3)) == (412, mismatch)
    port.member.removed.add(PEER)
    assert await rejection(port, path, HELLO) == (410, "removed member")
    assert len(port.member.warnings) == 3
    assert port.member.frames == []


async def test_handshake_without_a_recipient_id_returns_400(port: Port) -> None:
    async with calling(port) as caller:
        head = upgrade_request(STREAM_PATH, "127.0.0.1", HELLO)
        caller.send(head.replace(b"X-Raft-To", b"X-Raft-Two"))
        assert (await caller.head()).startswith("HTTP/1.1 400 ")
        assert await caller.rest()


async def test_upgrade_on_an_unknown_path_returns_404(port: Port) -> None:
    status, _ = await rejection(port, "/raft", HELLO)
    assert status == 404


async def test_request_with_bare_line_feeds_is_accepted(port: Port) -> None:
    async with calling(port) as caller:
        for _ in range(2):
            caller.send(b"GET /version HTTP/1.1\nHost: x\n\n")
            assert (await caller.head()).startswith("HTTP/1.1 200 ")
            assert await caller.reader.readline() == b'{"path":1}\n'


async def test_frames_arrive_in_order_and_together(port: Port) -> None:
    beats = [BEAT._replace(read_round=number) for number in range(100)]
    async with calling(port) as caller:
        await caller.upgrade()
        caller.send(encode(*beats))
        await until(lambda: len(port.member.frames) == 100)
    assert port.member.frames == beats
    assert port.member.batches < 100


async def test_frames_may_be_sent_together_with_the_handshake(port: Port) -> None:
    async with calling(port) as caller:
        caller.send(upgrade_request(STREAM_PATH, "127.0.0.1", HELLO) + encode(BEAT))
        await port.member.arrived.wait()
    assert port.member.frames == [BEAT]


@pytest.mark.parametrize(
    "bad",
    [
        as_record(b"\xc1"),
        as_record(b"\x00"),
        b"GET / HTTP/1.1\r\n\r\n",
        bytes(12),
        as_record(b"\xdd\xff\xff\xff\xff"),
        as_record(bytes(shared_limits.MAX_FRAME_BYTES + 1))[:12],
        encode(BEAT)[:-1] + b"\xc0",
        encode(BEAT._replace(to=3)),
        encode(BEAT._replace(sender=3)),
        encode(BEAT._replace(term=-1)),
        encode(BEAT._replace(sender=0)),
    ],
)
async def test_a_bad_frame_ends_the_connection_and_applies_nothing(port: Port, bad: bytes) -> None:
    async with calling(port) as caller:
        await caller.upgrade()
        caller.send(encode(BEAT) + bad)
        assert await caller.rest() == b""
    assert port.member.frames == [], "valid frames in the same read are dropped too"
    [warning] = port.member.warnings
    assert "closing the stream from member 2" in warning


async def test_frames_delivered_before_a_bad_frame_are_kept(port: Port) -> None:
    async with calling(port) as caller:
        await caller.upgrade()
        caller.send(encode(BEAT))
        await port.member.arrived.wait()
        caller.send(bytes(12) + encode(BEAT))
        await caller.rest()
    assert port.member.frames == [BEAT]


async def test_truncated_frame_is_discarded_without_a_warning(port: Port) -> None:
    async with calling(port) as caller:
        await caller.upgrade()
        caller.send(encode(BEAT)[:-1])
        caller.writer.write_eof()
        await caller.rest()
    assert port.member.frames == []
    assert port.member.warnings == []


async def test_documents_are_served_and_the_connection_stays_open(port: Port) -> None:
    async with calling(port) as caller:
        for _ in range(3):
            caller.send(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
            head = await caller.head()
            assert head.startswith("HTTP/1.1 200 OK\r\n")
            assert "Content-Type: application/json\r\n" in head
            assert "X-Etcd-Cluster-Id" not in head
            assert "\r\nDate: " in head
            body = await caller.reader.readexactly(11)
            assert json.loads(body) == {"path": 1}
        caller.send(b"GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await caller.head()).startswith("HTTP/1.1 404 ")
        await caller.reader.readuntil(b"\n")
        caller.send(b"DELETE /version HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await caller.head()).startswith("HTTP/1.1 405 ")


async def plain(port: Port, line: str, headers: str = "") -> tuple[str, str]:
    """Send one request with `Connection: close`, and return the response's headers and body."""
    async with calling(port) as caller:
        caller.send(f"{line}\r\nHost: x\r\nConnection: close\r\n{headers}\r\n".encode())
        head = await caller.head()
        return head, (await caller.rest()).decode()


@pytest.mark.parametrize(
    "target", ["/members", "/members?x=%zz", "/m%65mbers", "http://other:1/members?"]
)
async def test_a_document_is_found_by_its_decoded_path(port: Port, target: str) -> None:
    head, body = await plain(port, f"GET {target} HTTP/1.1")
    assert head.startswith("HTTP/1.1 200 OK\r\n")
    assert f"X-Etcd-Cluster-Id: {CLUSTER:x}\r\n" in head
    assert "Connection: close\r\n" in head
    assert body == "[]\n"


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE", "OPTIONS", "HEAD", "PATCH"])
async def test_methods_other_than_get_return_405_except_for_probing(
    port: Port, method: str
) -> None:
    head, body = await plain(port, f"{method} /members HTTP/1.1")
    assert head.startswith("HTTP/1.1 405 Method Not Allowed\r\nAllow: GET\r\n")
    assert "X-Content-Type-Options: nosniff\r\n" in head
    assert "X-Etcd-Cluster-Id" not in head
    assert "Content-Length: 19\r\n" in head
    assert body == ("" if method == "HEAD" else "Method Not Allowed\n")
    head, body = await plain(port, f"{method} /raft/probing HTTP/1.1")
    assert head.startswith("HTTP/1.1 200 OK\r\n")


@pytest.mark.parametrize("target", ["/", "/members/", "/v2/keys", "/health", "/metrics", "/%FF"])
async def test_unknown_path_returns_404(port: Port, target: str) -> None:
    head, body = await plain(port, f"GET {target} HTTP/1.1")
    assert head.startswith("HTTP/1.1 404 Not Found\r\n")
    assert "X-Content-Type-Options: nosniff\r\n" in head
    assert "X-Etcd-Cluster-Id" not in head
    assert body == "404 page not found\n"
    assert (await plain(port, f"HEAD {target} HTTP/1.1"))[1] == ""


@pytest.mark.parametrize("target", ["/members%", "/%zz", "*"])
async def test_malformed_target_returns_400(port: Port, target: str) -> None:
    head, _ = await plain(port, f"GET {target} HTTP/1.1")
    assert head.startswith("HTTP/1.1 400 ")


async def test_http_1_0_connection_closes_after_the_response(port: Port) -> None:
    async with calling(port) as caller:
        caller.send(b"GET /members HTTP/1.0\r\n\r\n")
        await caller.head()
        assert await caller.rest() == b"[]\n"


async def test_connection_can_be_upgraded_after_an_ordinary_request(port: Port) -> None:
    async with calling(port) as caller:
        caller.send(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
        await caller.head()
        await caller.reader.readexactly(11)
        await caller.upgrade()
        caller.send(encode(BEAT))
        await port.member.arrived.wait()
    assert port.member.frames == [BEAT]


@pytest.mark.parametrize("data", [b"hello\r\n\r\n", b"\x16\x03\x01\x02\x00\x01\x00\x01"])
async def test_non_http_input_returns_400(port: Port, data: bytes) -> None:
    async with calling(port) as caller:
        caller.send(data)
        assert (await caller.head()).startswith("HTTP/1.1 400 ")
        await caller.rest()


async def test_oversized_headers_return_431(port: Port) -> None:
    async with calling(port) as caller:
        caller.send(b"GET /version HTTP/1.1\r\n")
        caller.send(b"X-A: " + b"x" * transport_limits.MAX_PEER_HEADER_BYTES + b"\r\n")
        assert (await caller.head()).startswith("HTTP/1.1 431 ")
        await caller.rest()


async def test_connection_over_the_limit_is_closed(
    port: Port, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport_limits, "MAX_PEER_CONNECTIONS", 1)
    async with calling(port) as first:
        await first.upgrade()
        async with calling(port) as second:
            second.send(upgrade_request(STREAM_PATH, "127.0.0.1", HELLO))
            assert await second.rest() == b""
        first.send(encode(BEAT))
        await port.member.arrived.wait()
    assert "too many connections" in port.member.warnings[0]
    await until(lambda: not port.connections)
    async with calling(port) as third:
        await third.upgrade()


async def test_idle_connection_is_evicted_at_the_limit(
    port: Port, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport_limits, "MAX_PEER_CONNECTIONS", 2)
    async with calling(port) as member, calling(port) as idle:
        await member.upgrade()
        await until(lambda: len(port.connections) == 2)
        async with calling(port) as second:
            await second.upgrade()
            assert await idle.rest() == b""
            member.send(encode(BEAT))
            await port.member.arrived.wait()
    assert port.member.warnings == []


@pytest.mark.parametrize(
    "request_bytes", [b"", b"GET /vers", b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n"]
)
async def test_idle_connection_times_out_but_a_stream_does_not(
    port: Port, monkeypatch: pytest.MonkeyPatch, request_bytes: bytes
) -> None:
    async with calling(port) as member:
        await member.upgrade()
        monkeypatch.setattr(transport_limits, "PEER_REQUEST_TIMEOUT_S", 0.05)
        async with calling(port) as other:
            other.send(request_bytes)
            await other.rest()
        member.send(encode(BEAT))
        await port.member.arrived.wait()


async def test_closed_connections_are_unregistered(port: Port) -> None:
    for path in (STREAM_PATH, SNAPSHOT_PATH):
        async with calling(port) as caller:
            await caller.upgrade(path)
        await until(lambda: not port.connections)


async def test_snapshot_may_be_sent_together_with_the_handshake(port: Port) -> None:
    async with calling(port) as caller:
        handshake = upgrade_request(SNAPSHOT_PATH, "127.0.0.1", HELLO)
        caller.send(handshake + as_record(b"abc") + as_record(b""))
        await caller.head()
        assert await caller.reader.readexactly(1) == b"\x01"
        assert await caller.rest() == b""
    assert port.member.snapshot == [b"abc", None]

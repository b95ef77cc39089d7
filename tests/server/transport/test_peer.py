"""The connecting side of a peer stream: it reconnects, and drops frames instead of blocking."""

import asyncio
import ctypes
import gc
import socket
import struct

import pytest

from jepsen_like.cluster.members import free_ports
from kvraft.server.transport import limits, peer
from kvraft.server.transport.handshake import STREAM_PATH
from kvraft.server.transport.peer import _StreamProtocol, dial
from tests.server.transport.members import (
    BEAT,
    HELLO,
    PEER,
    SELF,
    FakeMember,
    Port,
    listening,
    running_peer,
)
from tests.support.compiled import shorten
from tests.support.loops import until
from tests.support.sockets import closed_url

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.timeout(20),
    pytest.mark.usefixtures("fast_reconnect"),
]


async def test_frames_arrive_in_order(port: Port) -> None:
    async with running_peer(port.url) as sender:
        await until(lambda: sender.peer.connected)
        for number in range(50):
            sender.peer.send([BEAT._replace(read_round=number)] * 2)
        await until(lambda: len(port.member.frames) == 100)
        assert [frame.read_round for frame in port.member.frames[::2]] == list(range(50))
        assert sender.states == [(True, port.url)]
        assert sender.unreachable == 0


async def test_closing_sends_what_was_written(port: Port) -> None:
    async with running_peer(port.url) as sender:
        await until(lambda: sender.peer.connected)
        sender.peer.send([BEAT] * 1000)
    await until(lambda: len(port.member.frames) == 1000)


async def test_without_a_connection_frames_are_dropped_and_reported() -> None:
    (number,) = free_ports(1)
    member = FakeMember()
    async with running_peer(f"http://127.0.0.1:{number}") as sender:
        sender.peer.send([BEAT])
        assert sender.unreachable == 1
        await until(lambda: bool(sender.states))
        assert sender.states[0][0] is False
        await asyncio.sleep(0.02)
        assert len(sender.states) == 1, "repeated failures are reported once"
        async with listening(member, number):
            await until(lambda: sender.peer.connected)
            sender.peer.send([BEAT])
            await until(lambda: bool(member.frames))
        await until(lambda: not sender.peer.connected)
        assert [connected for connected, _ in sender.states][:2] == [False, True]
    assert len(member.frames) == 1, "dropped frames are not resent"


async def test_a_connection_that_is_cut_is_opened_again(port: Port) -> None:
    async with running_peer(port.url) as sender:
        for round_ in range(1, 4):
            await until(lambda: sender.peer.connected)
            sender.peer.send([BEAT])
            await port.member.arrived.wait()
            port.member.arrived.clear()
            assert len(port.member.frames) == round_
            port.cut()
            await until(lambda: not sender.peer.connected)


def drop_incoming_packets(sock) -> None:
    """Act like a firewall that has forgotten the connection, with the filter `return 0`."""
    so_attach_filter, bpf_return = 26, 6
    program = ctypes.create_string_buffer(struct.pack("HBBI", bpf_return, 0, 0, 0))
    header = struct.pack("HP", 1, ctypes.addressof(program))
    with socket.fromfd(sock.fileno(), socket.AF_INET, socket.SOCK_STREAM) as duplicate:
        try:
            duplicate.setsockopt(socket.SOL_SOCKET, so_attach_filter, header)
        except PermissionError:
            pytest.skip("this kernel requires root for a filter on a TCP socket")


@pytest.mark.ci
@pytest.mark.linux
async def test_dead_idle_link_is_dialed_again_but_a_paused_peer_stays(monkeypatch) -> None:
    shorten(monkeypatch, limits, "PEER_USER_TIMEOUT_MS", 2000)
    async with (
        listening(FakeMember()) as paused,
        running_peer(paused.url) as to_paused,
        listening(FakeMember()) as forgotten,
        running_peer(forgotten.url) as to_forgotten,
    ):
        await until(lambda: to_paused.peer.connected and to_forgotten.peer.connected)
        (unread,), (dead,) = paused.connections, forgotten.connections
        unread._transport.pause_reading()
        to_paused.peer.send([BEAT])
        drop_incoming_packets(dead._transport.get_extra_info("socket"))
        await until(lambda: len(to_forgotten.states) > 1 and to_forgotten.peer.connected)
        assert to_forgotten.states[1][0] is False
        assert to_forgotten.refusals == [], "a dead link is no evidence of a dead member"
        to_forgotten.peer.send([BEAT])
        await until(lambda: forgotten.member.frames)
        unread._transport.resume_reading()
        await until(lambda: paused.member.frames)
        assert to_paused.states == [(True, paused.url)]


async def test_unexpected_error_is_reported_and_the_peer_retries(port, monkeypatch) -> None:
    def fail_once(*_):
        monkeypatch.setattr(peer, "dial", dial)
        raise UnicodeError("label too long")

    monkeypatch.setattr(peer, "dial", fail_once)
    async with running_peer(port.url) as sender:
        await until(lambda: sender.peer.connected)
        reason = f"{port.url}: unexpected error: UnicodeError('label too long')"
        assert sender.states[0] == (False, reason)


async def test_a_rejected_member_retries_and_reports_why() -> None:
    member = FakeMember(member_id=9)
    async with listening(member) as port, running_peer(port.url) as sender:
        await until(lambda: bool(sender.states))
        connected, reason = sender.states[0]
        assert not connected
        assert "412: to field mismatch (got 1 want 9)" in reason
        member.member_id = SELF
        await until(lambda: sender.peer.connected)


async def test_other_urls_of_the_member_are_tried_in_turn() -> None:
    closed = closed_url()
    async with listening(FakeMember()) as port, running_peer(closed, port.url) as sender:
        await until(lambda: sender.peer.connected)
        assert sender.states[-1] == (True, port.url)


async def test_handshake_with_an_unresponsive_member_times_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "PEER_CONNECT_TIMEOUT_MS", 20)
    accepted: list[asyncio.StreamWriter] = []
    server = await asyncio.start_server(lambda _, w: accepted.append(w), "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    async with running_peer(f"http://127.0.0.1:{port}") as sender:
        await until(lambda: len(accepted) > 2)
        assert not sender.peer.connected
    server.close()
    for writer in accepted:
        writer.close()
    await asyncio.gather(*(writer.wait_closed() for writer in accepted), return_exceptions=True)


@pytest.mark.parametrize("member_id", [SELF, 9], ids=["aborted", "rejected"])
async def test_a_connection_that_ends_early_causes_no_loop_error(member_id: int) -> None:
    loop_errors: list[str] = []
    loop = asyncio.get_running_loop()  # this test's own loop, free of other tests' errors
    loop.set_exception_handler(lambda _, context: loop_errors.append(context["message"]))
    async with listening(FakeMember(member_id)) as port:
        protocol = await dial(port.url, STREAM_PATH, HELLO, _StreamProtocol)
        if member_id == SELF:
            protocol.transport.abort()
        await protocol.closed
    del protocol
    gc.collect()
    assert loop_errors == []


@pytest.mark.ci
async def test_frames_over_the_backlog_limit_are_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_PEER_BACKLOG_BYTES", 1000)
    paused: list[asyncio.Transport] = []

    class PausingMember(FakeMember):
        def receive_frames(self, frames: list[object]) -> None:
            super().receive_frames(frames)
            for connection in port.connections:
                transport = connection._transport
                assert transport is not None
                transport.pause_reading()
                paused.append(transport)

    async with listening(PausingMember()) as port, running_peer(port.url) as sender:
        await until(lambda: sender.peer.connected)
        sender.peer.send([BEAT])
        await until(lambda: bool(paused))
        sent = 0
        while not sender.unreachable:
            sender.peer.send([BEAT] * 10_000)
            sent += 1
        assert sent > 1
        before = sender.unreachable
        sender.peer.send([BEAT])
        assert sender.unreachable == before + 1
        port.cut()
        await until(lambda: not sender.peer.connected)


async def test_removal_is_reported_with_the_id_of_the_rejecting_member(port: Port) -> None:
    port.member.removed.add(PEER)
    async with running_peer(port.url) as sender:
        await until(lambda: len(sender.removals) > 1)
        assert set(sender.removals) == {SELF}


async def test_handshake_announces_the_peer_urls(port: Port) -> None:
    async with running_peer(port.url) as sender:
        await until(lambda: len(port.member.callers) == 1)
        sender.peer.hello = HELLO._replace(peer_urls=("http://a:1", "https://b:2"))
        port.cut()
        await until(lambda: len(port.member.callers) == 2)
    urls = [caller.peer_urls for caller in port.member.callers]
    assert urls == [(), ("http://a:1", "https://b:2")]


async def test_peer_retries_after_an_exception_while_it_handles_a_failure(port, monkeypatch):
    def refuse_once(*_):
        monkeypatch.setattr(peer, "dial", dial)
        raise ConnectionRefusedError

    monkeypatch.setattr(peer, "dial", refuse_once)
    monkeypatch.setattr(peer, "describe_failure", lambda _: 1 / 0)
    async with running_peer(port.url) as sender:
        await until(lambda: sender.peer.connected)
        assert "ZeroDivisionError" in sender.states[0][1]

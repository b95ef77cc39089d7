"""Frames and snapshots between members over TLS, on both event loops."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from kvraft.lib.net.dns_cache import DNS_CACHE, resolve_with_system
from kvraft.server.transport import limits
from kvraft.server.transport.handshake import STREAM_PATH, HandshakeError
from kvraft.server.transport.peer import _StreamProtocol, dial
from kvraft.server.transport.snapshot import send_snapshot
from kvraft.server.transport.tls import Tls
from tests.server.transport.authority import OUTDATED, Authority
from tests.server.transport.members import (
    BEAT,
    HELLO,
    FakeMember,
    dialling,
    encoder,
    listening,
    stream,
)
from tests.support.loops import each_loop, until

pytestmark = [each_loop, pytest.mark.timeout(30), pytest.mark.usefixtures("fast_reconnect")]


def load(authority: Authority, name: str, *hosts: str, **when: Any) -> Tls:
    return Tls.load(authority.issue(name, *hosts, **when), peer=True)


async def test_frames_arrive_in_order(authority: Authority) -> None:
    member = FakeMember()
    async with listening(member, tls=load(authority, "a")) as port:
        async with dialling(port.url, tls=load(authority, "b")) as dialler:
            await until(lambda: dialler.peer.connected)
            for number in range(50):
                dialler.peer.send([BEAT._replace(read_round=number)] * 20)
        await until(lambda: len(member.frames) == 1000)
        assert [frame.read_round for frame in member.frames[::20]] == list(range(50))


async def test_a_probe_finds_the_port_closed(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PEER_RECONNECT_MS", 60_000)
    async with (
        listening(FakeMember(), tls=load(authority, "a")) as port,
        dialling(port.url, tls=load(authority, "b")) as dialler,
    ):
        await until(lambda: dialler.peer.connected)
        port.close()
        dialler.peer.probe()
        await until(lambda: bool(dialler.refusals))


async def test_a_snapshot_arrives_whole(authority: Authority) -> None:
    member = FakeMember()
    chunks = [bytes([number]) * 300_000 for number in range(20)]
    async with listening(member, tls=load(authority, "a")) as port:
        source = load(authority, "b").client_context
        await send_snapshot(urlsplit(port.url), HELLO, BEAT, stream(*chunks), encoder(), source)
        assert member.snapshot[1:] == [*chunks, None]
        await asyncio.sleep(0.05)


async def test_a_dot_at_the_end_is_no_part_of_a_certified_name(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DNS_CACHE, "_resolve", lambda _: resolve_with_system("127.0.0.1"))

    named = load(authority, "a", "m0.example.test")
    async with listening(FakeMember(), tls=named) as port:
        dotted = port.url.replace("127.0.0.1", "m0.example.test.")
        async with dialling(dotted, tls=load(authority, "b")) as dialler:
            await until(lambda: bool(dialler.states))
        assert dialler.states[0] == (True, dotted)


@pytest.mark.parametrize(
    ("hosts", "when", "reason"),
    [
        (("127.0.0.2",), {}, "IP address mismatch"),
        (("localhost",), {}, "IP address mismatch"),
        ((), OUTDATED, "certificate has expired"),
    ],
    ids=["address", "name", "expired"],
)
async def test_a_member_that_shows_a_wrong_certificate(
    authority: Authority, hosts: tuple[str, ...], when: dict[str, Any], reason: str
) -> None:
    async with listening(FakeMember(), tls=load(authority, "a", *hosts, **when)) as port:
        async with dialling(port.url, tls=load(authority, "b")) as dialler:
            await until(lambda: bool(dialler.states))
            await asyncio.sleep(0.05)
        ((connected, text),) = dialler.states
        assert not connected
        assert text.startswith(f"{port.url}: cannot verify the member's certificate: ")
        assert reason in text


async def test_a_member_that_does_not_take_ours(authority: Authority, tmp_path: Path) -> None:
    """It shows a good certificate, but trusts another authority."""
    stranger = Authority(tmp_path, "stranger")
    files = authority.issue("a")._replace(trusted_ca_file=str(stranger.file))

    async with listening(FakeMember(), tls=Tls.load(files, peer=True)) as port:
        async with dialling(port.url, tls=load(authority, "b")) as dialler:
            await until(lambda: bool(dialler.states))
            await asyncio.sleep(0.1)
        reasons = [text for connected, text in dialler.states if not connected]
        assert len(reasons) == len(set(reasons)) <= 3, reasons
        assert any(
            "remote error: tls: unknown certificate authority" in reason for reason in reasons
        ), reasons


async def test_renewed_authorities_are_dialled_with(authority: Authority, tmp_path: Path) -> None:
    other = Authority(tmp_path, "other")
    ours = load(authority, "b")

    served = listening(FakeMember(), tls=load(other, "a"))
    async with served as port, dialling(port.url, tls=ours) as dialler:
        await until(lambda: bool(dialler.states))
        other.issue("b")
        other.ca.cert_pem.write_to_path(str(authority.file))
        ours.reload_if_changed()
        await until(lambda: dialler.peer.connected)


async def test_https_needs_a_context() -> None:
    with pytest.raises(HandshakeError, match="not configured for https peers"):
        await dial("https://127.0.0.1:1", STREAM_PATH, HELLO, _StreamProtocol)

"""Frames and snapshots between members over TLS, on both event loops."""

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
    encoder,
    listening,
    running_peer,
    stream,
)
from tests.support.loops import each_loop, until

pytestmark = [each_loop, pytest.mark.timeout(30), pytest.mark.usefixtures("fast_reconnect")]


def load(authority: Authority, name: str, *hosts: str, **validity: Any) -> Tls:
    return Tls.load(authority.issue(name, *hosts, **validity), peer=True)


async def test_frames_arrive_in_order(authority: Authority) -> None:
    member = FakeMember()
    async with listening(member, tls=load(authority, "a")) as port:
        async with running_peer(port.url, tls=load(authority, "b")) as sender:
            await until(lambda: sender.peer.connected)
            for number in range(50):
                sender.peer.send([BEAT._replace(read_round=number)] * 20)
        await until(lambda: len(member.frames) == 1000)
        assert [frame.read_round for frame in member.frames[::20]] == list(range(50))


async def test_probe_of_a_closed_tls_port_reports_a_refusal(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PEER_RECONNECT_MS", 60_000)
    async with (
        listening(FakeMember(), tls=load(authority, "a")) as port,
        running_peer(port.url, tls=load(authority, "b")) as sender,
    ):
        await until(lambda: sender.peer.connected)
        port.close()
        sender.peer.probe()
        await until(lambda: bool(sender.refusals))


@pytest.mark.ci
async def test_a_snapshot_arrives_whole(authority: Authority) -> None:
    member = FakeMember()
    chunks = [bytes([number]) * 300_000 for number in range(20)]
    async with listening(member, tls=load(authority, "a")) as port:
        source = load(authority, "b").client_context
        await send_snapshot(urlsplit(port.url), HELLO, BEAT, stream(*chunks), encoder(), source)
        assert member.snapshot[1:] == [*chunks, None]
        await asyncio.sleep(0.05)


async def test_trailing_dot_is_ignored_in_host_name_verification(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DNS_CACHE, "_resolve", lambda _: resolve_with_system("127.0.0.1"))

    named = load(authority, "a", "m0.example.test")
    async with listening(FakeMember(), tls=named) as port:
        dotted = port.url.replace("127.0.0.1", "m0.example.test.")
        async with running_peer(dotted, tls=load(authority, "b")) as sender:
            await until(lambda: bool(sender.states))
        assert sender.states[0] == (True, dotted)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("hosts", "validity", "reason"),
    [
        (("127.0.0.2",), {}, "IP address mismatch"),
        (("localhost",), {}, "IP address mismatch"),
        ((), OUTDATED, "certificate has expired"),
    ],
    ids=["address", "name", "expired"],
)
async def test_invalid_peer_certificate_is_reported_once(
    authority: Authority, hosts: tuple[str, ...], validity: dict[str, Any], reason: str
) -> None:
    async with listening(FakeMember(), tls=load(authority, "a", *hosts, **validity)) as port:
        async with running_peer(port.url, tls=load(authority, "b")) as sender:
            await until(lambda: bool(sender.states))
            await asyncio.sleep(0.05)
        ((connected, text),) = sender.states
        assert not connected
        assert text.startswith(f"{port.url}: cannot verify the member's certificate: ")
        assert reason in text


@pytest.mark.ci
async def test_rejection_of_the_local_certificate_is_reported(
    authority: Authority, tmp_path: Path
) -> None:
    """The remote member has a valid certificate, but trusts another CA."""
    stranger = Authority(tmp_path, "stranger")
    files = authority.issue("a")._replace(trusted_ca_file=str(stranger.file))

    async with listening(FakeMember(), tls=Tls.load(files, peer=True)) as port:
        async with running_peer(port.url, tls=load(authority, "b")) as sender:
            await until(lambda: bool(sender.states))
            await asyncio.sleep(0.1)
        reasons = [text for connected, text in sender.states if not connected]
        assert len(reasons) == len(set(reasons)) <= 3, reasons
        assert any(
            "remote error: tls: unknown certificate authority" in reason for reason in reasons
        ), reasons


@pytest.mark.ci
async def test_reconnect_uses_the_reloaded_ca(authority: Authority, tmp_path: Path) -> None:
    other = Authority(tmp_path, "other")
    ours = load(authority, "b")

    served = listening(FakeMember(), tls=load(other, "a"))
    async with served as port, running_peer(port.url, tls=ours) as sender:
        await until(lambda: bool(sender.states))
        other.issue("b")
        other.ca.cert_pem.write_to_path(str(authority.file))
        ours.reload_if_changed()
        await until(lambda: sender.peer.connected)


async def test_dialing_https_without_a_tls_context_fails() -> None:
    with pytest.raises(HandshakeError, match="not configured for https peers"):
        await dial("https://127.0.0.1:1", STREAM_PATH, HELLO, _StreamProtocol)

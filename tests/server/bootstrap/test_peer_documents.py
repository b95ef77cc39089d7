"""Fetching documents of peers, which may answer anything."""

import pytest

from kvraft.server.bootstrap.peer_documents import MAX_HEADER_BYTES, NotServed, PeerDocument, fetch
from tests.support.scripted import Scripted, answer, breaks, head, says, sends

MAX_BYTES = 20
BODY = b"x" * MAX_BYTES

pytestmark = pytest.mark.asyncio


async def test_documents_in_every_form():
    chunks = b"5\r\nxxxxx\r\nf\r\n" + BODY[5:] + b"\r\n0\r\n\r\n"
    async with Scripted() as peer:
        for act in (
            says(200, BODY, X_Etcd_Cluster_ID="c1"),
            sends(head(200, X_Etcd_Cluster_ID="c1") + chunks),
            breaks(b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: c1\r\n\r\n" + BODY),
        ):
            peer.act = act
            assert await fetch(peer.url, "/members", None, MAX_BYTES) == PeerDocument("c1", BODY)
    assert {*map(str, peer.seen)} == {"GET /members"}
    assert peer.seen[0].headers["host"] == peer.host


async def test_malformed_documents_are_refused():
    too_long = b"x" * (MAX_BYTES + MAX_HEADER_BYTES)
    async with Scripted() as peer:
        for act in (
            breaks(),
            breaks(answer(200, BODY)[:-1]),
            breaks(b"HTTP/1.1 200 OK\r\n"),
            sends(b"SSH-2.0-OpenSSH_9.2\r\n"),
            sends(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n"),
            says(200, too_long),
            breaks(b"HTTP/1.1 200 OK\r\n\r\n" + too_long),
        ):
            peer.act = act
            with pytest.raises(ValueError, match="answer"):
                await fetch(peer.url, "/members", None, MAX_BYTES)
        peer.act = says(404, BODY)
        with pytest.raises(NotServed):
            await fetch(peer.url, "/members", None, MAX_BYTES)

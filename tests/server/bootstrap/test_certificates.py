"""When a member reloads its TLS files."""

import asyncio
import socket

import pytest

from kvraft.server.bootstrap.certificates import Certificates
from kvraft.server.http.listener import listen
from tests.server.bootstrap.helpers import parsed
from tests.server.transport.authority import Authority
from tests.support.loops import until


@pytest.mark.asyncio
async def test_a_peer_that_trusts_only_the_new_ca_needs_no_signal(tmp_path, monkeypatch):
    monkeypatch.setattr("kvraft.server.bootstrap.certificates.CERTIFICATE_CHECK_S", 3600)
    files = Authority(tmp_path).issue("own")
    flags = f"--peer-cert-file={files.cert_file}", f"--peer-key-file={files.key_file}"
    certificates = Certificates(parsed(*flags))
    old = certificates.peer.server_context()
    sock = socket.create_server(("127.0.0.1", 0))
    sock.setblocking(False)
    address = sock.getsockname()
    source = certificates.peer.listener("https://127.0.0.1:2380")
    listener = await listen(asyncio.get_running_loop(), asyncio.Protocol, (sock,), source)
    certificates.start()
    try:
        new_ca = Authority(tmp_path, "new")
        new_ca.issue("own")
        with pytest.raises(OSError, match="certificate verify failed"):
            await asyncio.open_connection(*address, ssl=new_ca.context())
        await until(lambda: certificates.peer.server_context() is not old)
        _, writer = await asyncio.open_connection(*address, ssl=new_ca.context())
        writer.transport.abort()
    finally:
        listener.close()
        await certificates.stop()

"""When a member reloads its TLS files."""

import asyncio
import socket
from contextlib import AsyncExitStack, suppress

import pytest

from jepsen_like.cluster.members import free_ports
from kvraft.server.bootstrap.certificates import Certificates
from kvraft.server.http.listener import listen
from kvraft.server.lifecycle import start_member
from kvraft.server.observer.server import ObserverServer
from kvraft.server.proxy.main import ProxyServer
from tests.server.bootstrap.helpers import parsed
from tests.server.proxy.fakes import no_fatal
from tests.server.transport.authority import Authority
from tests.support.loops import TIMEOUT_S, until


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


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize("mode", ["off", "on", "observe"])
async def test_a_reload_closes_the_connections_of_a_dropped_ca_at_every_port(tmp_path, mode):
    old, new = Authority(tmp_path, "old"), Authority(tmp_path, "new")
    own, trusted = new.issue("own"), tmp_path / "trusted.pem"
    trusted.write_bytes(old.file.read_bytes() + new.file.read_bytes())
    ports = free_ports(3)
    client, metrics, peer = (f"https://127.0.0.1:{port}" for port in ports)
    flags = [f"--data-dir={tmp_path}/data", f"--proxy={mode}", f"--listen-metrics-urls={metrics}"]
    flags += f"--listen-client-urls={client}", f"--advertise-client-urls={client}"
    flags += f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"
    for side in ("", "peer-"):
        flags += f"--{side}cert-file={own.cert_file}", f"--{side}key-file={own.key_file}"
        flags.append(f"--{side}trusted-ca-file={trusted}")
    if mode == "off":
        server = await start_member(parsed(*flags), no_fatal, on_removed=list, owns_process=False)
    else:
        server = (ProxyServer if mode == "on" else ObserverServer)(parsed(*flags), (), no_fatal)
        await server.start()
    async with AsyncExitStack() as exits:
        exits.push_async_callback(server.stop)

        async def connect(authority):
            context = new.context(authority.issue("web"))
            found = []
            for port in ports[:2] if mode == "on" else ports:
                reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
                exits.callback(writer.transport.abort)
                found.append((reader, writer))
                assert await responds(reader, writer)
            return found

        retired, valid = await connect(old), await connect(new)
        trusted.write_bytes(new.file.read_bytes())
        server.reload()
        # Requests keep the connections from timing out.
        async with asyncio.timeout(TIMEOUT_S):
            while any([await responds(*streams) for streams in retired]):
                assert all([await responds(*streams) for streams in valid])
        assert all([await responds(*streams) for streams in valid])


async def responds(reader, writer):
    with suppress(OSError, EOFError):
        if not writer.is_closing():
            writer.write(b"HEAD /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
            return bool(await reader.readuntil(b"\r\n\r\n"))
    return False

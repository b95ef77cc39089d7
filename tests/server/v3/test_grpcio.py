"""A real gRPC client. Its calls block, so they run in threads beside the member's event loop."""

import asyncio
import json
import re
import socket
import sys
import urllib.error
import urllib.request
from asyncio import to_thread
from pathlib import Path

import grpc
import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, Proxy, wait_until
from kvraft.core.mvcc import errors
from kvraft.server.http.listener import listen
from kvraft.server.transport.tls import prepare
from tests.server.transport.authority import Authority
from tests.server.v3.services import serving
from tests.server.v3.transports import Server
from tests.support.grpcio_stub import Stub, failure
from tests.support.loops import TIMEOUT_S, each_loop


async def exercise(server, stub):
    """Send large messages in both directions, and cancel a stream."""
    watch = await to_thread(stub.watch, b"0")
    values = [bytes([number]) * 1_500_000 for number in range(3)]
    await asyncio.gather(*(to_thread(stub.put, b"%d" % n, v) for n, v in enumerate(values)))
    assert [kv.value for kv in (await to_thread(stub.get, b"0", b"9")).kvs] == values
    assert (await to_thread(next, watch)).events[0].kv.value == values[0]
    too_large = 8, "grpc: received message larger than max (3000008 vs. 2097152)"
    assert await to_thread(failure, stub.put, b"k", bytes(3_000_000)) == too_large
    assert await to_thread(failure, stub.get, b"") == errors.EMPTY_KEY
    watch.cancel()
    await server.released()


@pytest.mark.ci
@each_loop
async def test_grpcio_client_works_across_a_pause_and_a_graceful_stop(tmp_path):
    async with serving(tmp_path) as (client,):
        server = Server(client.member)
        member = server.member.running
        with Stub(server.member.url) as stub, Stub(server.member.url) as other:
            await exercise(server, stub)
            watch = await to_thread(stub.watch, b"k")
            member.pause()
            puts = asyncio.gather(*(to_thread(each.put, b"k") for each in (stub, other)))
            assert not (await asyncio.wait([puts], timeout=0.05))[0]
            await member.resume()
            await puts
            events = []
            while len(events) < 2:
                events += (await to_thread(next, watch)).events
            # Without the member's short timeout, which a busy machine could exceed.
            await server.port.drain(TIMEOUT_S)
            assert await to_thread(failure, next, watch) == errors.STOPPED


@pytest.mark.ci
@each_loop
async def test_grpcio_client_connects_with_a_tls_client_certificate(tmp_path):
    authority = Authority(tmp_path)
    files, loop = authority.issue("member"), asyncio.get_running_loop()
    paths = map(Path, (authority.file, files.key_file, files.cert_file))
    trusted, key, certificate = map(Path.read_bytes, paths)
    async with serving(tmp_path) as (client,):
        server = Server(client.member)
        sock = socket.create_server(("127.0.0.1", 0))
        sock.setblocking(False)
        url = f"https://127.0.0.1:{sock.getsockname()[1]}"
        tls, _ = prepare(files, (url,), peer=False)
        listener = await listen(loop, server.port.connection, [sock], tls.listener(url))
        with Stub(url, grpc.ssl_channel_credentials(trusted)) as anonymous:
            assert (await to_thread(failure, anonymous.get, b"k"))[0] == errors.Code.UNAVAILABLE
        context = authority.context(files)
        context.set_alpn_protocols(["h2", "http/1.1"])  # as curl and browsers
        _, writer = await asyncio.open_connection(*sock.getsockname(), ssl=context)
        assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == "http/1.1"
        writer.transport.abort()
        with Stub(url, grpc.ssl_channel_credentials(trusted, key, certificate)) as stub:
            await exercise(server, stub)
            watch = await to_thread(stub.watch, b"k")
            listener.close()
            await server.port.drain(TIMEOUT_S)
            assert (await to_thread(failure, next, watch))[0] == errors.Code.UNAVAILABLE


def gateway_failure(url):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with pytest.raises(urllib.error.HTTPError) as caught:
        opener.open(url + "/v3/kv/range", b"{}", TIMEOUT_S)
    with caught.value as response:
        document = json.load(response)
    return document["code"], document["message"]


@pytest.mark.ci
def test_without_enable_v3_no_v3_module_is_imported_and_calls_name_the_flag(tmp_path):
    def imported():
        pattern = r"^import time:.*\| +(hpack|\S*\.(?:v3|mvcc|protobuf|http2))$"
        return set(re.findall(pattern, member.log_file.read_text(), re.MULTILINE))

    with Cluster((sys.executable, "-X", "importtime", *KVRAFT[1:]), 1, tmp_path) as cluster:
        (member,) = cluster.start().members
        assert member.call("PUT", "/v2/keys/k", {"value": "v"}).status == 201
        proxies = [
            Proxy(tmp_path, member.initial_cluster, f"--proxy={mode}", name=mode)
            for mode in ("on", "observe")
        ]
        assert imported() == set()
        try:
            for proxy in proxies:
                proxy.start()
            for server in member, *proxies:
                wait_until(
                    "it serves", lambda one=server: one.call("GET", "/v2/keys/k").status == 200
                )
                with Stub(server.client_url) as stub:
                    code, message = failure(stub.get, b"k")
                assert (code, "--enable-v3" in message) == (12, True)
                assert gateway_failure(server.client_url) == (code, message)
        finally:
            for proxy in proxies:
                proxy.kill()
        # -X importtime does not list a module that compiled code imports.
        assert imported() | {"kvraft.server.http.http2"} == {"hpack", "kvraft.server.http.http2"}

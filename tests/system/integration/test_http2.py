"""Member, proxy and observer processes with TLS, and a client that offers both HTTP versions."""

import socket
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import grpc
import hpack
import pytest

from jepsen_like.cluster.members import Proxy, free_ports, wait_until
from kvraft.server.http import http2_frames as h2
from tests.server.http.frames import Frame, headers
from tests.server.transport.authority import Authority
from tests.support.grpcio_stub import Stub
from tests.system.integration.support import tls_flags

pytestmark = [pytest.mark.ci, pytest.mark.timeout(120)]


def connect(url, context):
    address = urlsplit(url)
    plain = socket.create_connection((address.hostname, address.port), 60)
    return context.wrap_socket(plain, server_hostname=address.hostname)


def status_over_http2(url, context, path):
    request = headers(1, path, h2.END_STREAM, content_type="text/plain", **{":method": "GET"})
    with connect(url, context) as connection, connection.makefile("rb") as received:
        assert connection.selected_alpn_protocol() == "h2"
        connection.sendall(h2.PREFACE + bytes(Frame(h2.SETTINGS)) + bytes(request))
        while True:
            frame_header = received.read(9)
            payload = received.read(int.from_bytes(frame_header[:3]))
            if frame_header[3] == h2.HEADERS:
                return dict(hpack.Decoder().decode(payload))[":status"]


def client_context(ca):
    context = ca.context(ca.issue("client"))
    context.set_alpn_protocols(["h2", "http/1.1"])
    return context


def test_with_v3_all_ports_select_http2_and_serve_their_routes(new_cluster, tmp_path):
    ca = Authority(tmp_path)
    files, context = ca.issue("server"), client_context(ca)
    secure, metrics = (f"https://127.0.0.1:{port}" for port in free_ports(2))
    cluster = new_cluster(1, "--enable-v3", *tls_flags(files), f"--listen-metrics-urls={metrics}")
    (member,) = cluster.members
    member.extra_flags += (f"--listen-client-urls={member.client_url},{secure}",)
    cluster.start()
    assert status_over_http2(metrics, context, "/metrics") == "200"
    pems = [Path(path).read_bytes() for path in (ca.file, files.key_file, files.cert_file)]
    with ExitStack() as exits:
        urls = [secure]
        for mode in ("on", "observe"):
            flags = f"--proxy={mode}", "--enable-v3", *tls_flags(files)
            proxy = Proxy(tmp_path, member.initial_cluster, *flags, name=mode)
            proxy.client_url = proxy.client_url.replace("http:", "https:")
            exits.callback(proxy.kill)
            proxy.start()
            urls.append(proxy.client_url)
        for url in urls:
            wait_until(
                f"{url} serves keys",
                lambda url=url: status_over_http2(url, context, "/v2/keys/") == "200",
            )
            with Stub(url, grpc.ssl_channel_credentials(*pems)) as stub:
                stub.put(url.encode(), bytes(1_000_000))
                assert stub.get(url.encode()).kvs[0].value == bytes(1_000_000)


def test_without_v3_http_1_is_selected(new_cluster, tmp_path):
    ca = Authority(tmp_path)
    files = ca.issue("server")
    cluster = new_cluster(1, *tls_flags(files))
    (member,) = cluster.members
    member.client_url = member.client_url.replace("http:", "https:")
    member.context = ca.context(files)
    cluster.start()
    with connect(member.client_url, client_context(ca)) as connection:
        assert connection.selected_alpn_protocol() == "http/1.1"

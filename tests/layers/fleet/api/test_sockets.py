"""The listening sockets of the fleet API."""

import asyncio
import os
import socket
from contextlib import asynccontextmanager

import aiohttp
import pytest
from aiohttp import web

from kvraft.layers.fleet.api import sockets
from kvraft.layers.fleet.api.sockets import MAX_CONNECTIONS, CannotListen, serve


async def hello(_request):
    return web.Response(text="hello")


def make_application():
    application = web.Application()
    application.router.add_get("/", hello)
    return application


@asynccontextmanager
async def served(listen, environ=None):
    runner = await serve(make_application(), listen, environ or {})
    try:
        yield runner
    finally:
        await runner.cleanup()


async def send(path):
    async with (
        aiohttp.ClientSession(connector=aiohttp.UnixConnector(path)) as session,
        session.get("http://fleet/") as response,
    ):
        return await response.text()


@pytest.mark.asyncio
async def test_stale_socket_is_replaced_but_active_socket_is_not(tmp_path):
    path = str(tmp_path / "fleet.sock")
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(path)
    async with served(f"unix://{path}"):
        assert await send(path) == "hello"
        with pytest.raises(CannotListen, match="fleet.sock: another process is already listening"):
            await serve(make_application(), f"unix://{path}", {})
        assert await send(path) == "hello"


def test_regular_file_at_socket_path_is_not_replaced(tmp_path):
    path = tmp_path / "precious"
    path.write_text("text")
    with pytest.raises(CannotListen, match="precious: .*in use"):
        asyncio.run(serve(make_application(), f"unix://{path}", {}))
    assert path.read_text() == "text"


@pytest.mark.asyncio
async def test_api_is_served_over_tcp_and_port_conflict_is_reported():
    async with served("http://127.0.0.1:0") as runner, aiohttp.ClientSession() as session:
        host, port = runner.addresses[0]
        async with session.get(f"http://{host}:{port}/") as response:
            assert await response.text() == "hello"
        with pytest.raises(CannotListen, match=f"^http://127.0.0.1:{port}: "):
            await serve(make_application(), f"http://127.0.0.1:{port}", {})


@pytest.mark.asyncio
async def test_cross_origin_browser_requests_are_rejected():
    """Both with a foreign Host header (DNS rebinding) and with the IP address."""
    browser = {"User-Agent": "Mozilla/5.0", "Origin": "http://evil.example"}
    async with served("http://127.0.0.1:0") as front, aiohttp.ClientSession() as session:
        url = "http://{}:{}/".format(*front.addresses[0])
        for headers, advice in (
            (browser | {"Host": "evil.example"}, "ask fleetd at the machine's IP address"),
            (browser, "use kvraft-fleetctl or curl"),
        ):
            async with session.put(url, headers=headers) as response:
                assert response.status == 403
                assert advice in await response.text()


@pytest.mark.asyncio
async def test_connection_limit_reserves_descriptors_for_units(monkeypatch):
    monkeypatch.setattr("resource.getrlimit", lambda _: (200, 200))
    async with served("http://127.0.0.1:0") as front:
        assert front.slots.max_connections == 38
    monkeypatch.setattr("resource.getrlimit", lambda _: (1 << 20, 1 << 20))
    async with served("http://127.0.0.1:0") as front:
        assert front.slots.max_connections == MAX_CONNECTIONS


@pytest.mark.asyncio
async def test_socket_activation_works_across_reloads(tmp_path, monkeypatch):
    path = str(tmp_path / "fleet.sock")
    environ = {"LISTEN_FDS": "1", "LISTEN_PID": str(os.getpid())}
    with socket.socket(socket.AF_UNIX) as opened:
        opened.bind(path)
        opened.listen()
        monkeypatch.setattr(sockets, "LISTEN_FDS_START", opened.fileno())
        for _ in range(2):
            async with served("", environ):
                assert await send(path) == "hello"


@pytest.mark.parametrize(
    "environ", [{}, {"LISTEN_FDS": "1", "LISTEN_PID": "1"}, {"LISTEN_PID": str(os.getpid())}]
)
def test_sockets_are_not_inherited_without_matching_listen_variables(environ):
    assert sockets.inherited_sockets(environ) == []


@pytest.mark.parametrize(
    ("listen", "reason"),
    [
        ("/run/fleet.sock", "URL scheme must be http or https: /run/fleet.sock (unix:///PATH"),
        ("https://127.0.0.1:0", "https://127.0.0.1:0: the API does not support TLS"),
        ("http://127.0.0.1", 'URL address does not have the form "host:port"'),
        ("unix:///nosuch/fleet.sock", "unix:///nosuch/fleet.sock: No such file or directory"),
    ],
)
def test_invalid_listen_address_is_rejected(listen, reason):
    with pytest.raises(CannotListen) as error:
        asyncio.run(serve(make_application(), listen, {}))
    assert str(error.value).startswith(reason)


@pytest.mark.parametrize(
    ("listen", "url"),
    [
        ("unix:///run/fleet.sock", "unix:///run/fleet.sock"),
        ("http://10.0.0.7:49153", "http://10.0.0.7:49153"),
        ("http://0.0.0.0:49153", "http://10.0.0.1:49153"),
        ("http://:49153", "http://10.0.0.1:49153"),
        ("", ""),
    ],
)
def test_advertised_url_replaces_wildcard_with_public_ip(listen, url):
    assert sockets.advertised_url(listen, "10.0.0.1", {}) == url

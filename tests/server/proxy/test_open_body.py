"""Streams of the JSON gateway whose request body stays open, at a proxy or an observer."""

import json

import pytest

from kvraft.server.proxy.open_body import DUPLEX_TARGETS
from tests.server.gateway_client import GET, Client, chunk, open_body
from tests.server.v3.services import through
from tests.support.loops import until

pytestmark = [pytest.mark.asyncio, pytest.mark.usefixtures("long_proxy_timeouts")]


@pytest.mark.parametrize("mode", ["on", "readonly", "observe"])
async def test_proxied_watch_accepts_requests_while_its_body_is_open(mode, tmp_path):
    async with through(mode, tmp_path) as (front, direct):
        backend, client = direct.member.running.v3.backend, Client(front.member.server._port)
        assert backend.port.duplex_targets <= DUPLEX_TARGETS
        client.protocol.data_received(open_body(b"watch", b'{"create_request":'))
        await client.watch(chunk(b'{"key":"aw=="}}'))
        client.protocol.data_received(chunk(b'{"cancel_request":{}}'))
        await until(lambda: b'"canceled":true' in client.sent)
        client.hang_up()
        await until(lambda: not backend.call_count)


@pytest.mark.parametrize("mode", ["on", "observe"])
async def test_proxied_keepalive_stream_ends_with_its_request_body(mode, tmp_path):
    async with through(mode, tmp_path) as (front, _):
        client = Client(front.member.server._port)
        client.protocol.data_received(open_body(b"lease/keepalive", b'{"ID":1}'))
        await until(lambda: b'"ID":"1"' in client.sent)
        renewals, get = await client.responses(chunk(b'{"ID":2}') + chunk(b"") + GET)
        lines = renewals.body.splitlines()
        assert ([json.loads(line)["result"]["ID"] for line in lines], get.status) == (
            ["1", "2"],
            200,
        )
        client.hang_up()


async def test_unsent_input_is_limited(tmp_path):
    async with through("on", tmp_path) as (front, _):
        port = front.member.server._port
        port.max_body_bytes, client = 100, Client(port)
        client.protocol.data_received(open_body(b"watch", b"{"))
        client.protocol.data_received(chunk(b" " * 101))
        await until(lambda: client.eof_sent)
        assert not client.sent
        client.hang_up()

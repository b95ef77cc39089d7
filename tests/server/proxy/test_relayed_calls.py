"""gRPC calls and other requests on one connection to a proxy, frame by frame."""

import contextlib
import json

import pytest

from kvraft.core.mvcc import messages as mvcc
from kvraft.server.http import http2
from kvraft.server.http import http2_frames as h2
from kvraft.server.proxy.relayed_calls import WINDOW_BYTES
from tests.server.grpc_client import CREATE, GET, OK, PUT, RANGE, WATCH, MixedClient, framed
from tests.server.http import frames
from tests.server.v3.services import through
from tests.support.loops import until

pytestmark = [pytest.mark.asyncio, pytest.mark.usefixtures("long_proxy_timeouts")]


class Client(MixedClient):
    def get_extra_info(self, name):
        return True if name == "ssl_object" else super().get_extra_info(name)

    async def put_large(self, value):
        """Send no more than the stream's window allows."""
        stream, rest = self.open(PUT, b"", 0), framed(mvcc.PutRequest(b"k", value))
        sent = 0

        def window():
            return WINDOW_BYTES + sum(map(int.from_bytes, self.payloads(stream, h2.WINDOW_UPDATE)))

        while rest:
            await until(lambda sent=sent: window() > sent)
            part, rest = rest[: window() - sent], rest[window() - sent :]
            sent += len(part)
            self.send_only(*frames.data(stream, part, 0 if rest else h2.END_STREAM))
        assert await self.status(stream) == OK


@contextlib.asynccontextmanager
async def connected(mode, directory):
    """Yield a client of a proxy or observer, and the member's backend."""
    async with through(mode, directory) as (front, direct):
        port, backend = front.member.server._port, direct.member.running.v3.backend
        slots, client = port.max_connections, Client(port)
        client.server = front.member.server
        yield client, backend
        client.hang_up()
        await until(lambda: not (port.connections or backend.call_count))
        assert (port.buffered_bytes, port.unsent_bytes, port.max_connections) == (0, 0, slots)


@pytest.mark.parametrize("mode", ["on", "observe"])
async def test_calls_and_other_requests_share_a_connection(mode, tmp_path):
    async with connected(mode, tmp_path) as (client, backend):
        v2_watch, watch = await client.watch(), client.open(WATCH, CREATE, 0)
        await until(lambda: client.messages(watch, mvcc.WatchResponse))
        await client.put(b"v3")
        await client.set(b"v2")
        await until(lambda: len(client.messages(watch, mvcc.WatchResponse)) == 2)
        await until(lambda: b'"value":"v2"' in client.body(v2_watch))
        _, body = await client.response(client.begin("GET", "/v2/config/local/proxy"))
        assert "endpoints" in json.loads(body)
        client.send_only(frames.reset(watch))
        await until(lambda: not backend.call_count)


async def test_a_read_only_proxy_rejects_both_kinds_of_writes(tmp_path):
    async with connected("readonly", tmp_path) as (client, _):
        assert await client.status(client.open(RANGE, GET)) == OK
        assert (await client.status(client.open(PUT, framed(mvcc.PutRequest(b"k")))))[0] == 7
        assert await client.status_of("PUT", "/v2/keys/k") == "501"


async def test_client_flow_control_applies_backpressure_to_the_member(tmp_path):
    async with connected("on", tmp_path) as (client, backend):
        value = bytes(5 * WINDOW_BYTES)
        await client.put_large(value)
        client.send_only(frames.initial_window(0))
        stream = client.open(RANGE, GET)
        await until(lambda: client.protocol.held_bytes == WINDOW_BYTES)
        assert backend.port.unsent_bytes > 3 * WINDOW_BYTES
        client.send_only(frames.window_update(stream, 1 << 30))
        assert await client.status(stream) == OK
        assert client.messages(stream, mvcc.RangeResponse)[0].kvs[0].value == value


@pytest.mark.parametrize("ending", ["abort", "drain"])
async def test_the_next_call_after_a_lost_member_gets_a_new_connection(ending, tmp_path):
    async with connected("on", tmp_path) as (client, backend):
        watch = client.open(WATCH, CREATE, 0)
        await until(lambda: client.messages(watch, mvcc.WatchResponse))
        (relayed,) = [one for one in backend.port.connections if type(one) is http2.Http2Connection]
        getattr(relayed, ending)()
        assert (await client.status(watch))[0] == 14
        await client.put(b"v")


async def test_a_call_is_unavailable_without_members(tmp_path):
    async with connected("on", tmp_path) as (client, _):
        client.server._director.available = list
        assert (await client.status(client.open(RANGE, GET)))[0] == 14

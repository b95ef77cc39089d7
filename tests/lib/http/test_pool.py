"""The connection pool: reuse, response timeouts and incomplete responses."""

import asyncio
import socket
from contextlib import asynccontextmanager

import pytest

from kvraft.lib.http.client_connection import SMALL_RESPONSE_BYTES
from kvraft.lib.http.message import ConnectionLost, ReadTimeout
from kvraft.lib.http.pool import Pool
from kvraft.lib.net.tls import default_context
from tests.server.proxy.fakes import OK, TIMEOUT_S, never_respond
from tests.support.loops import LOOPS, until
from tests.support.scripted import breaks, sends

pytestmark = pytest.mark.asyncio
REQUEST = b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"


class RecordingHandler:
    """Records the callbacks that it receives."""

    def __init__(self):
        self.connection = None
        self.head = None
        self.pieces = []
        self.error = None
        self.finished = asyncio.Event()

    def on_headers(self, status, headers, has_length, body, complete):
        assert self.head is None
        self.head = status, headers, has_length
        self.on_body(body, complete)

    def on_body(self, data, complete):
        assert not self.finished.is_set()
        self.pieces.append(data)
        if complete:
            self.finished.set()

    def on_error(self, error):
        assert not self.finished.is_set()
        self.error = error
        self.finished.set()

    async def end(self):
        async with asyncio.timeout(TIMEOUT_S):
            await self.finished.wait()
        if self.error is not None:
            raise self.error
        return b"".join(self.pieces)


@asynccontextmanager
async def pool(response_timeout_ms=0):
    opened = Pool(default_context, response_timeout_ms=response_timeout_ms)
    yield opened
    await opened.close()
    assert not opened.connections


async def test_response_timeout_does_not_apply_to_watches(member):
    member.act = never_respond
    async with pool(response_timeout_ms=50) as opened:
        watch, read = RecordingHandler(), RecordingHandler()
        opened.send(member.url, watch, REQUEST, open_ended=True)
        await until(lambda: bool(member.seen))
        opened.send(member.url, read, REQUEST, open_ended=False)
        with pytest.raises(ReadTimeout, match="timed out waiting for the member"):
            await read.end()
        assert not watch.finished.is_set(), "it began before the other request"


@pytest.mark.parametrize(
    ("raw", "body", "connections"),
    [
        (OK, b"{}", 1),
        (b"HTTP/1.1 204 No Content\r\n\r\n", b"", 1),
        (b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n" + OK, b"{}", 1),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n", b"a", 1),
        (OK.replace(b"Content-Type", b"Connection: close\r\nContent-Type"), b"{}", 2),
    ],
)
async def test_connection_is_reused_after_a_complete_keep_alive_response(
    member, raw, body, connections
):
    member.act = sends(raw)
    async with pool() as opened:
        for _ in range(2):
            handler = RecordingHandler()
            opened.send(member.url, handler, REQUEST)
            assert await handler.end() == body
    assert member.connections == connections


async def test_response_is_the_same_in_one_segment_or_two(member):
    """A response that arrives in one segment bypasses the parser."""
    raw = (
        b"HTTP/1.1 404 Not Found\r\nContent-Type: application/json\r\nX-Etcd-Cluster-Id: 7e\r\n"
        b"X-Etcd-Index: 7\r\nDate: Sat, 21 Nov 2026 15:32:23 GMT\r\nContent-Length: 3\r\n\r\n{}\n"
    )
    more = asyncio.Event()

    async def script(seen, writer):
        if seen.target == "/whole":
            writer.write(raw)
            return
        writer.write(raw[:40])
        await more.wait()
        writer.write(raw[40:])

    member.act = script
    async with pool() as opened:
        whole, halves = RecordingHandler(), RecordingHandler()
        opened.send(member.url, whole, REQUEST.replace(b"/a", b"/whole"))
        assert await whole.end() == b"{}\n"
        opened.send(member.url, halves, REQUEST)
        await until(
            lambda: halves.connection is not None and not halves.connection._no_response_bytes_yet
        )
        more.set()
        assert await halves.end() == b"{}\n"
        assert whole.head == halves.head
        opened.send(member.url, again := RecordingHandler(), REQUEST.replace(b"/a", b"/whole"))
        assert await again.end() == b"{}\n"
    assert member.connections == 1


async def test_response_body_may_end_at_connection_close(member):
    member.act = breaks(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n400 Bad Request")
    async with pool() as opened:
        handler = RecordingHandler()
        opened.send(member.url, handler, REQUEST)
        assert await handler.end() == b"400 Bad Request"
        assert handler.head == (b"400 Bad Request", b"", False)


@pytest.mark.parametrize(
    "raw",
    [
        b"",
        b"HTTP/1.1 200 OK\r\nContent-Le",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n{}",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n",
        OK + OK,  # the second response has no request
        OK + b"x",
        b"SSH-2.0\r\n\r\n",
        b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
    ],
)
async def test_incomplete_or_malformed_response_raises_connection_lost(member, raw):
    member.act = breaks(raw)
    async with pool() as opened:
        handler = RecordingHandler()
        opened.send(member.url, handler, REQUEST)
        with pytest.raises(ConnectionLost):
            await handler.end()


@pytest.mark.parametrize("size", [SMALL_RESPONSE_BYTES, SMALL_RESPONSE_BYTES + 1])
async def test_small_response_is_buffered_and_large_one_is_streamed(member, size):
    more = asyncio.Event()

    async def script(_, writer):
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\nab" % size)
        if size > SMALL_RESPONSE_BYTES:
            await more.wait()
        writer.write(b"x" * (size - 2))

    member.act = script
    async with pool() as opened:
        handler = RecordingHandler()
        opened.send(member.url, handler, REQUEST)
        if size > SMALL_RESPONSE_BYTES:
            await until(lambda: handler.pieces == [b"ab"])
            more.set()
            assert len(await handler.end()) == size
        else:
            assert len(await handler.end()) == size
            assert len(handler.pieces) == 1


async def test_write_does_not_reuse_a_closed_connection(member):
    async with pool() as opened:
        handler = RecordingHandler()
        opened.send(member.url, handler, REQUEST)
        await handler.end()
        for writer in member.serving.values():
            writer.transport.get_extra_info("socket").shutdown(2)
        again = RecordingHandler()  # before the event loop can see the close
        opened.send(member.url, again, REQUEST, safe=False)
        assert await again.end() == b"{}"
    assert member.connections == 2


async def test_request_cancelled_while_connecting_is_not_sent(member):
    async with pool() as opened:
        gone, handler = RecordingHandler(), RecordingHandler()
        opened.send(member.url, gone, REQUEST)
        opened.cancel(gone)
        opened.send(member.url, handler, REQUEST)
        await handler.end()
        assert not gone.finished.is_set()
    assert len(member.seen) == 1


@pytest.mark.parametrize("outcome", ["pending", "refused", "connected"])
async def test_abandoned_dial_does_not_affect_the_next_dial_of_its_handler(member, outcome):
    """A proxy reuses the handler when it fails over, before the first dial's callback has run."""
    member.act = sends(OK)
    handler, loop = RecordingHandler(), asyncio.get_running_loop()

    def fail_over():
        opened.cancel(handler)
        opened.send(member.url, handler, REQUEST)

    async def dial(endpoint, factory):
        if endpoint == member.url:
            return (await opened.connect(endpoint, factory))[1]
        if outcome == "connected":
            _, connection = await opened.connect(member.url, factory)
            loop.call_soon(fail_over)
            return connection
        loop.call_soon(fail_over)
        if outcome == "pending":
            await loop.create_future()
        raise ConnectionRefusedError

    opened = Pool(default_context, dial=dial)
    opened.send("http://abandoned:1", handler, REQUEST)
    assert await handler.end() == b"{}"
    assert [connection.endpoint for connection in opened.connections] == [member.url]
    await opened.close()


@pytest.mark.ci
async def test_timeouts_continue_after_an_exception_in_a_handler(member):
    member.act, reported = never_respond, []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context))
    async with pool(response_timeout_ms=1) as opened:
        faulty, later = RecordingHandler(), RecordingHandler()
        faulty.on_error = lambda _: 1 / 0
        opened.send(member.url, faulty, REQUEST, open_ended=False)
        await until(lambda: bool(reported))
        opened.send(member.url, later, REQUEST, open_ended=False)
        with pytest.raises(ReadTimeout):
            await later.end()


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_dial_that_is_canceled_at_any_step_leaves_no_connection(loop):
    async def cancel_dials(url):
        for steps in range(12):
            async with pool() as opened:
                opened.send(url, handler := RecordingHandler(), REQUEST)
                for _ in range(steps):
                    await asyncio.sleep(0)
                opened.cancel(handler)
                await until(lambda opened=opened: not opened.connections)

    def run():
        server = socket.create_server(("127.0.0.1", 0))
        with server, asyncio.Runner(loop_factory=LOOPS[loop]) as runner:
            runner.run(cancel_dials(f"http://127.0.0.1:{server.getsockname()[1]}"))

    await asyncio.to_thread(run)

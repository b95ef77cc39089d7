"""Dials that are canceled or rejected halfway."""

import asyncio
import contextlib
import socket

import pytest

from kvraft.lib.http.message import ConnectError, ConnectionLost
from kvraft.lib.http.pool import Pool
from kvraft.lib.net.addresses import server_address
from kvraft.lib.net.sockets import connect
from kvraft.server.transport.tls import Tls
from tests.server.transport.authority import Authority
from tests.support.loops import TIMEOUT_S, each_loop


class SteppedServer:
    """A TLS server that responds within an iteration, as a real one does to a busy client."""

    def __init__(self, context):
        self._context, self._accepted = context, None
        self._stack = stack = contextlib.ExitStack()
        self.close = stack.close
        self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._listener.setblocking(False)
        self._writable, _ = map(stack.enter_context, socket.socketpair())
        self.url = f"https://127.0.0.1:{self._listener.getsockname()[1]}"

    async def step(self):
        """Continue the handshake after the other callbacks of the next iteration."""
        loop, polled = asyncio.get_running_loop(), asyncio.Event()
        loop.add_writer(self._writable, polled.set)
        await polled.wait()
        loop.remove_writer(self._writable)
        with contextlib.suppress(OSError):
            if self._accepted is None:
                sock = self._stack.enter_context(self._listener.accept()[0])
                self._accepted = self._context.wrap_socket(sock, True, False)
                self._stack.enter_context(self._accepted).setblocking(False)
            self._accepted.do_handshake()


@each_loop
@pytest.mark.ci
async def test_a_tls_dial_that_is_canceled_at_any_step_logs_no_error(tmp_path, caplog):
    authority = Authority(tmp_path)
    context = Tls.load(authority.issue("server", auth=False), peer=False).server_context()
    for cancel_at in range(15):
        with contextlib.closing(SteppedServer(context)) as server:
            address = server_address(server.url)
            dialing = connect(address, asyncio.Protocol, TIMEOUT_S, authority.context())
            dial = asyncio.ensure_future(dialing)
            for step in range(30):
                await server.step()
                if step == cancel_at and not dial.cancel():
                    dial.result()[0].abort()
        for _ in range(10):  # the client sees the close
            await asyncio.sleep(0)
        assert dial.done()
    assert [each.message for each in caplog.records if each.levelname == "ERROR"] == []


@each_loop
async def test_a_certificate_that_is_rejected_right_after_the_handshake_is_reported(tmp_path):
    authority = Authority(tmp_path)
    pool = Pool(authority.context)
    with contextlib.closing(SteppedServer(authority.server_context(auth=True))) as server:
        request = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
        exchange = pool.exchange(server.url, request, timeout_s=TIMEOUT_S, max_bytes=1)
        response = asyncio.ensure_future(exchange)
        while not response.done():
            await server.step()
    await pool.close()
    with pytest.raises((ConnectError, ConnectionLost), match="tls: certificate required"):
        response.result()

"""Canceling a dial."""

import asyncio
import contextlib
import socket

import pytest

from kvraft.lib.net.addresses import server_address
from kvraft.lib.net.sockets import connect
from kvraft.server.transport.tls import Tls
from tests.server.transport.authority import Authority
from tests.support.loops import TIMEOUT_S, each_loop


async def end_of_iteration(writable):
    """Continue after the other callbacks of the next iteration, unlike `sleep(0)`."""
    loop, polled = asyncio.get_running_loop(), asyncio.Event()
    loop.add_writer(writable, polled.set)
    await polled.wait()
    loop.remove_writer(writable)


@each_loop
@pytest.mark.ci
async def test_a_tls_dial_that_is_canceled_at_any_step_logs_no_error(tmp_path, caplog):
    authority = Authority(tmp_path)
    context = Tls.load(authority.issue("server", auth=False), peer=False).server_context()
    for cancel_at in range(15):
        with contextlib.ExitStack() as stack:
            server, accepted = stack.enter_context(socket.create_server(("127.0.0.1", 0))), None
            server.setblocking(False)
            writable, _ = map(stack.enter_context, socket.socketpair())
            address = server_address(f"https://127.0.0.1:{server.getsockname()[1]}")
            dialing = connect(address, asyncio.Protocol, TIMEOUT_S, authority.context())
            dial = asyncio.ensure_future(dialing)
            for step in range(30):
                await end_of_iteration(writable)
                # The server responds within the iteration, as it does to a busy client.
                with contextlib.suppress(OSError):
                    if accepted is None:
                        sock = stack.enter_context(server.accept()[0])
                        accepted = stack.enter_context(context.wrap_socket(sock, True, False))
                        accepted.setblocking(False)
                    accepted.do_handshake()
                if step == cancel_at and not dial.cancel():
                    dial.result()[0].abort()
        for _ in range(10):  # the client sees the close
            await asyncio.sleep(0)
        assert dial.done()
    assert [each.message for each in caplog.records if each.levelname == "ERROR"] == []

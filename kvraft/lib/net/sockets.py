"""Connects to the first address of a host that accepts, on an event loop.

A firewall may drop packets silently, so after 250 ms the next address is tried in parallel,
alternating between IPv6 and IPv4 (RFC 8305). The DNS lookup does not count towards the timeout.
"""

import asyncio
import ssl
from collections.abc import Callable
lazy import socket

lazy from aiohappyeyeballs import AddrInfoType, start_connection

from kvraft.errors import drop_tracebacks
from kvraft.lib import system
from kvraft.lib.net.blocking import DIAL_STAGGER_S
from kvraft.lib.net.dns_cache import DNS_CACHE
from kvraft.lib.net.trust import DROPPED_CA, connections_of
from kvraft.lib.system import forks, loops
lazy from kvraft.lib.net.addresses import ServerAddress

# `_cancel_late` delays a cancellation by this many event loop iterations, until the TCP transport
# is set up. It takes one iteration each to start the connecting task, to start the transport, and
# to resume the task.
_SETUP_ITERATIONS = 3


async def connect[ProtocolT: asyncio.BaseProtocol](
    address: ServerAddress,
    factory: Callable[[], ProtocolT],
    timeout_s: float,
    context: ssl.SSLContext | None,
    set_options: Callable[[socket.socket], None] | None = None,
) -> tuple[asyncio.Transport, ProtocolT]:
    """Connect a new protocol to a server, over TLS if there is a context.

    `timeout_s` applies to each address, and again to the TLS handshake. Raises OSError, including
    TimeoutError. The server may already have closed the returned transport, which then has no
    socket; so `set_options` gets the socket before the transport does.
    """
    addresses = await DNS_CACHE.addresses(address.host, address.port)
    loop = asyncio.get_running_loop()
    name = None if context is None else address.tls_server_name
    try:
        async with asyncio.timeout(timeout_s + DIAL_STAGGER_S * (len(addresses) - 1)):
            sock = await _connect_first(addresses)
        forks.exclude_connection(sock)
        if set_options is not None:
            set_options(sock)
        async with asyncio.timeout(timeout_s):
            opening = loop.create_connection(factory, sock=sock, ssl=context, server_hostname=name)
            if context is not None:
                opening = _cancel_late(loop.create_task(opening))
            transport, protocol = await opening
    except OSError:
        DNS_CACHE.mark_stale(address.host)
        raise
    connections = connections_of(context)
    if connections is not None and not transport.is_closing():
        if not connections.add(protocol, transport, transport.get_extra_info("ssl_object")):
            transport.abort()
            raise ConnectionAbortedError(DROPPED_CA)
    loops.deliver_bytes(transport)
    return transport, protocol


async def _cancel_late[ProtocolT: asyncio.BaseProtocol](
    task: asyncio.Task[tuple[asyncio.Transport, ProtocolT]],
) -> tuple[asyncio.Transport, ProtocolT]:
    """Await a TLS connection, and pass a cancellation on only once its TCP transport is set up.

    Before that, uvloop would close the transport under the handshake, which logs a fatal error.
    """
    try:
        await loops.wait_until_done(task)
        return task.result()
    except asyncio.CancelledError:
        task.add_done_callback(_discard_connection)
        for _ in range(_SETUP_ITERATIONS):
            await asyncio.sleep(0)
        task.cancel()
        await loops.wait_until_done(task)
        raise
    finally:
        task.cancel()  # in case of a second cancellation
        # Break a reference cycle: the task holds its error, whose traceback holds this frame.
        del task


def _discard_connection[ProtocolT: asyncio.BaseProtocol](
    task: asyncio.Task[tuple[asyncio.Transport, ProtocolT]],
) -> None:
    if not task.cancelled():
        drop_tracebacks(task.exception())
        if task.exception() is None:
            task.result()[0].abort()


async def connect_streams(
    address: ServerAddress, timeout_s: float, context: ssl.SSLContext | None = None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """As `connect`, with a pair of streams."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(loop=loop)
    transport, protocol = await connect(
        address, lambda: asyncio.StreamReaderProtocol(reader, loop=loop), timeout_s, context
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


async def _connect_first(addresses: list[AddrInfoType]) -> socket.socket:
    try:
        return await start_connection(addresses, happy_eyeballs_delay=DIAL_STAGGER_S)
    except OSError as error:
        drop_tracebacks(error)
        number = system.socket_errno(error)
        if number is None:
            raise
        # Give the same message on every event loop, without the address: callers add the URL.
        raise OSError(number, system.strerror(number)) from error

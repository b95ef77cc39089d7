"""Sockets for tests of listeners, connection timeouts and leaked descriptors."""

import atexit
import contextlib
import os
import socket
from collections.abc import Iterator

import pytest

from jepsen_like.cluster.members import free_ports
from kvraft.server.bootstrap.addresses import ListenGroup, bind_all

ANY = "http://127.0.0.1:0"


def _has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not _has_ipv6(), reason="IPv6 is disabled: cannot listen at ::1")


def closed_port() -> int:
    """A port of 127.0.0.1 that refuses connections, and stays reserved until this process exits."""
    # A connection holds the port, because macOS drops packets for a socket that is only bound.
    with socket.create_server(("127.0.0.1", 0)) as listener:
        holder = socket.create_connection(listener.getsockname(), source_address=("127.0.0.1", 0))
        atexit.register(holder.close)
        atexit.register(listener.accept()[0].close)
    return holder.getsockname()[1]


def closed_url() -> str:
    return f"http://127.0.0.1:{closed_port()}"


def free_url() -> str:
    """A URL for a server that restarts: the kernel gives its port to no other server meanwhile."""
    return f"http://127.0.0.1:{free_ports(1)[0]}"


async def sockets_at(url: str) -> tuple[socket.socket, ...]:
    """The sockets of a URL, bound and not listening yet."""
    (bound,) = await bind_all(ListenGroup((url,)))
    return bound[url]


@contextlib.contextmanager
def silent_address() -> Iterator[tuple[str, int]]:
    """An unresponsive address: its backlog is full, so the kernel drops new connections."""
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(3):
            waiting = stack.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(listener.getsockname())
        yield listener.getsockname()


def descriptors() -> int:
    return len(os.listdir("/proc/self/fd"))

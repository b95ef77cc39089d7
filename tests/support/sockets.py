"""Sockets for tests of listeners, connection timeouts and leaked descriptors."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator

from kvraft.server.bootstrap.addresses import ListenGroup, bind_all

ANY = "http://127.0.0.1:0"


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

"""Keeps our directory locks and sockets out of forked children, such as a process pool's workers.

A child's copy of a descriptor would keep a directory locked, a port bound and a connection open
after the parent has closed it. Close-on-exec does not help a child that runs no other program.

The child replaces each copy with an unconnected socket. It cannot just close the copy: inherited
objects still have the number, and would later close whichever file has reused it.
"""

import contextlib
import os
import socket
import stat
from _thread import get_ident
from collections.abc import Iterator
from typing import Final
from weakref import ref

from kvraft.lib import system

_WILDCARDS: Final[dict[int, str]] = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}

type _Sockets = dict[ref[socket.socket], os.stat_result]

_locks: Final[dict[int, os.stat_result]] = {}  # by descriptor
# Unlike a WeakKeyDictionary, a plain dict can be copied while another thread changes it.
_bound: Final[_Sockets] = {}
_connected: Final[_Sockets] = {}
_pipes: Final[dict[int, tuple[int, int]]] = {}  # by forking thread; see `_wait_for_child`


def exclude_lock(handle: int) -> None:
    """Keep a locked file out of children. Call `release_lock` before closing it."""
    _locks[handle] = os.fstat(handle)


def release_lock(handle: int) -> None:
    """Unlock a file of `exclude_lock`; does nothing for any other file."""
    if _locks.pop(handle, None):
        # Another thread may have forked just before `exclude_lock`, or may do so now.
        with contextlib.suppress(OSError):
            system.unlock(handle)


def exclude_port(sock: socket.socket) -> None:
    """Keep a bound socket, its duplicates and its accepted connections out of children."""
    _record(_bound, sock)


def exclude_connection(sock: socket.socket) -> None:
    """Keep an outgoing connection out of children."""
    _record(_connected, sock)


def _record(sockets: _Sockets, sock: socket.socket) -> None:
    # On Windows, a socket is not a file.
    with contextlib.suppress(OSError):
        sockets[ref(sock, lambda dead: sockets.pop(dead, None))] = os.fstat(sock.fileno())


def _open_sockets(sockets: _Sockets) -> list[socket.socket]:
    # uvloop closes a descriptor before it detaches the socket object, so the number may be stale.
    recorded = ((reference(), status) for reference, status in sockets.copy().items())
    return [sock for sock, status in recorded if sock and _is_same(sock.fileno(), status)]


def _is_same(handle: int, status: os.stat_result) -> bool:
    try:
        return os.path.samestat(os.fstat(handle), status)
    except OSError:
        return False


def _before_fork() -> None:
    if _locks or _open_sockets(_bound):
        # If no descriptors are free for the pipe, the parent does not wait for the child.
        with contextlib.suppress(OSError):
            _pipes[get_ident()] = os.pipe()


def _wait_for_child() -> None:
    """Wait until the child has dropped its copies, or a restart right after the fork could fail."""
    if pipe := _pipes.pop(get_ident(), None):
        os.close(pipe[1])
        try:
            # The read also returns, with EOF, if the fork has failed or the child has died.
            os.read(pipe[0], 1)
        finally:
            os.close(pipe[0])


def _drop_in_child() -> None:
    try:
        bound = _open_sockets(_bound)
        handles = {sock.fileno() for sock in (*bound, *_open_sockets(_connected))}
        handles.update(handle for handle, status in _locks.items() if _is_same(handle, status))
        if bound:
            # Some systems cannot list the descriptors of a process.
            with contextlib.suppress(OSError):
                handles.update(_handles_at(bound))
        if handles:
            with contextlib.closing(socket.SocketType(socket.AF_UNIX)) as unconnected:
                for handle in handles:
                    os.dup2(unconnected.fileno(), handle, inheritable=False)
    finally:
        for registry in (_locks, _bound, _connected):
            registry.clear()
        if pipe := _pipes.get(get_ident()):
            # Closing the pipe might not wake the parent: another thread's child may have it open
            # too.
            os.write(pipe[1], b".")
        while _pipes:
            for handle in _pipes.popitem()[1]:
                os.close(handle)


def _handles_at(bound: list[socket.socket]) -> Iterator[int]:
    """Find the TCP sockets at these addresses; tracking each accept would slow a server down."""
    addresses = {sock.getsockname()[:2] for sock in bound}
    timeout_s = socket.getdefaulttimeout()
    # With a default timeout, wrapping a descriptor in a socket object would make it non-blocking.
    socket.setdefaulttimeout(None)
    try:
        for handle in map(int, os.listdir("/dev/fd")):
            # The list includes the descriptor that `listdir` used, which is closed by now.
            with contextlib.suppress(OSError):
                if stat.S_ISSOCK(os.fstat(handle).st_mode) and _is_at(handle, addresses):
                    yield handle
    finally:
        socket.setdefaulttimeout(timeout_s)


def _is_at(handle: int, addresses: set[tuple[str, int]]) -> bool:
    # Under gevent, `socket.socket` would make the descriptor non-blocking.
    sock = socket.SocketType(fileno=handle)
    try:
        if sock.family not in _WILDCARDS or sock.type != socket.SOCK_STREAM:
            return False
        host, port = sock.getsockname()[:2]
        return (host, port) in addresses or (_WILDCARDS[sock.family], port) in addresses
    finally:
        sock.detach()


if not system.WINDOWS:
    os.register_at_fork(
        before=_before_fork, after_in_parent=_wait_for_child, after_in_child=_drop_in_child
    )

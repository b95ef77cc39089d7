"""Chooses the ports of the members, and names the program that has one."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

from kvraft.lib.net.urls import MAX_PORT

# The addresses of `localhost`: a program at either of them would get some of our calls.
_HOSTS: Final = ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1"))
_LISTENING: Final = "0A"  # the state of a socket in /proc/net/tcp


def default_ports(first: int, count: int) -> list[int]:
    """The first port, and those that add 20000, 30000, ... to it.

    0 stands for any free one: for all if the first is 0, and beyond the last port there is.
    """
    if first == 0:
        return [0] * count
    ports = [first, *(first + number * 10_000 for number in range(2, count + 1))]
    return [port if port <= MAX_PORT else 0 for port in ports]


def port_is_free(port: int) -> bool:
    """Whether a server could listen on a port of this machine right now, and nobody else does."""
    for family, host in _HOSTS:
        try:
            with closing(socket.socket(family)) as probe:
                # As servers do: old connections of a process that has ended do not matter.
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind((host, port))
                probe.listen(1)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return False
    return True


def listener_at(port: int) -> str:
    """Name and number of the process that listens there, if the system lets us know."""
    sockets = {f"socket:[{inode}]" for inode in _listening(port)}
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if any(str(handle.readlink()) in sockets for handle in (process / "fd").iterdir()):
                return f"{(process / 'comm').read_text().strip()} (process {process.name})"
        except OSError:
            continue  # it belongs to another user, or has ended
    return "another program"


def _listening(port: int) -> Iterator[str]:
    """The inodes of the sockets that listen on a port."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        try:
            lines = Path(table).read_text().splitlines()[1:]
        except OSError:
            continue  # not Linux, or no such family
        for fields in map(str.split, lines):
            if fields[3] == _LISTENING and int(fields[1].rpartition(":")[2], 16) == port:
                yield fields[9]

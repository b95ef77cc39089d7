"""Sends commands to a lab's supervisor, over an abstract socket that disappears with the lab.

A request and its response are one line of JSON each. The lab accepts only the user who started it.
"""

import json
import os
import socket
import struct
import time
from typing import Any, Final

from kvraft.errors import CallerError
from kvraft.lib.program.process_tree import is_alive
from kvraft.tools.lab.plan import POLL_S

DOWN: Final = "down"
_UCRED: Final = struct.Struct("3i")  # pid, uid, gid; see unix(7)


class NoLab(CallerError):
    """There is no lab of this name."""


def bind_socket(name: str) -> socket.socket:
    """Bind the socket of a new lab. Raises OSError if another lab has its name."""
    listening = socket.socket(socket.AF_UNIX)
    try:
        listening.bind(_socket_address(name))
    except OSError:
        listening.close()
        raise
    return listening


def request(name: str, command: str, host: str = "") -> dict[str, Any]:
    """Send a command, and return the response. Raises NoLab or CallerError.

    Any user may take the name, but another user's response is not read: with `enter` we would run
    that user's commands.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        try:
            connection.connect(_socket_address(name))
            supervisor, user = peer_credentials(connection)
            if user != os.getuid():
                raise CallerError(
                    f"the lab name {name} is in use by user {user}; choose another --name"
                )
            connection.sendall(json.dumps([command, host]).encode() + b"\n")
            line = connection.makefile().readline()
        except OSError:
            line = ""
        if not line:
            raise NoLab(f"no lab named {name} is running; start one with `kvraft lab up`")
        response: dict[str, Any] = json.loads(line)
        response["supervisor"] = supervisor
    if response.get("refused"):
        raise CallerError(response["refused"])
    return response


def stop_lab(name: str) -> None:
    """Stop a lab, and wait until all its processes have exited. Raises NoLab."""
    supervisor = request(name, "status")["supervisor"]
    with open(f"/proc/{supervisor}/stat", encoding="utf-8") as file:
        parent = file.read().rpartition(")")[2].split()[1]  # the parent exits last
    request(name, DOWN)
    while any(is_alive(int(pid)) for pid in (supervisor, parent)):
        time.sleep(POLL_S / 4)


def peer_credentials(connection: socket.socket) -> tuple[int, int]:
    """Return the pid and uid of the process at the other end."""
    packed = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    pid, uid, _ = _UCRED.unpack(packed)
    return pid, uid


def _socket_address(name: str) -> str:
    return f"\0kvraft-lab/{os.getuid()}/{name}"

"""The addresses of the API: its own, and the sockets that systemd passes."""

from __future__ import annotations

import contextlib
import os
import socket
import stat
from collections.abc import Iterator, Mapping
from typing import Any, Final

from aiohttp import web

from kvraft.errors import CallerError
from kvraft.lib.http.aiohttp_guard import GuardedApplication
from kvraft.lib.http.guards import Guards, RejectionTexts
from kvraft.lib.http.slots import connection_cap
from kvraft.lib.net import urls
from kvraft.lib.program.logs import logger

SHUTDOWN_S: Final = 1.0  # that open requests have when the daemon ends
MAX_CONNECTIONS: Final = 256  # to the API: the rest of the descriptors is for the machine's units
UNIX: Final = "unix://"
LISTEN_FDS_START: Final = 3  # the descriptor with which systemd begins, sd_listen_fds(3)
REFUSALS: Final = RejectionTexts(
    host=b"The host name %b is not one of this machine's; "
    b"ask fleetd at the machine's IP address, or at its unix socket\n",
    origin=b"fleetd takes no changes from web pages; use kvraft-fleetctl or curl\n",
)
_log = logger("fleet")


class CannotListen(CallerError):
    """The address is invalid, or in use."""


async def serve(
    application: web.Application, listen: str, environ: Mapping[str, str]
) -> GuardedApplication:
    """Answer requests until the front is cleaned up. Raises CannotListen.

    `listen`: `unix:///PATH`, `http://HOST:PORT`, or "" for the sockets of systemd alone.
    """
    runner = web.AppRunner(
        application,
        handler_cancellation=True,  # ends a journal when its reader leaves
        shutdown_timeout=SHUTDOWN_S,
    )
    await runner.setup()
    guards = Guards(_names(listen), texts=REFUSALS)
    front = GuardedApplication(runner, guards, _log, min(MAX_CONNECTIONS, connection_cap()))
    try:
        for where in _listeners(listen, environ):
            await front.open(**where)
    except OSError as error:
        await front.cleanup()
        raise CannotListen(f"{listen}: {error.strerror or error}") from None
    except CannotListen:
        await front.cleanup()
        raise
    return front


def _names(listen: str) -> set[str]:
    """The names of this machine in URLs, beside its addresses."""
    names = {socket.gethostname()}
    with contextlib.suppress(urls.UrlError):
        names.add(urls.address(urls.parse_url(listen)).host)
    return names


def advertised_url(listen: str, public_ip: str, environ: Mapping[str, str]) -> str:
    """The URL where other machines find the API; "" if it is not known."""
    if not listen:
        for sock in inherited_sockets(environ):
            with sock:
                if sock.family == socket.AF_UNIX:
                    return f"{UNIX}{sock.getsockname()}"
    try:
        address = urls.address(urls.parse_url(listen))
    except urls.UrlError:
        return listen if listen.startswith(UNIX) else ""
    if address.host not in ("", "0.0.0.0", "::"):
        return listen
    return urls.url_of(address._replace(host=public_ip)) if public_ip else ""


def _listeners(listen: str, environ: Mapping[str, str]) -> Iterator[dict[str, Any]]:
    """The sockets and addresses, as arguments of `Front.open`. Raises CannotListen."""
    for sock in inherited_sockets(environ):
        yield {"sock": sock}
    if listen.startswith(UNIX):
        path = listen.removeprefix(UNIX)
        _remove_dead_socket(path)
        yield {"path": path}
    elif listen:
        try:
            address = urls.address(urls.parse_url(listen))
        except urls.UrlError as error:
            raise CannotListen(f"{error} (unix:///PATH or http://HOST:PORT)") from None
        if address.scheme != "http":
            raise CannotListen(f"{listen}: the API speaks http only; TLS needs a proxy before it")
        yield {"host": address.host or None, "port": address.port}


def inherited_sockets(environ: Mapping[str, str]) -> list[socket.socket]:
    """The sockets that systemd has opened for this process; a later call finds them again."""
    count = environ.get("LISTEN_FDS", "")
    if environ.get("LISTEN_PID") != str(os.getpid()) or not count.isdecimal():
        return []
    found = []
    for number in range(LISTEN_FDS_START, LISTEN_FDS_START + int(count)):
        os.set_inheritable(number, False)  # a unit must not keep the API's address
        found.append(socket.socket(fileno=os.dup(number)))
    return found


def _remove_dead_socket(path: str) -> None:
    """Remove the socket of a daemon that was killed. Raises CannotListen if one is alive there."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setblocking(False)
        try:
            sock.connect(path)
        except FileNotFoundError:
            return
        except ConnectionRefusedError:  # also said of a file, which stays and is in the way
            if stat.S_ISSOCK(os.stat(path).st_mode):
                os.unlink(path)
            return
        except BlockingIOError:
            pass  # it has too much to do, so it is alive
    raise CannotListen(f"{UNIX}{path}: another process serves there already")

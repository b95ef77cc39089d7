"""The API's listeners: the configured address, and sockets inherited from systemd."""

import contextlib
import os
import socket
import stat
from collections.abc import Iterator, Mapping
from typing import Any, Final

from aiohttp import web

from kvraft.errors import CallerError
from kvraft.lib.files import with_read_only_advice
from kvraft.lib.http.aiohttp_guard import GuardedApplication
from kvraft.lib.http.guards import Guards, RejectionTexts
from kvraft.lib.http.slots import connection_cap
from kvraft.lib.net import urls
from kvraft.lib.program.logs import logger

SHUTDOWN_TIMEOUT_S: Final = 1.0  # for open requests to finish at shutdown
# Connections are limited, so that fleetd has file descriptors left to manage its units.
MAX_CONNECTIONS: Final = 256
UNIX_SCHEME: Final = "unix://"
LISTEN_FDS_START: Final = 3  # the first inherited descriptor, see sd_listen_fds(3)
REJECTION_TEXTS: Final = RejectionTexts(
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
    """Serve until the returned object is cleaned up. Raises CannotListen.

    `listen` is `unix:///PATH`, `http://HOST:PORT`, or "" for inherited sockets only.
    """
    runner = web.AppRunner(
        application,
        # Cancel a handler when its client disconnects, so that it stops following a journal.
        handler_cancellation=True,
        shutdown_timeout=SHUTDOWN_TIMEOUT_S,
    )
    await runner.setup()
    guards = Guards(_allowed_host_names(listen), texts=REJECTION_TEXTS)
    front = GuardedApplication(runner, guards, _log, min(MAX_CONNECTIONS, connection_cap()))
    try:
        for where in _listeners(listen, environ):
            await front.open(**where)
    except OSError as error:
        await front.cleanup()
        reason = with_read_only_advice(error.strerror or str(error))
        raise CannotListen(f"{listen}: {reason}") from None
    except CannotListen:
        await front.cleanup()
        raise
    return front


def _allowed_host_names(listen: str) -> set[str]:
    """Return the host names under which clients may address this machine."""
    names = {socket.gethostname()}
    with contextlib.suppress(urls.UrlError):
        names.add(urls.parse_address(urls.normalize_url(listen)).host)
    return names


def advertised_url(listen: str, public_ip: str, environ: Mapping[str, str]) -> str:
    """Return the URL at which other machines reach the API; "" if unknown."""
    if not listen:
        for sock in inherited_sockets(environ):
            with sock:
                if sock.family == socket.AF_UNIX:
                    return f"{UNIX_SCHEME}{sock.getsockname()}"
    try:
        address = urls.parse_address(urls.normalize_url(listen))
    except urls.UrlError:
        return listen if listen.startswith(UNIX_SCHEME) else ""
    if address.host not in ("", "0.0.0.0", "::"):
        return listen
    return urls.format_url(address._replace(host=public_ip)) if public_ip else ""


def _listeners(listen: str, environ: Mapping[str, str]) -> Iterator[dict[str, Any]]:
    """Yield the keyword arguments that open each listener. Raises CannotListen."""
    for sock in inherited_sockets(environ):
        yield {"sock": sock}
    if listen.startswith(UNIX_SCHEME):
        path = listen.removeprefix(UNIX_SCHEME)
        _remove_dead_socket(path)
        yield {"path": path}
    elif listen:
        try:
            address = urls.parse_address(urls.normalize_url(listen))
        except urls.UrlError as error:
            raise CannotListen(f"{error} (unix:///PATH or http://HOST:PORT)") from None
        if address.scheme != "http":
            raise CannotListen(
                f"{listen}: the API does not support TLS; use http:// behind a reverse proxy"
            )
        yield {"host": address.host or None, "port": address.port}


def inherited_sockets(environ: Mapping[str, str]) -> list[socket.socket]:
    """Return duplicates of the sockets that systemd passed, so that a later call works, too."""
    count = environ.get("LISTEN_FDS", "")
    if environ.get("LISTEN_PID") != str(os.getpid()) or not count.isdecimal():
        return []
    found = []
    for number in range(LISTEN_FDS_START, LISTEN_FDS_START + int(count)):
        os.set_inheritable(number, False)  # units must not inherit the API's socket
        found.append(socket.socket(fileno=os.dup(number)))
    return found


def _remove_dead_socket(path: str) -> None:
    """Remove the socket of a killed daemon. Raises CannotListen if a live one listens there."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setblocking(False)
        try:
            sock.connect(path)
        except FileNotFoundError:
            return
        except ConnectionRefusedError:
            # A regular file also causes this error, and must not be removed.
            if stat.S_ISSOCK(os.stat(path).st_mode):
                os.unlink(path)
            return
        except BlockingIOError:
            # The socket's backlog is full, so a process is listening.
            pass
    raise CannotListen(f"{UNIX_SCHEME}{path}: another process is already listening on this socket")
